//! `wal/incomplete-terms.json`: for each shard, the highest term from which this WAL may have lost uncommitted entries.
//!
//! A leader acknowledges `local` appends before their commit, and later vouches that it has rescued all of them. It must not do so for
//! such a term, even after a restart.

use std::collections::BTreeMap;
use std::path::Path;

use duramen_types::{ShardId, Term};

use crate::disk::Disk;
use crate::{Error, durable};

const FILE: &str = "incomplete-terms.json";
const MAX_BYTES: u64 = 1 << 16;

#[derive(Debug, Clone, Default)]
pub(crate) struct IncompleteTerms(BTreeMap<u16, u64>);

impl IncompleteTerms {
    /// A missing or unreadable file names no term.
    pub(crate) fn load(disk: &dyn Disk, dir: &Path) -> Self {
        let bytes = durable::read_file(disk, &dir.join(FILE), MAX_BYTES).unwrap_or_default();
        Self(serde_json::from_slice(&bytes).unwrap_or_default())
    }

    pub(crate) fn covers(&self, shard: ShardId, term: Term) -> bool {
        self.0.get(&shard.get()).is_some_and(|highest| term.get() <= *highest)
    }

    /// Adds `terms`. A power cut leaves the old file or the new one.
    pub(crate) fn extend(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        terms: &[(ShardId, Term)],
    ) -> Result<(), Error> {
        let mut extended = self.0.clone();
        for (shard, term) in terms {
            let highest = extended.entry(shard.get()).or_default();
            *highest = term.get().max(*highest);
        }
        let path = dir.join(FILE);
        let bytes = serde_json::to_vec(&extended).expect("numbers are JSON");
        durable::write_file(disk, &path, &bytes).map_err(|source| Error::io("write", &path, source))?;
        self.0 = extended;
        Ok(())
    }
}
