//! A small file system for disk-full tests.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::{run, skip};

/// A small tmpfs, unmounted when dropped.
#[derive(Debug)]
pub struct SmallDisk {
    directory: tempfile::TempDir,
}

impl SmallDisk {
    /// Mounts a file system of `bytes` bytes. Returns `None` if this machine doesn't permit it (see [`skip`]).
    pub fn mount(bytes: u64) -> Result<Option<Self>> {
        let directory = tempfile::tempdir()?;
        let mounted = run(Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "duramen-test"])
            .arg(directory.path()));
        if let Err(error) = mounted {
            skip(format_args!("no small disk can be mounted: {error:#}"));
            return Ok(None);
        }
        Ok(Some(Self { directory }))
    }

    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A node that was just killed may still have files open. A lazy unmount completes when the last file is closed.
        let unmounted = Command::new("umount").arg("-l").arg(self.path()).status();
        if !unmounted.is_ok_and(|status| status.success()) {
            eprintln!("{} could not be unmounted", self.path().display());
        }
    }
}
