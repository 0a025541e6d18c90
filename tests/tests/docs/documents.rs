//! Checks that every command and option shown in the documentation exists.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use duramen_tests::{Tool, programs, workspace};

const PROGRAMS: [&str; 4] = ["duramen", "duramenctl", "duramen-restore", "duramen-archiver"];

/// Command lines in code spans and fenced blocks that begin with one of the programs.
fn commands(document: &str) -> Vec<String> {
    let spans = document.split('`').skip(1).step_by(2);
    let lines = document.lines().map(str::trim_start);
    // Each part of a pipeline or command list is a command too.
    let parts = spans.chain(lines).flat_map(|text| text.split(['|', ';', '\n']));
    let mut found: Vec<String> = parts
        .map(str::trim)
        .filter(|text| PROGRAMS.iter().any(|program| text.split(' ').next() == Some(program)))
        // Skip the lines of ASCII diagrams.
        .filter(|text| !text.contains("   "))
        .map(ToOwned::to_owned)
        .collect();
    found.sort();
    found.dedup();
    found
}

/// The `--help` output of each command, fetched once.
struct HelpCache {
    known: BTreeMap<Vec<String>, String>,
}

impl HelpCache {
    fn of(&mut self, path: &[String]) -> Result<&str> {
        if !self.known.contains_key(path) {
            let programs = programs()?;
            let tool = match path.first().map(String::as_str) {
                Some("duramen") => &programs.duramen,
                Some("duramenctl") => &programs.duramenctl,
                Some("duramen-restore") => &programs.duramen_restore,
                _ => &programs.duramen_archiver,
            };
            let text =
                Tool::at(tool).args(path.get(1..).unwrap_or_default().to_vec()).args(["--help"]).succeed()?;
            self.known.insert(path.to_vec(), text);
        }
        Ok(self.known.get(path).expect("it was put there above"))
    }
}

/// Returns the names that a help text lists under `Commands:`. Continuation lines of a description are indented further and skipped.
fn subcommands(help: &str) -> Vec<&str> {
    let listed =
        help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    listed
        .filter_map(|line| line.strip_prefix("  ").filter(|line| !line.starts_with(' ')))
        .filter_map(|line| line.split_whitespace().next())
        .collect()
}

/// Checks a command line against the help texts. The error names the subcommand or option that doesn't exist.
fn check(help: &mut HelpCache, command: &str) -> Result<()> {
    let mut words = command.split_whitespace().peekable();
    let mut path = vec![words.next().context("a command has a word")?.to_owned()];
    while let Some(word) = words.next() {
        let text = help.of(&path)?.to_owned();
        // The rest of the line is shell syntax or an ellipsis.
        if word.starts_with(['>', '&', '#', '\u{2026}']) || word == "2>&1" {
            break;
        }
        if let Some(option) = word.strip_prefix("--").map(|option| option.split('=').next().unwrap_or(option))
        {
            let option = format!("--{option}");
            let line = text.lines().find(|line| {
                line.split([' ', ',']).any(|part| part == option) && line.trim_start().starts_with('-')
            });
            let line = line.with_context(|| format!("{path:?} has no option {option}"))?;
            if line.contains(&format!("{option} <")) && !word.contains('=') {
                words.next();
            }
        } else if !subcommands(&text).is_empty() {
            let known = subcommands(&text);
            path.push(word.to_owned());
            // Hidden commands, which only generate documentation, are not listed but still have a help text.
            ensure!(
                known.contains(&word) || help.of(&path).is_ok(),
                "there is no command {path:?}; there are {known:?}"
            );
        }
    }
    help.of(&path).map(drop)
}

#[test]
fn documented_commands_and_options_exist() -> Result<()> {
    let root = workspace();
    let mut documents = Vec::new();
    for folder in ["", "deploy", "docs", "docs/adr", "docs/operations"] {
        for file in std::fs::read_dir(root.join(folder))? {
            documents.push(file?.path());
        }
    }
    documents.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    let mut help = HelpCache { known: BTreeMap::new() };
    let (mut wrong, mut checked) = (Vec::new(), 0);
    for document in documents {
        for command in commands(&std::fs::read_to_string(&document)?) {
            checked += 1;
            if let Err(error) = check(&mut help, &command) {
                wrong.push(format!("{}: {command}: {error:#}", document.display()));
            }
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    ensure!(checked > 50, "only {checked} commands were found");
    Ok(())
}
