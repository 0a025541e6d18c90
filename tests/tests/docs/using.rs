//! Runs the clients in examples/ and the curl commands in docs/develop/ against a real node.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

mod grpc;
mod lints;
mod proxy;

use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{
    Deadline, NodeProcess, NodeSettings, Process, Shell, agent, example, run, shell_blocks, skip, text,
    workspace,
};
use serde_json::Value;
use tempfile::TempDir;

use self::proxy::FaultProxy;

/// The node's address in the manual, and the default of the examples.
const DOCUMENTED_ADDRESS: &str = "127.0.0.1:7700";
/// The number of records appended before the examples run. They fill more than two pages.
const INITIAL_RECORDS: usize = 250;

/// Returns the path of a file or directory in examples/.
fn example_path(path: &str) -> PathBuf {
    workspace().join("examples").join(path)
}

/// Returns the path of an example's source file, and checks that the example connects to the documented address by default.
fn example_source(file: &str) -> Result<PathBuf> {
    let path = example_path(file);
    let source = std::fs::read_to_string(&path).with_context(|| format!("examples/{file}"))?;
    ensure!(source.contains(DOCUMENTED_ADDRESS), "{file} does not default to {DOCUMENTED_ADDRESS}");
    Ok(path)
}

#[derive(Debug, Clone, Copy)]
enum Language {
    Python,
    Go,
    Java,
    Rust,
}

impl Language {
    /// Returns the source file of an example in this language, relative to examples/.
    fn file(self, name: &str) -> String {
        match self {
            Self::Python => format!("python/{name}.py"),
            Self::Go => format!("go/{name}/main.go"),
            Self::Java => format!("java/{}{}.java", name[..1].to_uppercase(), &name[1..]),
            Self::Rust => format!("rust/{name}.rs"),
        }
    }

    /// Whether this machine has the language's toolchain.
    fn is_installed(self) -> Result<bool> {
        let (program, version) = match self {
            Self::Python => ("python3", "--version"),
            Self::Go => ("go", "version"),
            Self::Java => ("java", "--version"),
            Self::Rust => return Ok(true),
        };
        if duramen_tests::needs_full_tier() {
            return Ok(false);
        }
        let is_installed = Command::new(program).arg(version).output().is_ok_and(|ran| ran.status.success());
        if !is_installed {
            skip(format_args!("there is no {program}"));
        }
        Ok(is_installed)
    }
}

/// A node, a proxy between the node and the examples of one language, and the examples' working directory.
struct Fixture {
    language: Language,
    directory: TempDir,
    proxy: FaultProxy,
    node: NodeProcess,
}

impl Fixture {
    fn of(language: Language) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let node = NodeSettings::in_directory(&directory.path().join("node"))
            .archive_in_directory(&directory.path().join("archive"))
            .start()?;
        Ok(Self { language, proxy: FaultProxy::to(&node.client_url())?, directory, node })
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns a command that runs an example through the proxy. It can be started repeatedly.
    fn program(&self, name: &str) -> Result<Command> {
        let path = example_source(&self.language.file(name))?;
        let address = self.proxy.address();
        let mut command = match self.language {
            Language::Python => Command::new("python3"),
            Language::Java => Command::new("java"),
            Language::Go => {
                let built = self.file(name);
                run(Command::new("go").args(["build", "-buildvcs=false", "-o"]).arg(&built).arg(&path))?;
                Command::new(built)
            }
            Language::Rust => Command::new(example(name)?),
        };
        if matches!(self.language, Language::Python | Language::Java) {
            command.arg(&path);
        }
        command.current_dir(self.directory.path()).env("DURAMEN_ENDPOINT", format!("http://{address}"));
        Ok(command)
    }

    fn start(&self, name: &str) -> Result<Process> {
        Process::start(&self.language.file(name), &mut self.program(name)?)
    }

    fn url(&self, path: &str) -> String {
        format!("{}/v1/tenants/default/streams/orders{path}", self.node.client_url())
    }

