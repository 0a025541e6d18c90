//! Behaviour that all four binaries share: version, help with exit codes, completions, and true exit codes with a closed pipe.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use duramen_tests::{NodeSettings, Tool, programs};

/// The binaries are built in the profile of the tests, and only the unoptimised profile has debug assertions.
const IS_UNOPTIMISED: bool = cfg!(debug_assertions);

fn all() -> Result<[(&'static str, PathBuf); 4]> {
    let programs = programs()?;
    Ok([
        ("duramen", programs.duramen.clone()),
        ("duramenctl", programs.duramenctl.clone()),
        ("duramen-restore", programs.duramen_restore.clone()),
        ("duramen-archiver", programs.duramen_archiver.clone()),
    ])
}

#[test]
fn every_binary_prints_version_commit_and_exit_codes() -> Result<()> {
    for (name, program) in all()? {
        let version = Tool::at(&program).args(["--version"]).succeed()?;
        let (shown, commit) = version.trim().split_once(" (").with_context(|| version.clone())?;
        ensure!(shown == format!("{name} {}", env!("CARGO_PKG_VERSION")), "{version}");
        let commit = commit.trim_end_matches(')');
        ensure!(commit.ends_with(", unoptimised") == IS_UNOPTIMISED, "{version}");
        let commit = commit.trim_end_matches(", unoptimised");
        let hexadecimal = commit
            .split('-')
            .next()
            .is_some_and(|hash| hash.len() >= 7 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()));
        ensure!(hexadecimal || commit.starts_with("unknown"), "{version}");
        for help in ["-h", "--help"] {
            let help = Tool::at(&program).args([help]).succeed()?;
            ensure!(help.contains("Exit codes") && help.contains("  2  "), "{name}: {help}");
        }
        Tool::at(&program).args(["--no-such-option"]).fail(2, &["--no-such-option", "--help"])?;
    }
    Ok(())
}

#[test]
fn node_reports_its_build_and_warns_once_if_unoptimised() -> Result<()> {
    let printed = Tool::node()?.line("--version").succeed()?;
    let version = printed.trim().trim_start_matches("duramen ");
    let directory = tempfile::tempdir()?;
    let mut node = NodeSettings::in_directory(directory.path()).start()?;
    ensure!(node.admin_page("/status")?["version"] == version);
    let (_, metrics) = node.admin_get("/metrics")?;
    let series = metrics.lines().find(|line| line.starts_with("duramen_build_info{")).context("no series")?;
    let commit = version.split(['(', ',', ')']).nth(1).context("no commit")?;
    ensure!(series.contains(&format!("commit=\"{commit}\"")), "{series} is not of {version}");

    node.terminate()?;
    let output = node.process().output();
    let lines = output.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    let warnings = lines.filter(|line| line["level"] == "WARN" && line["build"] == version).count();
    ensure!(warnings == usize::from(IS_UNOPTIMISED), "{warnings} warnings in:\n{output}");
    Ok(())
}

#[test]
fn option_that_does_not_apply_to_a_command_is_rejected() -> Result<()> {
    let programs = programs()?;
    for (program, line, option) in [
        (&programs.duramenctl, "read orders --admin http://127.0.0.1:1", "--admin"),
        (&programs.duramenctl, "--admin http://127.0.0.1:1 read orders", "--admin"),
        (&programs.duramenctl, "--tenant acme status", "--tenant"),
        (&programs.duramenctl, "restore-point list --tenant acme", "--tenant"),
        (&programs.duramenctl, "health --endpoint http://127.0.0.1:1", "--endpoint"),
        (&programs.duramen_restore, "list --archive memory: --parallelism 2", "--parallelism"),
        (&programs.duramen_restore, "hold list --archive memory: --branch main", "--branch"),
        (&programs.duramen_restore, "plan --latest --archive memory: --tenant acme", "--tenant"),
    ] {
        Tool::at(program).line(line).fail(2, &[option]).with_context(|| line.to_owned())?;
    }
    Ok(())
}

