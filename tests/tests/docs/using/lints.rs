//! Runs each language's usual linter and type checker on examples/. Clippy covers the Rust examples, which are targets of `duramen-client`.

use std::process::Command;

use anyhow::{Result, ensure};
use duramen_tests::{python, run, tool};

use super::example_path;

#[test]
fn python_examples_pass_ruff_and_mypy() -> Result<()> {
    let (Some(python), Some(_), Some(_)) = (python()?, tool("ruff")?, tool("mypy")?) else { return Ok(()) };
    // The virtual environment has the pinned versions, which may differ from those on `PATH`.
    for arguments in [
        &["ruff", "check", "--no-cache"][..],
        &["ruff", "format", "--no-cache", "--diff"],
        &["mypy", "--cache-dir=/dev/null"],
    ] {
        run(Command::new(&python).current_dir(example_path("python")).arg("-m").args(arguments).arg("."))?;
    }
    Ok(())
}

#[test]
fn python_scripts_pass_ruff_and_mypy() -> Result<()> {
    let (Some(python), Some(_), Some(_)) = (python()?, tool("ruff")?, tool("mypy")?) else { return Ok(()) };
    for arguments in [
        "ruff check --no-cache --config tests/pyproject.toml",
        "ruff format --no-cache --diff --config tests/pyproject.toml",
        "mypy --strict --cache-dir=/dev/null",
    ] {
        run(Command::new(&python)
            .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
            .arg("-m")
            .args(arguments.split(' '))
            .args([
                "bench/beside/kafka_protocol.py",
                "bench/beside/kafka_scale.py",
                "bench/encryption.py",
                "specs/dormancy.py",
                "specs/raft.py",
                "specs/recover.py",
                "tests/format/decrypt.py",
                "tests/format/read_archive.py",
            ]))?;
    }
    Ok(())
}

#[test]
fn go_examples_pass_gofmt_and_go_vet() -> Result<()> {
    let (Some(go), Some(gofmt)) = (tool("go")?, tool("gofmt")?) else { return Ok(()) };
    let directory = example_path("go");
    let changes = run(Command::new(gofmt).arg("-d").arg(&directory))?;
    ensure!(changes.is_empty(), "{changes}");
    // The gRPC example is a separate module, which its own test vets.
    run(Command::new(go).current_dir(&directory).args(["vet", "./..."])).map(drop)
}

#[test]
fn java_examples_compile_without_warnings() -> Result<()> {
    let Some(javac) = tool("javac")? else { return Ok(()) };
    let classes = tempfile::tempdir()?;
    let mut command = Command::new(javac);
    command.args(["-Xlint:all", "-Werror", "-d"]).arg(classes.path());
    for entry in std::fs::read_dir(example_path("java"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "java") {
            command.arg(path);
        }
    }
    run(&mut command).map(drop)
}
