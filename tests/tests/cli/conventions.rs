//! The conventions that `duramenctl` shares with other command-line tools: aliases, short flags, output for people, and helpful errors.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use duramen_tests::{Block, Deadline, NodeProcess, NodeSettings, Process, Shell, Tool, programs};
use serde_json::{Value, json};
use tempfile::TempDir;

/// A node with a directory archive.
struct Fixture {
    node: NodeProcess,
    directory: TempDir,
}

impl Fixture {
    fn start(tokens: &str) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let node = NodeSettings::in_directory(&directory.path().join("data"))
            .archive_in_directory(&directory.path().join("archive"))
            .set("cluster.shards", "1")
            .set("access.tokens", tokens)
            .start()?;
        Ok(Self { node, directory })
    }

    fn ctl(&self, line: &str) -> Result<Tool> {
        Ok(Tool::ctl(&self.node)?.line(line))
    }

    fn text(&self, line: &str) -> Result<String> {
        self.ctl(line)?.succeed()
    }

    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.text(&format!("{line} --json"))?)?)
    }

    /// Runs `read` with these arguments, and returns the values separated by spaces.
    fn values(&self, arguments: &str) -> Result<String> {
        Ok(self.text(&format!("read {arguments} --format value"))?.lines().collect::<Vec<_>>().join(" "))
    }

    /// Returns a `duramenctl` process builder, for tests that need its raw or incremental output.
    fn command(&self, line: &str) -> Result<Command> {
        let mut command = Command::new(&programs()?.duramenctl);
        command.env_clear().env("DURAMEN_ENDPOINT", self.node.client_url()).args(line.split(' '));
        Ok(command)
    }

    /// Runs a command that `duramenctl` has suggested, as if it had been pasted into a shell.
    fn paste(&self, command: &str) -> Result<String> {
        let mut shell = Shell::new(self.directory.path())?;
        shell.variable("DURAMEN_ENDPOINT", self.node.client_url());
        shell.block(&Block { name: "suggestion".to_owned(), commands: command.to_owned() });
        shell.run(Deadline::after_secs(60))
    }
}

/// Returns the rest of the output row that starts with `name`.
fn row<'a>(output: &'a str, name: &str) -> Result<&'a str> {
    let rest = output.lines().find_map(|line| line.trim().strip_prefix(name)?.strip_prefix("  "));
    Ok(rest.with_context(|| format!("no row {name:?} in:\n{output}"))?.trim())
}

/// Returns the commands that an output suggests.
fn suggestions(output: &str) -> Vec<&str> {
    output.lines().filter(|line| line.starts_with("  duramenctl ")).collect()
}

/// Runs a command with `--json`, checks that it fails with `exit`, and returns the error object.
fn json_error(tool: Tool, exit: i32) -> Result<Value> {
    let stderr = tool.args(["--json"]).fail(exit, &[])?;
    Ok(serde_json::from_str::<Value>(&stderr).with_context(|| stderr.clone())?["error"].take())
}

#[test]
fn aliases_short_flags_and_old_names_match_the_long_forms() -> Result<()> {
    let fixture = Fixture::start("off")?;
    let endpoint = fixture.node.client_url();
    fixture.text("tenant create acme")?;
    let without_variables = Tool::at(&programs()?.duramenctl);
    without_variables
        .clone()
        .line(&format!("produce orders -t acme -e {endpoint}"))
        .input("a\nb\nc\n")
        .succeed()?;
    let consume =
        without_variables.line(&format!("-e {endpoint} -t acme consume orders -f -n 2 --format value"));
    ensure!(consume.succeed()? == "a\nb\n");
    ensure!(fixture.json("stream info orders -t acme")?["tail"] == 3);
    ensure!(fixture.json("stream ls -t acme")?["stream"] == "orders");
    fixture.text("cursor commit orders billing 1 -t acme")?;
    ensure!(fixture.json("cursor ls orders -t acme")?["offset"] == 1);
    ensure!(fixture.json("cursor rm orders billing -t acme")?["deleted"] == true);

    fixture.text("archive flush")?;
    ensure!(fixture.json("archive snapshot")?["snapshots"][0].is_object());
    ensure!(fixture.json("snapshot")?["snapshots"].is_array());
    ensure!(fixture.json("cluster rescued")? == json!([]) && fixture.json("rescued")? == json!([]));
    for line in ["cluster replicas", "replicas"] {
        ensure!(fixture.json(line)?[0]["replicas"][0]["node"] == 1, "{line}");
    }
    for (new, old) in
        [("cluster remove 9", "node leave 9"), ("cluster rescued --give-up 9", "rescued --give-up 9")]
    {
        ensure!(json_error(fixture.ctl(new)?, 1)? == json_error(fixture.ctl(old)?, 1)?, "{new}");
    }
    ensure!(fixture.json("stream rm orders -t acme")?["deleted"] == true);

    let version = fixture.text("--version")?;
    ensure!(fixture.text("version")? == version, "{version}");
    ensure!(fixture.json("version")?["version"].as_str() == version.trim().strip_prefix("duramenctl "));
    Ok(())
}

