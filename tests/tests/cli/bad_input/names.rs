//! Names that are too long, or that contain `/`, `~`, NUL or whitespace.

use anyhow::Result;
use tonic::Code;

use super::*;

/// Returns invalid names, each with its URL-encoded form and two facts that its error must state.
fn bad_names() -> [(String, String, [&'static str; 2]); 8] {
    let alphabet = "[A-Za-z0-9._-]";
    let name = |name: &str, in_path: &str, facts| (name.to_owned(), in_path.to_owned(), facts);
    let long = "x".repeat(250);
    [
        (long.clone(), long, ["250", "249"]),
        name("a/b", "a%2Fb", ["'/'", alphabet]),
        name("a~b", "a~b", ["'~'", "system"]),
        name("a\0b", "a%00b", ["'\\0'", alphabet]),
        name("a b", "a%20b", ["' '", alphabet]),
        name("a\tb", "a%09b", ["'\\t'", alphabet]),
        name("é", "%C3%A9", ["'é'", alphabet]),
        name("..", "%2E%2E", ["\"..\"", "reserved"]),
    ]
}

#[test]
fn bad_stream_name_is_rejected_with_its_rule_everywhere() -> Result<()> {
    let mut fixture = Fixture::start()?;
    for (name, in_path, [found, rule]) in bad_names() {
        let parts = ["stream name", found, rule];
        let arguments = ["stream", "create", &name];
        // A command-line argument can't contain NUL.
        if !name.contains('\0') {
            Tool::ctl(&fixture.node)?.args(arguments).fail(2, &parts)?;
            let append = Tool::ctl(&fixture.node)?.args(["append", name.as_str()]).input("x\n");
            append.fail(2, &parts)?;
        }
        let expected = (400, "invalid_argument");
        // An HTTP client may normalise `%2E%2E` to the parent path.
        if name != ".." {
            fixture.expect_http_error(("PUT", &format!("/{in_path}")), "", expected, &parts)?;
            let body = r#"{"records":[{"value":"x"}]}"#;
            fixture.expect_http_error(("POST", &format!("/{in_path}/records")), body, expected, &parts)?;
        }
        let expected = (Code::InvalidArgument, "invalid_argument");
        fixture.expect_grpc_error(async |log| log.append(append("", &name, "x")).await, expected, &parts)?;
    }
    let streams = fixture.ctl("stream list --json")?.succeed()?;
    ensure!(streams.is_empty(), "nothing was created: {streams}");
    Ok(())
}

#[test]
fn bad_tenant_cursor_and_restore_point_names_are_rejected() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.ctl("append orders")?.input("x\n").succeed()?;
    let ctl = |arguments: &[&str]| -> Result<Tool> { Ok(Tool::ctl(&fixture.node)?.args(arguments.to_vec())) };
    let long = "x".repeat(256);
    ctl(&["tenant", "create", "Acme"])?.fail(2, &["tenant name", "Acme", "'A'", "[a-z0-9-]"])?;
    ctl(&["tenant", "create", &long])?.fail(2, &["tenant name", "63"])?;
    ctl(&["cursor", "commit", "orders", &long, "0"])?.fail(2, &["cursor name", "255"])?;
    ctl(&["cursor", "commit", "orders", "a\nb", "0"])?.fail(2, &["cursor name", "'\\n'"])?;
    ctl(&["restore-point", "create", "a b"])?.fail(2, &["restore point name", "' '"])?;
    // Cursor names allow characters that stream names don't.
    ctl(&["cursor", "commit", "orders", "team a/1", "1"])?.succeed()?;
    let expected = (400, "invalid_argument");
    let cursor = ("PUT", "/orders/cursors/a%00b");
    fixture.expect_http_error(cursor, r#"{"offset":0}"#, expected, &["cursor name", "'\\0'"])?;
    fixture.expect_http_error(("GET", "/v1/tenants/Acme/streams"), "", expected, &["tenant name", "Acme"])?;
    let commit = v1::CommitCursorRequest {
        stream: "orders".to_owned(),
        cursor: long,
        ..v1::CommitCursorRequest::default()
    };
    let expected = (Code::InvalidArgument, "invalid_argument");
    fixture.expect_grpc_error(
        async |log| log.commit_cursor(commit).await,
        expected,
        &["cursor name", "255"],
    )?;
    Ok(())
}

#[test]
fn bad_branch_name_is_rejected_before_archive_access() -> Result<()> {
    let archive = "file:///nowhere/at/all";
    for (name, reason) in [("a/b", "'/'"), ("Upper", "[a-z0-9-]"), ("holds", "\"holds\"")] {
        let branch = Tool::restore(archive)?.args(["branch", name, "--latest"]);
        branch.fail(2, &["branch name", reason])?;
    }
    let serve = Tool::node()?.args(["serve", "--branch", "a b", "--validate"]);
    serve.fail(2, &["--branch", "archive.branch", "a b", "' '"])?;
    Ok(())
}

#[test]
fn slashes_tildes_spaces_and_nul_are_rejected_in_names() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.ctl("append orders")?.input("x\n").succeed()?;
    for (bad, shown) in [("a/b", "'/'"), ("a~b", "'~'"), ("a b", "' '"), (" ab", "' '"), ("a\0b", "'\\0'")] {
        let expected = (Code::InvalidArgument, "invalid_argument");
        let parts = ["tenant name", shown];
        fixture.expect_grpc_error(
            async |log| log.append(append(bad, "orders", "x")).await,
            expected,
            &parts,
        )?;
        // A command-line argument can't contain NUL.
        if !bad.contains('\0') {
            let ctl = |arguments: &[&str]| {
                Ok::<_, anyhow::Error>(Tool::ctl(&fixture.node)?.args(arguments.to_vec()))
            };
            ctl(&["tenant", "create", bad])?.fail(2, &parts)?;
            ctl(&["stream", "list", "--tenant", bad])?.fail(2, &parts)?;
            ctl(&["restore-point", "create", bad])?.fail(2, &["restore point name", shown])?;
            let branch = fixture.restore("branch --latest")?.args([bad]);
            branch.fail(2, &["branch name", shown])?;
        }
    }
    let from = v1::read_request::From::Cursor("a\0b".to_owned());
    let expected = (Code::InvalidArgument, "invalid_argument");
    let parts = ["cursor name", "'\\0'"];
    fixture.expect_grpc_error(async |log| log.read(read("orders", from)).await, expected, &parts)?;
    let listed = fixture.ctl("tenant list --json")?.succeed()?;
    ensure!(listed.lines().count() == 1, "no tenant was created: {listed}");
    Ok(())
}
