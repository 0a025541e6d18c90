//! Generates `docs/reference/cli.md` from the help of the four binaries, and checks that the committed page is current.

use std::fmt::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use duramen_tests::{programs, workspace};

const PAGE: &str = "docs/reference/cli.md";
const REGENERATE: &str = "DURAMEN_REGENERATE_DOCS=1 cargo test -p system-tests --test system cli::reference";
/// The width at which help is wrapped. No standard stream of the child is a terminal, so it takes the width from `COLUMNS`.
const COLUMNS: &str = "120";

/// The help of one command.
struct Section {
    /// The binary's name, followed by the subcommands.
    command: String,
    help: String,
}

/// Returns the help of `command`, independent of this process's environment and terminal, and of the binary's file name.
fn help(binary: &Path, command: &str) -> Result<String> {
    let mut words = command.split(' ');
    let output = Command::new(binary)
        .arg0(words.next().context("the command is empty")?)
        .args(words)
        .arg("--help")
        .env_clear()
        .env("COLUMNS", COLUMNS)
        .stdin(Stdio::null())
        .output()?;
    ensure!(output.status.success(), "{command} --help: {output:?}");
    Ok(String::from_utf8(output.stdout)?.lines().map(str::trim_end).collect::<Vec<_>>().join("\n"))
}

/// Returns the names under `Commands:`, except for `help`. The continuation lines of a description are indented further.
fn subcommands(help: &str) -> Vec<String> {
    let listed =
        help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let names = listed.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !name.is_empty() && *name != "help").map(str::to_owned).collect()
}

/// Adds the sections of `command` and of all its visible subcommands, in the order of the help.
fn collect(binary: &Path, command: &str, sections: &mut Vec<Section>) -> Result<()> {
    let help = help(binary, command)?;
    let names = subcommands(&help);
    sections.push(Section { command: command.to_owned(), help });
    names.iter().try_for_each(|name| collect(binary, &format!("{command} {name}"), sections))
}

fn link(command: &str, label: &str) -> String {
    format!("[{label}](#{})", command.replace(' ', "-"))
}

fn render(sections: &[Section]) -> Result<String> {
    let mut page = format!(
        "# Command-line reference\n\n\
         <!-- Generated from the help of the binaries. Don't edit this page; run: {REGENERATE} -->\n\n\
         This page shows the `--help` output of every command. The first section of each binary lists its exit codes. Errors go to \
         standard error.\n\
         The server's settings are in the [configuration reference](configuration.md).\n\n\
         | Binary | Commands |\n| --- | --- |\n"
    );
    for Section { command, help } in sections.iter().filter(|section| !section.command.contains(' ')) {
        let links: Vec<_> =
            subcommands(help).iter().map(|name| link(&format!("{command} {name}"), name)).collect();
        writeln!(page, "| {} | {} |", link(command, command), links.join(", "))?;
    }
    for Section { command, help } in sections {
        let heading = "#".repeat(command.split(' ').count() + 1);
        writeln!(page, "\n{heading} {command}\n\n```text\n{help}\n```")?;
    }
    Ok(page)
}

#[test]
fn cli_reference_matches_the_help_of_the_binaries() -> Result<()> {
    let programs = programs()?;
    let mut sections = Vec::new();
    for (name, binary) in [
        ("duramen", &programs.duramen),
        ("duramenctl", &programs.duramenctl),
        ("duramen-restore", &programs.duramen_restore),
        ("duramen-archiver", &programs.duramen_archiver),
    ] {
        collect(binary, name, &mut sections)?;
    }
    for nested in
        ["duramen serve", "duramenctl stream list", "duramen-restore hold release", "duramen-archiver expire"]
    {
        ensure!(
            sections.iter().any(|section| section.command == nested),
            "{nested} was not found in the help"
        );
    }
    let page = render(&sections)?;
    ensure!(!page.contains(duramen::cli::VERSION), "the help depends on the build");

    let path = workspace().join(PAGE);
    if std::env::var_os("DURAMEN_REGENERATE_DOCS").is_some_and(|value| value == "1") {
        #[expect(clippy::disallowed_methods, reason = "a generated page needs no crash safety")]
        std::fs::write(&path, &page)?;
    }
    ensure!(
        std::fs::read_to_string(&path)? == page,
        "{PAGE} is out of date; run `{REGENERATE}`, and commit it"
    );
    Ok(())
}
