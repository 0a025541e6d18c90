//! Command-line conventions of `duramen`, `duramen-restore` and `duramen-archiver`: aliases, `version`, `branch list`, pointers to the
//! right binary, and directory paths as archives.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use duramen_tests::{NodeSettings, Tool, programs};
use serde_json::Value;

/// Fills an archive in `directory` with one record of the stream `orders`, and stops its node. The node gets the archive as a plain path,
/// which is returned.
fn archive_with_one_record(directory: &Path) -> Result<String> {
    let archive = directory.canonicalize()?.join("archive").display().to_string();
    let mut node =
        NodeSettings::in_directory(&directory.join("node")).set("archive.url", &archive).start()?;
    Tool::ctl(&node)?.line("append orders").input("first\n").succeed()?;
    Tool::ctl(&node)?.line("archive flush").succeed()?;
    ensure!(node.terminate()?.success());
    Ok(archive)
}

fn json(tool: &Tool) -> Result<Value> {
    Ok(serde_json::from_str(&tool.succeed()?)?)
}

fn branch_names(archive: &str) -> Result<Vec<String>> {
    let listing = json(&Tool::restore(archive)?.line("list --json"))?;
    let branches = listing["branches"].as_array().context("the listing has no branches")?;
    Ok(branches.iter().filter_map(|branch| branch["name"].as_str()).map(str::to_owned).collect())
}

/// Runs `binary` with `directory` as its working directory.
fn run_in(directory: &Path, binary: &Path) -> Tool {
    Tool::at(Path::new("/usr/bin/env")).args([Path::new("--chdir"), directory, binary])
}

#[test]
fn branch_list_without_a_target_lists_the_branches() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = archive_with_one_record(directory.path())?;
    let restore = Tool::restore(&archive)?;
    for format in ["", "--json", "--verbose"] {
        let expected = restore.clone().line("list").line(format).succeed()?;
        for command in ["ls", "branch list", "branch ls"] {
            let printed = restore.clone().line(command).line(format).succeed()?;
            ensure!(printed == expected, "{command} {format}: {printed}");
        }
    }
    ensure!(
        json(&restore.clone().line("hold ls --json"))? == json(&restore.clone().line("hold list --json"))?
    );
    // Any other name still needs a target, and the error says how to list.
    restore.clone().line("branch other").fail(2, &["`other`", "--latest", "duramen-restore list"])?;
    for verb in ["show", "remove", "add"] {
        let stderr = restore.clone().args(["branch", verb]).fail(2, &["no subcommand", verb])?;
        ensure!(!stderr.contains("--latest"), "{stderr}");
    }
    restore.line("plan --timestamp -1000d").fail(4, &[])?;
    ensure!(branch_names(&archive)? == ["main"]);
    Ok(())
}

#[test]
fn branch_list_with_a_target_creates_a_branch_and_warns() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = archive_with_one_record(directory.path())?;
    for (name, warns) in [("list", true), ("ls", true), ("other", false)] {
        let ran =
            Tool::restore(&archive)?.args(["branch", name]).line("--branch main --latest --json").run()?;
        ensure!(ran.code == 0 && ran.stderr.contains("warning:") == warns, "{ran:?}");
        let report: Value = serde_json::from_str(&ran.stdout)?;
        ensure!(report["branch"] == name && report["created"] == true, "{report}");
    }
    ensure!(branch_names(&archive)? == ["list", "ls", "main", "other"]);
    Ok(())
}

#[test]
fn version_command_needs_no_archive_and_matches_the_flag() -> Result<()> {
    let programs = programs()?;
    for binary in [&programs.duramen, &programs.duramen_restore, &programs.duramen_archiver] {
        let flag = Tool::at(binary).line("--version").succeed()?;
        ensure!(Tool::at(binary).line("version").succeed()? == flag, "{flag}");
        if *binary != programs.duramen {
            let printed = json(&Tool::at(binary).line("version --json"))?;
            ensure!(printed["version"] == flag.trim().split_once(' ').context("no version")?.1, "{printed}");
        }
    }
    Ok(())
}

