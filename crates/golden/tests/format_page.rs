//! Checks the pages in `docs/internals/format`: their worked examples match the golden files, and an independent Python reader, written
//! from those pages alone, reads all of the files.

#![expect(clippy::unwrap_used, reason = "a panic here fails the test")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns each worked example as the path of its golden file and its lines.
fn examples() -> Vec<(String, Vec<String>)> {
    let pages: Vec<String> = std::fs::read_dir(root().join("docs/internals/format"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .map(|path| std::fs::read_to_string(path).unwrap())
        .collect();
    let mut examples: Vec<(String, Vec<String>)> = Vec::new();
    let mut inside = false;
    for line in pages.iter().flat_map(|page| page.lines()) {
        if let Some(file) = line.strip_prefix("```hex ") {
            examples.push((file.to_owned(), Vec::new()));
            inside = true;
        } else if line == "```" {
            inside = false;
        } else if inside && let Some((_, lines)) = examples.last_mut() {
            lines.push(line.to_owned());
        }
    }
    examples
}

/// Parses a line such as `000010  64 65 66  description` into its offset and bytes.
fn parse(line: &str) -> (usize, Vec<u8>) {
    let (at, rest) = line.split_once("  ").unwrap();
    let bytes = rest.split("  ").next().unwrap_or_default().split(' ');
    let bytes = bytes.map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect();
    (usize::from_str_radix(at, 16).unwrap(), bytes)
}

#[test]
fn worked_examples_match_golden_files() {
    let mut found = BTreeSet::new();
    for (file, lines) in examples() {
        let golden = std::fs::read(root().join(&file)).unwrap_or_else(|error| panic!("{file}: {error}"));
        let mut end = None;
        for line in &lines {
            // An ellipsis marks omitted bytes. The next line states its own offset.
            if line == "…" {
                end = None;
                continue;
            }
            let (at, bytes) = parse(line);
            assert!(end.is_none_or(|end| end == at), "{file}: {line:?} does not follow the line before");
            assert_eq!(golden.get(at..at + bytes.len()), Some(&bytes[..]), "{file}: {line:?}");
            end = Some(at + bytes.len());
        }
        let ends_there = end.is_none_or(|end| end == golden.len());
        assert!(
            ends_there && lines.len() > 1,
            "{file}: the example must end with `…` or at the end of the file"
        );
        found.insert(file.rsplit('/').next().unwrap_or_default().to_owned());
    }
    let wanted = [
        "batch-none.bin",
        "closed.bin",
        "entry-02-create_stream.bin",
        "entry-03-append.bin",
        "segment-open.wal",
        "segment-stored.bin",
        "snapshot-stored.bin",
        "state-meta.bin",
    ];
    for file in wanted {
        assert!(found.contains(file), "docs/internals/format has no example of {file}");
    }
}

#[test]
fn python_reader_reads_every_golden_file() {
    let script = root().join("tests/format/reader.py");
    let python = Command::new("python3").arg(&script).arg(root()).output();
    let output = match python {
        Ok(output) => output,
        Err(_) => return duramen_testing::skip("there is no python3"),
    };
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{out}{err}");
    assert!(out.contains("every other golden file"), "{out}{err}");
}

/// The Python reader must detect corruption; otherwise its success on the golden files would show nothing.
#[test]
fn python_reader_rejects_altered_files() {
    if Command::new("python3").arg("--version").output().is_err() {
        duramen_testing::skip("there is no python3");
        return;
    }
    let copy = std::env::temp_dir().join(format!("duramen-golden-{}", std::process::id()));
    let crates = ["crates/types", "crates/state", "crates/wal", "crates/archive", "crates/replication"];
    for folder in crates {
        let from = root().join(folder).join("tests/golden");
        let to = copy.join(folder).join("tests/golden");
        std::fs::create_dir_all(&to).unwrap();
        for file in std::fs::read_dir(from).unwrap() {
            let file = file.unwrap();
            std::fs::copy(file.path(), to.join(file.file_name())).unwrap();
        }
    }
    let altered = [
        ("crates/types/tests/golden/batch-none.bin", 70),
        ("crates/types/tests/golden/entry-04-configure_stream.bin", 30),
        ("crates/state/tests/golden/state-data.bin", 99),
        ("crates/wal/tests/golden/segment-sealed.wal", 4200),
        ("crates/archive/tests/golden/segment-stored.bin", 400),
        ("crates/archive/tests/golden/snapshot-stored.bin", 200),
        ("crates/archive/tests/golden/page.bin", 50),
        ("crates/replication/tests/golden/0003.index", 500),
    ];
    let reads = || {
        let script = root().join("tests/format/reader.py");
        Command::new("python3").arg(script).arg(&copy).output().unwrap().status.success()
    };
    let sound = reads();
    let noticed: Vec<_> = altered
        .into_iter()
        .filter(|(file, at)| {
            let path = copy.join(file);
            let bytes = std::fs::read(&path).unwrap();
            let mut other = bytes.clone();
            if let Some(byte) = other.get_mut(*at) {
                *byte ^= 1;
            }
            replace(&path, &other);
            let noticed = !reads();
            replace(&path, &bytes);
            noticed
        })
        .collect();
    std::fs::remove_dir_all(&copy).unwrap();
    assert!(sound, "the reader must accept the unaltered copy");
    assert_eq!(noticed, altered, "the reader must reject every altered file");
}

fn replace(path: &Path, bytes: &[u8]) {
    use std::io::Write;
    std::fs::File::create(path).unwrap().write_all(bytes).unwrap();
}
