//! Runs every program and command of docs/USING.md, as printed, against a real node.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

mod grpc;
mod proxy;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{
    Deadline, NodeProcess, NodeSettings, Process, Shell, agent, example, pass_over, run, shell_blocks,
    workspace,
};
use serde_json::Value;
use tempfile::TempDir;

use self::proxy::FaultProxy;

/// The node's address on the page.
const DOCUMENTED_ADDRESS: &str = "127.0.0.1:7700";
/// The number of records appended before the programs run. They fill more than two pages.
const INITIAL_RECORDS: usize = 250;

fn page() -> Result<String> {
    Ok(std::fs::read_to_string(workspace().join("docs/USING.md"))?)
}

/// Returns the page's programs by file name, which is the first word of each program's first comment.
fn programs_of(page: &str) -> BTreeMap<String, String> {
    let mut programs = BTreeMap::new();
    for block in page.split("\n```").skip(1).step_by(2) {
        let Some((kind, text)) = block.split_once('\n') else { continue };
        let name = text.split_whitespace().nth(1).unwrap_or_default();
        if ["python", "go", "java", "rust"].contains(&kind) && name.contains('.') {
            programs.insert(name.to_owned(), format!("{text}\n"));
        }
    }
    programs
}

#[derive(Debug, Clone, Copy)]
enum Language {
    Python,
    Go,
    Java,
    Rust,
}

impl Language {
    /// Returns the file name that the page uses for a program in this language.
    fn file(self, name: &str) -> String {
        match self {
            Self::Python => format!("{name}.py"),
            Self::Go => format!("{name}.go"),
            Self::Java => format!("{}{}.java", name[..1].to_uppercase(), &name[1..]),
            Self::Rust => format!("{name}.rs"),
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
        let is_installed = Command::new(program).arg(version).output().is_ok_and(|ran| ran.status.success());
        if !is_installed {
            pass_over(format_args!("there is no {program}"))?;
        }
        Ok(is_installed)
    }
}

/// A node, a proxy between the node and the programs of one language, and the programs' working directory.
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

    /// Returns a command that runs one of the page's programs. It can be started repeatedly.
    fn program(&self, name: &str) -> Result<Command> {
        let file = self.language.file(name);
        let programs = programs_of(&page()?);
        let text = programs.get(&file).with_context(|| format!("docs/USING.md has no {file}"))?;
        let address = self.proxy.address().to_string();
        let path = self.file(&file);
        if !matches!(self.language, Language::Rust) {
            ensure!(text.contains(DOCUMENTED_ADDRESS), "{file} does not go to {DOCUMENTED_ADDRESS}");
            std::fs::write(&path, text.replace(DOCUMENTED_ADDRESS, &address))?;
        }
        let mut command = match self.language {
            Language::Python => Command::new("python3"),
            Language::Java => Command::new("java"),
            Language::Go => {
                let built = self.file(name);
                run(Command::new("go").arg("build").arg("-o").arg(&built).arg(&path))?;
                Command::new(built)
            }
            Language::Rust => {
                let compiled =
                    std::fs::read_to_string(workspace().join("crates/client/examples").join(&file))?;
                ensure!(
                    *text == compiled,
                    "{file} is another one in crates/client/examples than on the page"
                );
                Command::new(example(name)?)
            }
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

    /// Checks the page's first task: a paginated read returns every record.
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

    /// Checks the second task: the reader resumes after a broken connection, and resumes from its committed cursor after it is killed.
    fn check_tailing_reader(&self) -> Result<()> {
        let tail = INITIAL_RECORDS + 2;
        let billed = |process: &mut Process, value: &str| {
            process.wait_for_line(Deadline::after_secs(120), |line| {
                (line.starts_with("billed") && line.contains(value)).then_some(())
            })
        };
        let mut process = self.start("bill")?;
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
        let mut process = self.start("bill")?;
        billed(&mut process, &format!("order {}.", tail + 1))?;
        process.kill_9()?;
        let output = process.output();
        ensure!(output.lines().filter(|line| line.starts_with("billed")).count() == 1, "{output}");
        Ok(())
    }

    /// Checks the third task: each line is appended exactly once, even if a response is lost or the program's saved count is stale.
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

        // Simulate a kill before the program saved its count: first with the same batch boundaries, then with different ones.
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
    check_examples_in(Language::Go)
}

#[test]
fn java_examples_behave_as_documented() -> Result<()> {
    check_examples_in(Language::Java)
}

#[test]
fn rust_examples_behave_as_documented() -> Result<()> {
    check_examples_in(Language::Rust)
}

#[test]
fn curl_examples_and_read_start_positions_work() -> Result<()> {
    let (page, directory) = (page()?, tempfile::tempdir()?);
    let node = NodeSettings::in_directory(&directory.path().join("node")).start()?;
    for (section, expected) in [
        ("Append and read", &[r#""first_offset":0,"next_offset":2"#, r#""key":"bob","value":"1 pen""#][..]),
        (
            "Follow a stream, and remember how far",
            &["event: position\nid: 0\n", "event: record\nid: 2\n", r#""records":[]"#],
        ),
        (
            "Append once, whatever happens",
            &[r#""first_offset":2,"#, r#""duplicate":true"#, r#""first_offset":4,"#],
        ),
        ("After an unknown outcome", &[r#""code":"offset_mismatch""#, r#""tail":1"#, r#""value":"first""#]),
    ] {
        let mut shell = Shell::new(directory.path())?;
        // A progress bar would be interleaved with the checked output.
        std::fs::write(directory.path().join(".curlrc"), "silent\nshow-error\n")?;
        shell.variable("CURL_HOME", directory.path());
        let blocks = shell_blocks(&page, section);
        ensure!(!blocks.is_empty(), "docs/USING.md has no commands under {section:?}");
        for mut block in blocks {
            ensure!(block.commands.contains(DOCUMENTED_ADDRESS), "{section}: {}", block.commands);
            block.commands =
                block.commands.replace(&format!("http://{DOCUMENTED_ADDRESS}"), &node.client_url());
            shell.block(&block);
        }
        let output = shell.run(Deadline::after_secs(120))?;
        for part in expected {
            ensure!(output.contains(part), "{section} does not say {part}:\n{output}");
        }
    }

    let starts = page.split("\n## ").find(|section| section.starts_with("Where a read starts\n"));
    let rows =
        starts.context("the page says where a read starts")?.lines().filter(|line| line.starts_with("| `"));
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