#[test]
fn read_starts_at_the_last_records_and_prints_each_format() -> Result<()> {
    let fixture = Fixture::start("off")?;
    fixture.text("stream create empty")?;
    fixture.ctl("append n")?.input("0\n1\n2\n3\n4\n5\n").succeed()?;
    let described = fixture.json("stream describe n")?;
    let then = described["last_append"].as_str().context("no time of the last append")?;
    fixture.ctl("append n")?.input("6\n7\n").succeed()?;
    fixture.text("stream trim n 3")?;
    for (arguments, expected) in [
        ("n --from -2", "6 7"),
        ("n --from -3 -n 2", "5 6"),
        ("n --from -100", "3 4 5 6 7"),
        ("n --from -1h", "3 4 5 6 7"),
        ("n --from latest", ""),
        ("empty --from -5", ""),
        (&format!("n --from -2 --as-of {then}"), "4 5"),
        (&format!("n --from -100 --as-of {then}"), "0 1 2 3 4 5"),
    ] {
        let values = fixture.values(arguments)?;
        ensure!(values == expected, "{arguments}: {values}");
    }
    fixture.ctl("read n --from newest")?.fail(2, &["newest", "offset", "earliest", "latest", "tail"])?;

    let mut follow = Process::start(
        "the tailing reader",
        &mut fixture.command("read n --from -1 -f -n 2 --format value")?,
    )?;
    follow.wait_for_line(Deadline::after_secs(60), |line| (line == "7").then_some(()))?;
    fixture.ctl("append n")?.input("8\n").succeed()?;
    ensure!(follow.wait(Deadline::after_secs(60))?.success(), "{}", follow.output());
    ensure!(follow.output().lines().rev().take(2).eq(["8", "7"]), "{}", follow.output());

    // The first value is an escape character, a tab and a byte that is not UTF-8.
    let records = "{\"key\":\"k\",\"value\":{\"base64\":\"Gwn/\"}}\n{\"value\":null}\n";
    fixture.ctl("append binary --import")?.input(records).succeed()?;
    ensure!(fixture.command("read binary --format value")?.output()?.stdout == b"\x1b\t\xff\n\n");
    ensure!(fixture.text("read binary --format json")? == fixture.text("read binary --json")?);
    let table = fixture.text("read binary --format table")?;
    ensure!(table == fixture.text("read binary")? && !table.contains('\x1b'), "{table:?}");
    ensure!(json_error(fixture.ctl("read binary --format value")?, 2)?["code"] == "usage");
    fixture.ctl("read absent --format json")?.fail(1, &[r#""code":"unknown_stream""#])?;
    Ok(())
}

#[test]
fn trim_and_delete_suggest_commands_that_recover_the_records() -> Result<()> {
    let fixture = Fixture::start("off")?;
    fixture.text("tenant create acme")?;
    fixture.ctl("append orders -t acme")?.input("a\nb\nc\nd\ne\n").succeed()?;
    let values = |table: String| table.lines().filter_map(|line| line.split('\t').nth(3)).collect::<String>();

    let trimmed = fixture.text("stream trim orders 2 -t acme")?;
    let [read, untrim] = suggestions(&trimmed)[..] else { bail!("{trimmed}") };
    ensure!(trimmed.contains("2 records") && values(fixture.paste(read)?) == "ab", "{trimmed}");
    let repeated = fixture.text("stream trim orders 1 -t acme")?;
    ensure!(suggestions(&repeated).is_empty() && repeated.contains('2'), "{repeated}");
    fixture.paste(untrim)?;
    ensure!(fixture.values("orders -t acme")? == "a b c d e");
    let document = fixture.json("stream trim orders 2 -t acme")?;
    ensure!(
        document == json!({ "stream": "orders", "first_readable": 2, "time": document["time"] }),
        "{document}"
    );

    let deleted = fixture.text("stream delete orders -t acme")?;
    let [read, restore] = suggestions(&deleted)[..] else { bail!("{deleted}") };
    ensure!(deleted.contains("3 records") && values(fixture.paste(read)?) == "cde", "{deleted}");

    // The node's own advice, which is meant for API users, is not repeated.
    let stderr =
        fixture.ctl("read orders -t acme")?.fail(1, &["acme/orders", "[unknown_stream]", "--as-of"])?;
    ensure!(!stderr.contains("as_of") && !stderr.contains("create"), "{stderr}");

    fixture.paste(restore)?;
    ensure!(fixture.values("orders -t acme")? == "c d e");
    let document = fixture.json("stream delete orders -t acme")?;
    ensure!(
        document == json!({ "stream": "orders", "deleted": true, "time": document["time"] }),
        "{document}"
    );
    Ok(())
}

#[test]
fn status_health_and_archive_are_rendered_for_people() -> Result<()> {
    let fixture = Fixture::start("require")?;
    fixture.ctl("append orders")?.input("a\n").succeed()?;
    let url = format!("file://{}", fixture.directory.path().join("archive").display());

    for line in ["archive flush", "archive status"] {
        let output = fixture.text(line)?;
        ensure!(row(&output, "archive")?.starts_with(&url) && row(&output, "state")? == "ok", "{output}");
        ensure!(row(&output, "recovery point")?.ends_with('Z') && !output.contains("troubles"), "{output}");
        let document = fixture.json(line)?;
        ensure!(document["troubles"] == json!([]) && document["closed_through"].is_u64(), "{document}");
    }

    let output = fixture.text("status")?;
    let document = fixture.json("status")?;
    for (name, key) in
        [("version", "version"), ("cluster", "cluster"), ("branch", "branch"), ("data directory", "data")]
    {
        ensure!(document[key] == row(&output, name)?, "{name}: {output}");
    }
    ensure!(
        document["disk"]["available_bytes"].is_u64() && row(&output, "free disk space")?.ends_with("iB"),
        "{output}"
    );
    ensure!(row(&output, "1")?.starts_with("leader") && !output.contains("available_bytes"), "{output}");

    let output = fixture.text("health")?;
    let document = fixture.json("health")?;
    ensure!(document["condition"] == "ok" && row(&output, "health")? == "ok", "{output}");
    for check in document["checks"].as_array().context("no checks")? {
        ensure!(row(&output, check["name"].as_str().context("no name")?)?.starts_with("ok"), "{output}");
    }
    let anonymous = fixture.ctl("health")?.variable("DURAMEN_TOKEN", "").succeed()?;
    ensure!(
        row(&anonymous, "health")? == "ok" && row(&anonymous, "checks")?.contains("observe"),
        "{anonymous}"
    );
    Ok(())
}

#[test]
fn wrong_port_is_a_usage_error_that_names_the_right_one() -> Result<()> {
    let fixture = Fixture::start("require")?;
    let client = fixture.node.client_url();
    let admin = fixture.node.admin_url();
    for token in [fixture.node.first_token(), String::new()] {
        let ctl = |line: &str| anyhow::Ok(fixture.ctl(line)?.variable("DURAMEN_TOKEN", &token));
        for line in ["health", "health --wait", "status", "archive flush", "cluster wait-healthy"] {
            ctl(&format!("{line} --admin {client}"))?.fail(2, &["client port", "7702"])?;
        }
        ensure!(json_error(ctl(&format!("health --admin {client}"))?, 2)?["code"] == "usage");
        for line in ["stream list", "read orders"] {
            ctl(&format!("{line} --endpoint {admin}"))?.fail(2, &["admin port", "7700"])?;
        }
    }
    // A missing token on the right port is not mistaken for the wrong port.
    let anonymous = fixture.ctl("status")?.variable("DURAMEN_TOKEN", "");
    ensure!(json_error(anonymous, 1)?["code"] == "unauthenticated");
    fixture.ctl(&format!("status --endpoint {client}"))?.fail(2, &["--admin", "context"])?;
    Ok(())
}
