//! Runs the `console` blocks of a page, and compares their output with what the page shows.

use anyhow::{Context, Result, ensure};
use duramen_tests::{Block, Deadline, Shell};

use super::markdown::Document;

/// Printed before each command, to separate the outputs.
const SEPARATOR: &str = "-- next command --";

/// Stands for a value that differs between runs.
const WILDCARD: &str = "*";

/// Units of the quantities that depend on timing.
const VARIABLE_UNITS: [&str; 11] =
    ["B", "KiB", "MiB", "ms", "s", "segment", "segments", "snapshot", "snapshots", "object", "objects"];

/// A command, and the lines of output that the page shows below it.
struct Step {
    command: String,
    shown: Vec<String>,
}

/// The commands of a page, in order.
pub struct Session {
    steps: Vec<Step>,
}

impl Session {
    /// Collects the commands after `$ ` prompts. A command continues on the next line if it ends with a backslash.
    pub fn parse(page: &str) -> Result<Self> {
        let mut steps: Vec<Step> = Vec::new();
        let blocks = Document::parse(page).blocks.into_iter().filter(|block| block.language == "console");
        for line in blocks.flat_map(|block| block.lines) {
            if let Some(command) = line.strip_prefix("$ ") {
                steps.push(Step { command: command.to_owned(), shown: Vec::new() });
                continue;
            }
            let step = steps.last_mut().context("the first console block has no prompt")?;
            if step.command.ends_with('\\') {
                step.command.push('\n');
                step.command.push_str(line);
            } else {
                step.shown.push(line.to_owned());
            }
        }
        Ok(Self { steps })
    }

    pub fn command_count(&self) -> usize {
        self.steps.len()
    }

    /// Replaces text in all commands. Fails if no command contains it, because the page has then changed without its test.
    pub fn replace(&mut self, from: &str, to: &str) -> Result<()> {
        ensure!(self.steps.iter().any(|step| step.command.contains(from)), "no command contains {from:?}");
        for step in &mut self.steps {
            step.command = step.command.replace(from, to);
        }
        Ok(())
    }

    /// Adds commands to the end of the session.
    pub fn push(&mut self, commands: &str) {
        self.steps.push(Step { command: commands.to_owned(), shown: Vec::new() });
    }

    /// Runs the commands until one fails. Returns the output of each, with stdout and stderr merged.
    pub fn run(&self, mut shell: Shell) -> Result<Vec<String>> {
        shell.block(&Block { name: "setup".to_owned(), commands: "exec 2>&1".to_owned() });
        for step in &self.steps {
            let commands = format!("echo; echo '{SEPARATOR}'\n{}", step.command);
            shell.block(&Block { name: step.command.clone(), commands });
        }
        let output = shell.run(Deadline::after_secs(600))?;
        let outputs: Vec<String> = output.split(SEPARATOR).skip(1).map(ToOwned::to_owned).collect();
        ensure!(outputs.len() == self.steps.len(), "not every command ran:\n{output}");
        Ok(outputs)
    }

    /// Checks that each command printed the lines that the page shows, in the same order. It may print more.
    pub fn check(&self, outputs: &[String]) -> Result<()> {
        let mut wrong = Vec::new();
        for (step, output) in self.steps.iter().zip(outputs) {
            let mut printed = output.lines().map(stable_words);
            for line in &step.shown {
                // Blank lines and `...` have no words.
                let shown = stable_words(line);
                if !shown.is_empty() && !printed.any(|words| words == shown) {
                    wrong
                        .push(format!("$ {}\nThe page shows:\n{line}\nThe output is:{output}", step.command));
                    break;
                }
            }
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
        Ok(())
    }
}

/// Splits a line into words, and replaces times, ids, paths, sizes and rates with wildcards. Offsets and record counts stay.
fn stable_words(line: &str) -> Vec<&str> {
    let is_count = |word: &str| word.len() <= 4 && word.chars().all(|c| c.is_ascii_digit());
    let mut stable: Vec<&str> = Vec::new();
    let words = line.split(|c: char| !c.is_alphanumeric() && !".:-/_".contains(c));
    for word in words.map(|word| word.trim_matches(['.', ':'])).filter(|word| !word.is_empty()) {
        let is_unit = VARIABLE_UNITS.contains(&word) || word.ends_with("/s");
        if is_unit && stable.last().copied().is_some_and(is_count) {
            stable.pop();
        }
        let is_path = word.starts_with('/') || word.contains("://");
        let has_digits = word.contains(|c: char| c.is_ascii_digit());
        let varies = is_unit || is_path || (has_digits && !is_count(word));
        if !varies {
            stable.push(word);
        } else if stable.last() != Some(&WILDCARD) {
            stable.push(WILDCARD);
        }
    }
    stable
}

#[test]
fn comparison_ignores_only_values_that_vary() {
    let shown = stable_words("2 records, 16 B in 0.0 s (318 records/s, 2.5 KiB/s)");
    assert_eq!(shown, ["2", "records", "*", "in", "*"]);
    assert_eq!(stable_words("2 records, 16 B in 1.2 s (1 records/s, 13 B/s)"), shown);
    assert_eq!(stable_words("1\t2026-12-27T12:57:11.976Z\t-\torder 2"), ["1", "*", "-", "order", "2"]);
}
