//! Keeps the patches in `tests/planted-bugs` up to date. `just planted-bugs` builds and tests them.

use anyhow::{Context as _, Result, ensure};
use duramen_tests::{Tool, common_tool, workspace};

#[test]
fn every_planted_bug_applies_and_names_a_test() -> Result<()> {
    let Some(git) = common_tool("git") else { return Ok(()) };
    // Git would ignore the patches' paths if the workspace were only a part of a repository.
    let ceiling = workspace().parent().unwrap_or(workspace()).to_string_lossy();
    let git = Tool::at(&git).variable("GIT_CEILING_DIRECTORIES", &ceiling).line("-C").args([workspace()]);
    let mut patches = 0;
    for entry in std::fs::read_dir(workspace().join("tests/planted-bugs"))? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "patch") {
            continue;
        }
        let check = git.clone().line("apply --check").args([&path]);
        check.succeed().with_context(|| format!("update {} to match the code", path.display()))?;
        let tests = std::fs::read_to_string(&path)?.lines().filter(|line| line.starts_with("Test: ")).count();
        ensure!(tests == 1, "{} must have one `Test:` line", path.display());
        patches += 1;
    }
    ensure!(patches > 0, "there are no patches");
    Ok(())
}