    fn get(&self, path: &str) -> Result<Value> {
        let mut response = agent().get(&self.url(path)).call()?;
        Ok(serde_json::from_str(&response.body_mut().read_to_string()?)?)
    }

    /// Appends a record for each of the numbers.
    fn append(&self, numbers: std::ops::Range<usize>) -> Result<()> {
        let lines = numbers.fold(String::new(), |mut lines, number| {
            let _ = writeln!(lines, r#"{{"key":"k","value":"order {number}."}}"#);
            lines
        });
        let response =
            agent().post(&self.url("/records")).content_type("application/x-ndjson").send(&lines)?;
        ensure!(response.status() == 200, "{}", response.status());
        Ok(())
    }

    /// Checks `orders`: a paginated read returns every record.
    fn check_append_and_read(&self) -> Result<()> {
        self.append(0..INITIAL_RECORDS)?;
        let output = run(&mut self.program("orders")?)?;
        ensure!(output.contains(&format!("appended from offset {INITIAL_RECORDS}\n")), "{output}");
        for value in (0..INITIAL_RECORDS).map(|number| format!("order {number}.")) {
            ensure!(output.matches(&value).count() == 1, "{value} is not there once: {output}");
        }
        ensure!(output.find("2 books") < output.find("1 pen") && output.contains("2 books"), "{output}");
        Ok(())
    }

    /// Checks `consume`: the reader resumes after a broken connection, and resumes from its committed cursor after it is killed.
    fn check_tailing_reader(&self) -> Result<()> {
        let tail = INITIAL_RECORDS + 2;
        let billed = |process: &mut Process, value: &str| {
            process.wait_for_line(Deadline::after_secs(120), |line| {
                (line.starts_with("billed") && line.contains(value)).then_some(())
            })
        };
        let mut process = self.start("consume")?;
        billed(&mut process, "1 pen")?;
        self.proxy.disconnect_all();
        self.append(tail..tail + 1)?;
        billed(&mut process, &format!("order {tail}."))?;
        process.wait_until(Deadline::after_secs(120), || {
            let cursor = self.get("/cursors/billing")?;
            ensure!(cursor["offset"] == tail + 1, "{cursor}");
            Ok(())
        })?;
        process.kill_9()?;
        let output = process.output();
        ensure!(output.lines().filter(|line| line.starts_with("billed")).count() == tail + 1, "{output}");

        self.append(tail + 1..tail + 2)?;
        let mut process = self.start("consume")?;
        billed(&mut process, &format!("order {}.", tail + 1))?;
        process.kill_9()?;
        let output = process.output();
        ensure!(output.lines().filter(|line| line.starts_with("billed")).count() == 1, "{output}");
        Ok(())
    }

    /// Checks `produce`: each line is appended exactly once, even if a response is lost or the producer's saved count is stale.
    fn check_idempotent_producer(&self) -> Result<()> {
        let before = self.get("")?["tail"].as_u64().context("a stream has a tail")?;
        let line = |number: usize| format!("line {number}, with an é and a \"quotation\" of some length");
        let write = |count: usize| {
            let lines = (0..count).map(|number| line(number) + "\n").collect::<String>();
            std::fs::write(self.file("orders.txt"), lines)
        };
        write(250)?;
        self.proxy.drop_next_append_response();
        let output = run(&mut self.program("produce")?)?;
        ensure!(output.contains("the stream has 250 lines") && !self.proxy.has_pending_drop(), "{output}");

        // Simulate a kill before the producer saved its count: first with the same batch boundaries, then with different ones.
        let saved = std::fs::read_to_string(self.file("producer"))?;
        let id = saved.strip_suffix(" 250").with_context(|| format!("the producer's file has {saved:?}"))?;
        for (count, lines) in [(100, 250), (170, 280)] {
            std::fs::write(self.file("producer"), format!("{id} {count}"))?;
            write(lines)?;
            let output = run(&mut self.program("produce")?)?;
            ensure!(output.contains(&format!("the stream has {lines} lines")), "{output}");
        }
        let page = self.get(&format!("/records?from={before}&limit=1000"))?;
        let values: Vec<_> =
            page["records"].as_array().into_iter().flatten().map(|record| &record["value"]).collect();
        let expected: Vec<_> = (0..280).map(|number| Value::from(line(number))).collect();
        ensure!(values == expected.iter().collect::<Vec<_>>(), "{values:?}");
        Ok(())
    }
}

fn check_examples_in(language: Language) -> Result<()> {
    if !language.is_installed()? {
        return Ok(());
    }
    let fixture = Fixture::of(language)?;
    fixture.check_append_and_read()?;
    fixture.check_tailing_reader()?;
    fixture.check_idempotent_producer()
}

#[test]
fn python_examples_behave_as_documented() -> Result<()> {
    check_examples_in(Language::Python)
}

#[test]
fn go_examples_behave_as_documented() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    check_examples_in(Language::Go)
}

