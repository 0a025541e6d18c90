//! Checks the order of the modules in the node's crates, which the table in each `lib.rs` states. The compiler orders the crates.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use duramen_tests::workspace;

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|character: char| !character.is_alphanumeric() && character != '_')
        .filter(|word| !word.is_empty())
}

/// The table's row for each module, and for each item that the crate re-exports from one.
fn rows(lib: &str) -> BTreeMap<&str, usize> {
    let mut rows = BTreeMap::new();
    for (row, line) in lib.lines().filter(|line| line.starts_with("//! | `")).enumerate() {
        let modules = line.split('|').nth(1).unwrap_or_default();
        rows.extend(words(modules).map(|module| (module, row)));
    }
    for export in lib.lines().filter_map(|line| line.strip_prefix("pub use self::")) {
        if let Some((module, items)) = export.split_once("::")
            && let Some(row) = rows.get(module).copied()
        {
            rows.extend(words(items).map(|item| (item, row)));
        }
    }
    rows
}

/// The first names of the paths that start with `crate::`, outside comments, tests and the re-exports of released paths.
fn imports(source: &str) -> Vec<&str> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code = product
        .lines()
        .map(str::trim)
        .filter(|line| !line.starts_with("//") && !line.starts_with("pub use "));
    let mut names = Vec::new();
    for path in code.flat_map(|line| line.split("crate::").skip(1)) {
        match path.strip_prefix('{') {
            Some(list) => names.extend(list.split(',').filter_map(|item| words(item).next())),
            None => names.extend(words(path).next()),
        }
    }
    names
}

fn source_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(source_files(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    Ok(files)
}

#[test]
fn node_modules_import_only_lower_layers() -> Result<()> {
    ["node", "streams", "shards"].into_iter().try_for_each(check_order)
}

fn check_order(name: &str) -> Result<()> {
    let root = workspace().join(format!("crates/{name}/src"));
    let lib = fs::read_to_string(root.join("lib.rs"))?;
    let rows = rows(&lib);
    let mut upward = Vec::new();
    for path in source_files(&root)? {
        let file = path.strip_prefix(&root)?.to_string_lossy().into_owned();
        let module = words(&file).next().unwrap_or_default();
        if module == "lib" || words(&file).any(|word| word == "tests") {
            continue;
        }
        let own = rows
            .get(module)
            .with_context(|| format!("add the module {module} to the table in the lib.rs of {name}"))?;
        let source = fs::read_to_string(&path)?;
        let higher = imports(&source).into_iter().filter(|name| rows.get(name).is_some_and(|row| row < own));
        upward.extend(higher.map(|name| format!("{file} imports {name}")));
    }
    assert_eq!(upward, Vec::<String>::new());
    Ok(())
}
