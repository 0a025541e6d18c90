//! The five-minute tour of docs/TOUR.md, command by command, against the real MinIO.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use duramen_tests::{Deadline, Shell, minio_program, programs, shell_blocks, workspace};

/// Adapts the page's commands to the test: temporary paths, free ports and the binaries of this build. Fails if a substituted text is
/// missing, because the page has then changed without this test.
fn localize(commands: &str, files: &Path, ports: &Ports) -> Result<String> {
    let built = programs()?.duramen.parent().context("a program is in a directory")?;
    let substitutions = [
        ("cargo build --workspace", ":".to_owned()),
        ("$PWD/target/debug", built.display().to_string()),
        ("/tmp/duramen-tour", files.display().to_string()),
        ("127.0.0.1:9000", format!("127.0.0.1:{}", ports.minio)),
        ("127.0.0.1:7702", format!("127.0.0.1:{}", ports.admin)),
        ("127.0.0.1:7800", format!("127.0.0.1:{}", ports.branch_clients)),
        ("127.0.0.1:7802", format!("127.0.0.1:{}", ports.branch_admin)),
    ];
    let mut commands = commands.to_owned();
    for (page, here) in substitutions {
        ensure!(commands.contains(page), "the tour does not have {page:?} any more");
        commands = commands.replace(page, &here);
    }
    Ok(commands)
}

struct Ports {
    minio: u16,
    clients: u16,
    admin: u16,
    branch_clients: u16,
    branch_admin: u16,
}

impl Ports {
    /// Returns distinct ports that were free a moment ago.
    fn free() -> Result<Self> {
        let [minio, clients, admin, branch_clients, branch_admin] =
            duramen_tests::free_addresses()?.map(|address| address.port());
        Ok(Self { minio, clients, admin, branch_clients, branch_admin })
    }
}

#[test]
fn tour_commands_succeed() -> Result<()> {
    let Some(minio) = minio_program()? else { return Ok(()) };
    let root = workspace();
    let page = std::fs::read_to_string(root.join("docs/TOUR.md"))?;
    let sections = page.lines().filter_map(|line| line.strip_prefix("## "));
    let mut blocks: Vec<_> = sections.flat_map(|section| shell_blocks(&page, section)).collect();
    ensure!(blocks.len() >= 10, "the tour has {} blocks of commands", blocks.len());

    let files = tempfile::tempdir()?;
    let ports = Ports::free()?;
    let separator = "\u{1}";
    let all = blocks.iter().map(|block| block.commands.as_str()).collect::<Vec<_>>().join(separator);
    let all = localize(&all, &files.path().join("tour"), &ports)?;
    for (block, commands) in blocks.iter_mut().zip(all.split(separator)) {
        commands.clone_into(&mut block.commands);
    }

    let mut shell = Shell::new(root)?;
    shell.program(&minio)?;
    // Override the default ports, which the first node's commands don't specify.
    for (name, port) in [("DURAMEN_LISTEN__CLIENTS", ports.clients), ("DURAMEN_LISTEN__ADMIN", ports.admin)] {
        shell.variable(name, format!("127.0.0.1:{port}"));
    }
    for (name, port) in [("DURAMEN_ENDPOINT", ports.clients), ("DURAMEN_ADMIN", ports.admin)] {
        shell.variable(name, format!("http://127.0.0.1:{port}"));
    }
    for block in &blocks {
        shell.block(block);
    }
    let output = shell.run(Deadline::after_secs(600))?;
    for expected in ["1707 records", "--branch before-", "verdicts/"] {
        ensure!(output.contains(expected), "the tour does not say {expected:?}:\n{output}");
    }
    ensure!(!files.path().join("tour").exists(), "the tour cleans up");
    Ok(())
}
