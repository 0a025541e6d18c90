//! The places where a key file or a recovery file must not be stored.

use std::path::{Path, PathBuf};

/// A file and a folder that together identify an archive or a data directory. A file name alone could be a coincidence.
const SIGNS: [(&str, &str); 3] =
    [("archive.json", "branches"), ("pending.json", "_keys"), ("node.json", "wal")];

/// Returns the archive or data directory that contains `file`, which doesn't have to exist.
///
/// A key protects nothing in an archive, and is lost together with a data directory.
pub fn enclosing_storage(file: &Path) -> Option<PathBuf> {
    let absolute = std::path::absolute(file).ok()?;
    let resolved = absolute.ancestors().find_map(|existing| existing.canonicalize().ok())?;
    let is_storage = |directory: &&Path| {
        SIGNS.iter().any(|(file, folder)| directory.join(file).is_file() && directory.join(folder).is_dir())
    };
    resolved.ancestors().find(is_storage).map(Path::to_owned)
}