#[test]
fn duramen_points_to_the_binary_that_has_the_command() -> Result<()> {
    let programs = programs()?;
    for (line, binary, help) in [
        ("restore", &programs.duramen_restore, "--help"),
        ("restore --latest --help", &programs.duramen_restore, "--help"),
        ("hydrate --latest", &programs.duramen_restore, "hydrate --help"),
        ("append orders", &programs.duramenctl, "append --help"),
        ("consume orders", &programs.duramenctl, "read --help"),
        ("backup", &programs.duramenctl, "archive --help"),
        ("expire", &programs.duramen_archiver, "expire --help"),
    ] {
        let name = binary.file_name().context("the binary has no name")?.to_string_lossy();
        Tool::node()?.line(line).fail(2, &[&format!("`{name} {help}`")])?;
        Tool::at(binary).line(help).succeed()?;
    }
    // A typo still gets the parser's suggestion.
    Tool::node()?.line("srve").fail(2, &["serve"])?;
    Ok(())
}

#[test]
fn relative_archive_path_resolves_against_the_working_directory() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let url = format!("file://{}", archive_with_one_record(directory.path())?);
    let programs = programs()?;
    let parent = directory.path().to_owned();
    let sibling = directory.path().join("node");
    for (working, path) in [(&parent, "./archive"), (&sibling, "../archive")] {
        let restore = run_in(working, &programs.duramen_restore);
        let listing = json(&restore.clone().line("list --json --archive").args([path]))?;
        ensure!(listing["url"] == url, "{listing}");
        let record = json(&restore.variable("DURAMEN_ARCHIVE", path).line("export orders"))?;
        ensure!(record["value"] == "first", "{record}");
        run_in(working, &programs.duramen_archiver).line("orphans --archive").args([path]).succeed()?;
    }
    Ok(())
}

#[test]
fn node_stores_the_absolute_url_of_a_relative_archive_path() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let root = directory.path().canonicalize()?;
    // The node inherits this process's working directory.
    let to_root: PathBuf = std::env::current_dir()?.components().skip(1).map(|_| "..").collect();
    let relative = to_root.join(root.strip_prefix("/")?).join("archive").display().to_string();
    let settings = NodeSettings::in_directory(&root.join("node"));
    ensure!(settings.clone().argument("--archive").argument(&relative).start()?.terminate()?.success());
    ensure!(root.join("archive/archive.json").is_file());

    // A start without the archive names it in a form that works from any directory.
    let (_, output) = settings.start_expecting_failure()?;
    ensure!(output.contains(&format!("file://{}/archive", root.display())), "{output}");
    Ok(())
}

#[test]
fn archive_path_is_accepted_as_flag_variable_and_setting() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("node.toml");
    #[expect(clippy::disallowed_methods, reason = "a test's own file")]
    std::fs::write(&file, "[archive]\nurl = \"./my-archive\"\n")?;
    let validate = run_in(directory.path(), &programs()?.duramen).line("serve --validate");
    for tool in [
        validate.clone().line("--archive ./my-archive"),
        validate.clone().variable("DURAMEN_ARCHIVE", "./my-archive"),
        validate.clone().line("--config node.toml"),
    ] {
        ensure!(tool.succeed()?.contains("my-archive"), "{tool:?}");
    }
    validate.line("--archive /").fail(2, &["archive.url", "root"])?;
    Ok(())
}

#[test]
fn mistyped_url_never_becomes_a_local_directory() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let programs = programs()?;
    for archive in ["s3:/bucket", "s3//bucket", "my-bucket", "bucket/prefix", "//bucket"] {
        for (binary, command) in [
            (&programs.duramen, "serve --validate"),
            (&programs.duramen_restore, "check"),
            (&programs.duramen_archiver, "orphans"),
        ] {
            let tool = run_in(directory.path(), binary).line(command).args(["--archive", archive]);
            tool.fail(2, &["s3://bucket/prefix", "/, ./ or ../"])?;
        }
    }
    ensure!(directory.path().read_dir()?.next().is_none(), "a directory was created");
    Ok(())
}
