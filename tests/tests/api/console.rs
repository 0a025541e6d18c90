//! The web console without a browser. `tests/console` has the tests with one.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use duramen_tests::NodeSettings;

#[test]
fn every_module_that_the_page_imports_is_served() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let node = NodeSettings::in_directory(scratch.path()).start()?;
    let mut seen = BTreeSet::from([String::new()]);
    let mut pending = vec![String::new()];
    while let Some(path) = pending.pop() {
        let (status, text) = node.admin_get(&format!("/ui/{path}"))?;
        ensure!(status == 200, "/ui/{path} has status {status}");
        let directory = &path[..path.rfind('/').map_or(0, |slash| slash + 1)];
        // Comments import types from a file that is not served.
        let code = text.lines().filter(|line| !line.trim_start().starts_with(['/', '*']));
        let modules = code
            .flat_map(|line| line.split('"'))
            .filter(|quoted| quoted.ends_with(".js") && !quoted.contains(' '));
        for module in modules.map(|module| resolve(&format!("{directory}{module}"))) {
            if seen.insert(module.clone()) {
                pending.push(module);
            }
        }
    }
    ensure!(seen.iter().any(|path| path.ends_with("timeline.js")), "{seen:?}");
    Ok(())
}

/// Removes the `.` and `..` of a path.
fn resolve(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            name => parts.push(name),
        }
    }
    parts.join("/")
}