#[test]
fn java_examples_behave_as_documented() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    check_examples_in(Language::Java)
}

#[test]
fn rust_examples_behave_as_documented() -> Result<()> {
    check_examples_in(Language::Rust)
}

#[test]
fn curl_examples_and_read_start_positions_work() -> Result<()> {
    if !duramen_tests::has_tools(&["curl"]) {
        return Ok(());
    }
    let producing = text("docs/develop/producing.md");
    let consuming = text("docs/develop/consuming.md");
    let directory = tempfile::tempdir()?;
    let node = NodeSettings::in_directory(&directory.path().join("node")).start()?;
    // The sections build on each other, so their order matters.
    for (page, section, expected) in [
        (&producing, "Append records", &[r#""first_offset":0,"next_offset":2"#][..]),
        (&consuming, "Read records", &[r#""key":"bob","value":"1 pen""#]),
        (&consuming, "Tail a stream", &["event: position\nid: 0\n", "event: record\nid: 2\n"]),
        (&consuming, "Cursors", &[r#""records":[]"#]),
        (&consuming, "Read the past", &[r#""value":"keep me""#]),
        (
            &producing,
            "Idempotent producers",
            &[r#""first_offset":2,"#, r#""duplicate":true"#, r#""first_offset":4,"#],
        ),
        (
            &producing,
            "Conditional appends",
            &[r#""code":"offset_mismatch""#, r#""tail":1"#, r#""value":"first""#],
        ),
        (&producing, "Fencing", &[r#""first_offset":1,"#, r#""code":"fenced""#]),
    ] {
        let mut shell = Shell::new(directory.path())?;
        // A progress bar would be interleaved with the checked output.
        std::fs::write(directory.path().join(".curlrc"), "silent\nshow-error\n")?;
        shell.variable("CURL_HOME", directory.path());
        let blocks = shell_blocks(page, section);
        ensure!(!blocks.is_empty(), "there are no commands under {section:?}");
        for mut block in blocks {
            ensure!(block.commands.contains(DOCUMENTED_ADDRESS), "{section}: {}", block.commands);
            block.commands =
                block.commands.replace(&format!("http://{DOCUMENTED_ADDRESS}"), &node.client_url());
            shell.block(&block);
        }
        let output = shell.run(Deadline::after_secs(120))?;
        for part in expected {
            ensure!(output.contains(part), "the output of {section:?} lacks {part}:\n{output}");
        }
    }

    let starts = consuming.split("\n## ").find(|section| section.starts_with("Start positions\n"));
    let rows = starts
        .context("consuming.md lists the start positions")?
        .lines()
        .filter(|line| line.starts_with("| `"));
    let spans: Vec<&str> = rows
        .filter_map(|row| row.split('|').nth(1))
        .flat_map(|cell| cell.split('`').skip(1).step_by(2))
        .filter(|start| !start.contains('='))
        .collect();
    ensure!(spans.len() > 8, "{spans:?}");
    for start in spans {
        let url = format!("{}/v1/tenants/default/streams/orders/records?from={start}", node.client_url());
        let mut response = agent().get(&url).call()?;
        let output = response.body_mut().read_to_string()?;
        ensure!(response.status() == 200, "from={start}: {output}");
    }
    Ok(())
}