#[test]
fn every_binary_generates_completions_for_every_shell() -> Result<()> {
    for (name, program) in all()? {
        for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
            let script = Tool::at(&program).args(["completions", shell]).succeed()?;
            ensure!(script.contains(name) && script.contains("completions"), "{name} {shell}: {script}");
        }
        Tool::at(&program).args(["completions", "tcsh"]).fail(2, &["tcsh", "bash"])?;
    }
    Ok(())
}

/// Reads one line of a command's output and closes the pipe, as `head -1` does. Returns the exit code and standard error.
fn first_line_only(command: &mut Command) -> Result<(Option<i32>, String)> {
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut line = String::new();
    BufReader::with_capacity(16, child.stdout.take().context("it has an output")?).read_line(&mut line)?;
    let mut stderr = String::new();
    child.stderr.take().context("it has an error output")?.read_to_string(&mut stderr)?;
    Ok((child.wait()?.code(), stderr))
}

#[test]
fn closed_output_pipe_is_not_a_failure() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("archive");
    let node =
        NodeSettings::in_directory(&directory.path().join("node")).archive_in_directory(&archive).start()?;
    // Far more than a pipe holds.
    Tool::ctl(&node)?.line("append orders").input("a line of a certain length\n".repeat(20_000)).succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    let url = format!("file://{}", archive.display());
    let programs = programs()?;
    let endpoint = node.client_url();
    for (program, arguments) in [
        (&programs.duramenctl, vec!["read", "orders", "--endpoint", &endpoint]),
        (&programs.duramenctl, vec!["read", "orders", "--json", "--endpoint", &endpoint]),
        (&programs.duramen_restore, vec!["export", "orders", "--latest", "--archive", &url]),
        (&programs.duramen_restore, vec!["completions", "bash"]),
        (&programs.duramenctl, vec!["completions", "bash"]),
        (&programs.duramen, vec!["completions", "bash"]),
        (&programs.duramen, vec!["config-reference"]),
        (&programs.duramen, vec!["demo"]),
    ] {
        let (code, stderr) = first_line_only(Command::new(program).args(&arguments))?;
        ensure!(code == Some(0) && !stderr.contains("panicked"), "{arguments:?}: {code:?} {stderr}");
    }
    Ok(())
}

/// Runs a command whose two outputs are a pipe without a reader, and returns its exit code.
fn exit_code_without_reader(command: &mut Command) -> Result<Option<i32>> {
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    Ok(command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer).status()?.code())
}

#[test]
fn closed_pipe_cancels_no_change_and_hides_no_failure() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path().join("archive");
    let settings = NodeSettings::in_directory(&directory.path().join("node")).archive_in_directory(&archive);
    let node = settings.start()?;
    let programs = programs()?;
    let ctl = |line: &str| {
        let mut command = Command::new(&programs.duramenctl);
        command.env("DURAMEN_ENDPOINT", node.client_url()).env("DURAMEN_ADMIN", node.admin_url());
        exit_code_without_reader(command.args(line.split(' ')))
    };
    Tool::ctl(&node)?.line("append orders").input("good\n").succeed()?;
    ensure!(ctl("restore-point create good")? == Some(0));
    Tool::ctl(&node)?.line("append orders").input("bad\n").succeed()?;

    ensure!(ctl("stream restore orders --restore-point good --revert --yes")? == Some(0));
    ensure!(Tool::ctl(&node)?.line("read orders --format value").succeed()? == "good\n");
    ensure!(ctl("cluster erasure --before now")? == Some(1));
    ensure!(ctl("token create lost --allow read")? == Some(1), "nobody has received the secret");
    Ok(())
}

#[test]
fn closed_standard_error_leaves_the_exit_code_unchanged() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let programs = programs()?;
    for (program, line) in [
        (&programs.duramen, "serve --config missing.toml"),
        (&programs.duramenctl, "read orders --from nowhere"),
        (&programs.duramen_restore, "list --archive ./missing"),
        (&programs.duramen_archiver, "key list"),
    ] {
        let mut command = Command::new(program);
        command.args(line.split(' ')).current_dir(&directory).env_clear();
        let expected = command.output()?.status.code();
        let code = exit_code_without_reader(&mut command)?;
        ensure!(code == expected && code != Some(0), "{line}: {code:?} instead of {expected:?}");
    }
    Ok(())
}
