//! Copies of data directories.

use std::path::Path;

use anyhow::{Context as _, Result};

/// Copies a directory recursively. `to` must not exist.
pub fn copy_directory(from: &Path, to: &Path) -> Result<()> {
    std::fs::create_dir(to).with_context(|| format!("making {}", to.display()))?;
    for file in std::fs::read_dir(from)? {
        let file = file?;
        let there = to.join(file.file_name());
        if file.file_type()?.is_dir() {
            copy_directory(&file.path(), &there)?;
        } else {
            std::fs::copy(file.path(), there)?;
        }
    }
    Ok(())
}
