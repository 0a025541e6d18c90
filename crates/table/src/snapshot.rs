//! Copies a table file while it is in use.

use std::fs::File;
use std::io;
use std::path::Path;

use rusqlite::types::ValueRef;

use crate::Error;
use crate::database::Database;
use crate::generation::Generation;

pub fn write(database: &Database, destination: &Path) -> Result<(), Error> {
    let destination = std::path::absolute(destination)?;
    // SQLite would apply a leftover journal of an earlier file to the copy, and corrupt it. A clean exit leaves an empty one, which is harmless.
    for suffix in ["", "-wal", "-journal"] {
        let mut name = destination.clone().into_os_string();
        name.push(suffix);
        if std::fs::metadata(&name).is_ok_and(|found| suffix.is_empty() || found.len() > 0) {
            let message = format!("{} already exists", name.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message).into());
        }
    }
    let directory = destination.parent().unwrap_or(&destination);
    let temporary = tempfile::Builder::new().prefix("snapshot-").suffix(".partial").tempfile_in(directory)?;
    let name = ValueRef::Text(temporary.path().as_os_str().as_encoded_bytes());
    database.connection().execute("VACUUM INTO ?", [name])?;
    detach(temporary.path())?;
    // After a power cut, the destination is either missing or complete.
    temporary.as_file().sync_all()?;
    temporary.persist_noclobber(&destination).map_err(io::Error::from)?;
    // Once this function has returned, a power cut can't undo the rename.
    Ok(File::open(directory)?.sync_all()?)
}

/// Removes the original's identity from a copy. The copy stays out of WAL mode, so it can be read in a read-only directory.
fn detach(path: &Path) -> Result<(), Error> {
    let copy = Database::open(path)?;
    let sql = copy.connection();
    sql.execute("UPDATE duramen_table SET id = NULL, seal = 0, last_error = NULL, last_error_at = NULL", [])?;
    sql.execute("UPDATE duramen_seal SET seal = 0", [])?;
    Generation::pending(sql)?.map_or(Ok(()), |pending| pending.delete(sql))
}
