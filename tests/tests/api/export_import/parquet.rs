//! DuckDB and pyarrow read the same rows from a Parquet export as a JSON lines export contains.

use std::process::Command;

use anyhow::{Result, ensure};
use duramen_tests::{Tool, python, run, workspace};

use super::{RECORDS, fill, start};

#[test]
fn duckdb_and_pyarrow_read_the_rows_of_the_json_export() -> Result<()> {
    let Some(python) = python()? else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    let mut node = start(directory.path(), "old")?;
    // Enough rows for several pages in each column.
    let text = [0, 1, 2, 4, 5].map(|at| RECORDS[at]).repeat(4_200).join("\n");
    Tool::ctl(&node)?.line("append text --import").input(text).succeed()?;
    let timestamps = [
        1_730_176_462_000_000_000_i64,
        9_200_000_000_000_000,
        -9_200_000_000_000_000,
        -9_300_000_000_000_000,
    ];
    let extreme = timestamps.map(|time| format!(r#"{{"timestamp":{time},"value":"x"}}"#)).join("\n");
    Tool::ctl(&node)?.line("append extreme --import").input(extreme).succeed()?;
    Tool::ctl(&node)?.line("topic create wide --partitions 3").succeed()?;
    Tool::ctl(&node)?.line("append wide~2").input("x").succeed()?;
    fill(&node)?;
    node.terminate()?;
    let archive = directory.path().join("old-archive");
    let export = Tool::restore(&format!("file://{}", archive.display()))?.line("export --json");
    let warned =
        export.clone().line("extreme --output").args([directory.path().join("extreme.parquet")]).run()?;
    ensure!(warned.code == 0 && warned.stderr.contains("default/extreme"), "{warned:?}");
    let mut cases = Vec::new();
    for (name, selection, options, records) in [
        ("all.parquet", "--all", "", 21_136),
        ("text.parquet", "text --limit 7", "--text", 7),
        ("empty", "nothing", "--format parquet", 0),
    ] {
        let export = export.clone().line(selection);
        let file = directory.path().join(name);
        let lines = directory.path().join(format!("{name}.jsonl"));
        let expected = export.clone().line("--output").args([&lines]).succeed()?;
        let report = export.args(options.split_whitespace()).line("--output").args([&file]).succeed()?;
        ensure!(report == expected, "{report} instead of {expected}");
        let report: serde_json::Value = serde_json::from_str(&report)?;
        ensure!(report["records"] == records, "{report}");
        let stream = selection.split(' ').next();
        let text = options == "--text";
        cases.push(serde_json::json!({ "file": file, "lines": lines, "stream": stream, "text": text, "report": report }));
    }
    let script = workspace().join("tests/format/parquet_export.py");
    run(Command::new(python).arg(script).arg(archive).arg(serde_json::to_string(&cases)?))?;
    Ok(())
}

#[test]
fn rejected_parquet_export_leaves_the_directory_unchanged() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let output = tempfile::tempdir()?;
    let node = start(directory.path(), "old")?;
    fill(&node)?;
    let url = format!("file://{}", directory.path().join("old-archive").display());
    let file = output.path().join("orders.parquet");
    let export = Tool::restore(&url)?.line("export orders --output").args([&file]);
    export.clone().line("--text").fail(1, &["offset 3", "default/orders", "--text"])?;
    export.clone().line("--text --format jsonl").fail(2, &["--text"])?;
    ensure!(output.path().read_dir()?.count() == 0, "a partial file remains");

    export.succeed()?;
    let written = std::fs::read(&file)?;
    export.line("--limit 1").fail(1, &["orders.parquet"])?;
    ensure!(std::fs::read(&file)? == written && output.path().read_dir()?.count() == 1);
    Ok(())
}
