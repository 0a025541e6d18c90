//! Runs the examples that use generated gRPC clients.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{NodeSettings, python, run, tool, workspace};

use super::example_source;

/// Generates a client into `directory`.
fn generate(python: &Path, directory: &Path, options: &[String]) -> Result<()> {
    let proto = workspace().join("crates/proto/proto");
    let mut protoc = Command::new(python);
    protoc.current_dir(directory).args(["-m", "grpc_tools.protoc", "-I"]).arg(&proto).args(options);
    for file in std::fs::read_dir(proto.join("duramen/v1"))? {
        protoc.arg(file?.path());
    }
    run(&mut protoc).map(drop)
}

/// Copies the example `file` next to the generated client in `directory`, runs it twice, and checks that the second append is rejected.
fn check_conditional_append(directory: &Path, file: &str, command: &mut Command) -> Result<()> {
    let node = NodeSettings::in_directory(&directory.join(".node")).start()?;
    let source = example_source(file)?;
    let name = source.file_name().context("an example has a file name")?;
    std::fs::copy(&source, directory.join(name))?;
    command.current_dir(directory).env("DURAMEN_ENDPOINT", node.client_url()).arg(name);
    for expected in ["0 2 books\n", "offset_mismatch 1\n0 2 books\n"] {
        let output = run(command)?;
        ensure!(output.starts_with(expected), "{file} printed {output:?} instead of {expected:?}");
    }
    Ok(())
}

#[test]
fn python_example_behaves_as_documented() -> Result<()> {
    let Some(python) = python()? else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    generate(&python, directory.path(), &["--python_out=.", "--grpc_python_out=."].map(str::to_owned))?;
    check_conditional_append(directory.path(), "python/grpc_client.py", &mut Command::new(python))
}

#[test]
fn go_example_behaves_as_documented() -> Result<()> {
    let (Some(python), Some(go)) = (python()?, tool("go")?) else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    for name in ["go", "go-grpc"] {
        let Some(plugin) = tool(&format!("protoc-gen-{name}"))? else { return Ok(()) };
        generate(
            &python,
            directory.path(),
            &[format!("--plugin={}", plugin.display()), format!("--{name}_out=.")],
        )?;
    }
    // These files pin the versions of the example's libraries.
    let pins = workspace().join("tests/tests/docs/using/grpc");
    for file in ["go.mod", "go.sum"] {
        std::fs::copy(pins.join(file), directory.path().join(file))?;
    }
    check_conditional_append(
        directory.path(),
        "go/grpc/main.go",
        Command::new(&go).env("CGO_ENABLED", "0").args(["run", "-trimpath"]),
    )?;
    // This example compiles only with the generated client, so it is vetted here and not with the others.
    run(Command::new(go).current_dir(directory.path()).env("CGO_ENABLED", "0").args([
        "vet",
        "-trimpath",
        "main.go",
    ]))
    .map(drop)
}
