//! Runs the README's session, the quick start and the tutorial.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use duramen_tests::{Block, Deadline, Shell, free_addresses, minio_program, shell_blocks, text, workspace};

use super::markdown::Document;
use super::session::Session;

const TUTORIAL: &str = "docs/start/tutorial-pitr.md";

/// Creates a shell in which free ports replace the default ports. Returns it with the address of the client port.
fn shell_in(directory: &Path) -> Result<(Shell, SocketAddr)> {
    let [clients, admin] = free_addresses()?;
    let mut shell = Shell::new(directory)?;
    shell.variable("DURAMEN_LISTEN__CLIENTS", clients.to_string());
    shell.variable("DURAMEN_LISTEN__ADMIN", admin.to_string());
    shell.variable("DURAMEN_ENDPOINT", format!("http://{clients}"));
    shell.variable("DURAMEN_ADMIN", format!("http://{admin}"));
    // Ignore the user's saved contexts.
    shell.variable("XDG_CONFIG_HOME", directory.join("no-config"));
    Ok((shell, clients))
}

#[test]
fn readme_session_prints_the_shown_output() -> Result<()> {
    let session = Session::parse(&text("README.md"))?;
    let directory = tempfile::tempdir()?;
    let (shell, _) = shell_in(directory.path())?;
    let outputs = session.run(shell)?;
    ensure!(outputs.concat().contains("order 2"), "the deleted stream was not read: {outputs:?}");
    session.check(&outputs)
}

#[test]
fn readme_examples_work_one_after_the_other() -> Result<()> {
    if !duramen_tests::has_tools(&["kcat"]) {
        return Ok(());
    }
    let page = text("README.md");
    let mut session = Session::parse(&page)?;
    for block in shell_blocks(&page, "Use it with Kafka clients") {
        session.push(&block.commands);
    }
    let [kafka] = free_addresses()?;
    session.replace("127.0.0.1:9092", &kafka.to_string())?;
    let directory = tempfile::tempdir()?;
    let outputs = session.run(shell_in(directory.path())?.0)?;
    ensure!(outputs.last().is_some_and(|output| output.contains("payment 1")), "{outputs:?}");
    Ok(())
}

#[test]
fn quick_start_prints_the_shown_output() -> Result<()> {
    if !duramen_tests::has_tools(&["curl"]) {
        return Ok(());
    }
    let mut session = Session::parse(&text("docs/start/quickstart.md"))?;
    let directory = tempfile::tempdir()?;
    let (shell, clients) = shell_in(directory.path())?;
    session.replace("127.0.0.1:7700", &clients.to_string())?;
    session.check(&session.run(shell)?)
}

#[test]
fn stream_restore_page_prints_the_shown_output() -> Result<()> {
    let session = Session::parse(&text("docs/operations/stream-restore.md"))?;
    let directory = tempfile::tempdir()?;
    session.check(&session.run(shell_in(directory.path())?.0)?)
}

#[test]
fn search_page_prints_the_shown_output() -> Result<()> {
    let session = Session::parse(&text("docs/operations/search.md"))?;
    let directory = tempfile::tempdir()?;
    session.check(&session.run(shell_in(directory.path())?.0)?)
}

#[test]
fn groups_page_prints_the_shown_output() -> Result<()> {
    let session = Session::parse(&text("docs/operations/groups.md"))?;
    let directory = tempfile::tempdir()?;
    session.check(&session.run(shell_in(directory.path())?.0)?)
}

#[test]
fn tables_page_prints_the_shown_output() -> Result<()> {
    let Some(_) = duramen_tests::tool("sqlite3")? else { return Ok(()) };
    let page = text("docs/develop/tables.md");
    let directory = tempfile::tempdir()?;
    let schema = Document::parse(&page).blocks.into_iter().filter(|block| block.language == "toml");
    #[expect(clippy::disallowed_methods, reason = "the page asks the reader to save this file")]
    std::fs::write(
        directory.path().join("quakes.toml"),
        schema.flat_map(|block| block.lines).collect::<Vec<_>>().join("\n"),
    )?;
    std::fs::copy(
        workspace().join("service/data/earthquakes.jsonl"),
        directory.path().join("earthquakes.jsonl"),
    )?;
    let session = Session::parse(&page)?;
    session.check(&session.run(shell_in(directory.path())?.0)?)
}

/// Follows the page on encryption, and then moves that archive to a new archive key.
#[test]
fn encryption_and_move_commands_succeed() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (mut shell, _) = shell_in(directory.path())?;
    shell.variable("NEW", "./moved").variable("KEY", "file:replacement.key");
    for (page, section) in [
        ("encryption", "Switch it on"),
        ("encryption", "Rotate a key"),
        ("encryption", "If a key is lost"),
        ("move-archive", "Copy and switch over"),
    ] {
        for block in shell_blocks(&text(&format!("docs/operations/{page}.md")), section) {
            shell.block(&block);
        }
    }
    let output = shell.run(Deadline::after_secs(300))?;
    ensure!(directory.path().join("moved/archive.json").exists(), "{output}");
    Ok(())
}

fn commands(text: &str) -> Block {
    Block { name: "test".to_owned(), commands: text.to_owned() }
}

#[test]
fn gnupg_recipe_opens_the_archive_without_the_key_file() -> Result<()> {
    if !duramen_tests::has_tools(&["gpg", "gpg-agent"]) {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let (mut shell, _) = shell_in(directory.path())?;
    shell.block(&commands("mkdir -m 700 gnupg; export GNUPGHOME=$PWD/gnupg; gpg --batch --passphrase '' --quick-generate-key duramen future-default"));
    for (page, section) in [("encryption", "Switch it on"), ("key-commands", "Recipes")] {
        shell.block(&shell_blocks(&text(&format!("docs/operations/{page}.md")), section)[0]);
    }
    shell.block(&commands(
        "rm archive.key recovery.json; duramen-restore export orders --latest; gpgconf --kill gpg-agent",
    ));
    let output = shell.run(Deadline::after_secs(300))?;
    ensure!(output.contains(r#""value":"order 1""#), "{output}");
    Ok(())
}

#[test]
fn client_certificate_walkthrough_succeeds() -> Result<()> {
    if !duramen_tests::has_tools(&["openssl", "curl"]) {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let (mut shell, _) = shell_in(directory.path())?;
    for (page, section) in [("certificates", "Create test certificates"), ("client-certificates", "Try it")] {
        for block in shell_blocks(&text(&format!("docs/operations/{page}.md")), section) {
            let text = block.commands.replace("127.0.0.1:7700", "$DURAMEN_LISTEN__CLIENTS");
            shell.block(&commands(&text.replace("127.0.0.1:7702", "$DURAMEN_LISTEN__ADMIN")));
        }
    }
    let output = shell.run(Deadline::after_secs(300))?;
    ensure!(output.contains("\thello"), "{output}");
    Ok(())
}

/// Runs the tutorial with a temporary directory and free ports. Returns the output of each command.
fn run_tutorial(session: &mut Session, shell: Shell) -> Result<Vec<String>> {
    ensure!(session.command_count() >= 40, "the tutorial has only {} commands", session.command_count());
    let temporary = tempfile::tempdir()?;
    let directory = temporary.path().join("tutorial");
    let [branch_clients, branch_admin] = free_addresses()?;
    session.replace("/tmp/duramen-tutorial", &directory.display().to_string())?;
    session.replace("127.0.0.1:7800", &branch_clients.to_string())?;
    session.replace("127.0.0.1:7802", &branch_admin.to_string())?;
    let outputs = session.run(shell)?;
    let output = outputs.concat();
    for expected in ["1707 records", "--branch before-the-incident", "verdicts/"] {
        ensure!(output.contains(expected), "the tutorial does not print {expected:?}:\n{output}");
    }
    ensure!(!directory.exists(), "the tutorial does not remove its directory");
    Ok(outputs)
}

#[test]
fn tutorial_prints_the_shown_output() -> Result<()> {
    let mut session = Session::parse(&text(TUTORIAL))?;
    let (shell, _) = shell_in(workspace())?;
    let outputs = run_tutorial(&mut session, shell)?;
    session.check(&outputs)
}

#[test]
fn tutorial_succeeds_with_minio() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let Some(minio) = minio_program()? else { return Ok(()) };
    let page = text(TUTORIAL);
    let blocks = shell_blocks(&page, "Use MinIO instead");
    let [start, stop] = blocks.as_slice() else { bail!("expected two MinIO blocks, found {}", blocks.len()) };
    let store = tempfile::tempdir()?;
    let [address] = free_addresses()?;
    let mut session = Session::parse(&page)?;
    session.replace("export DURAMEN_ARCHIVE=file:///tmp/duramen-tutorial/archive", &start.commands)?;
    session.push(&stop.commands);
    session.replace("/tmp/duramen-minio", &store.path().join("minio").display().to_string())?;
    session.replace("127.0.0.1:9000", &address.to_string())?;
    let (mut shell, _) = shell_in(workspace())?;
    shell.program(&minio)?;
    run_tutorial(&mut session, shell).map(drop)
}
