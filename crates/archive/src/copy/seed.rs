//! The initial transfer of a second archive. Only this step copies manifests and horizons, and so trusts the source.

use duramen_types::BranchName;

use super::fence::Fence;
use super::transfer::{Selection, Transfer};
use super::{CopyError, CopyReport, Progress, Result, destination, open_source};
use crate::cluster_restore::{Founding, is_restore_name};
use crate::descriptor::{Descriptor, Purpose};
use crate::relocation::Relocation;
use crate::second_archive::StateLog;
use crate::{Branch, Error, Floor, ObjectKey, Store, check_not_moved};

pub struct Seed<'a> {
    fence: Fence<'a>,
    transfer: Transfer<'a>,
}

/// A consistent history in the destination, without closed timestamps. Nothing in it has been verified.
#[derive(Debug)]
pub struct Transferred {
    /// The destination, as an archive that can be opened.
    pub copy: Store,
    /// Appending a state finishes the seed. That fails if another service has begun a later attempt.
    pub log: StateLog,
    pub horizon: Option<Floor>,
    pub branches: Vec<BranchName>,
}

impl<'a> Seed<'a> {
    /// Checks both locations, and writes nothing.
    pub async fn open(
        source: &'a Store,
        destination: &'a Store,
        observer: &'a (dyn Fn(Progress) + Sync),
    ) -> Result<Self> {
        let identity = open_source(source, destination).await?;
        check_not_moved(source).await?;
        if Descriptor::read(destination).await?.is_some() {
            return Err(CopyError::Occupied { found: ObjectKey::Archive.to_string() });
        }
        let fence = Fence { source, identity, relocation: Relocation::to(destination) };
        Ok(Self { fence, transfer: Transfer { source, destination, observer } })
    }

    /// Copies what the destination lacks, and repeats that until the source's horizon stays the same for a whole pass. Returns `None` if
    /// another service is ahead.
    pub async fn transfer(&self) -> Result<Option<Transferred>> {
        let Transfer { source, destination, .. } = self.transfer;
        destination::prepare(destination, self.fence.identity, Purpose::Follow, &self.fence.ends().await?)
            .await?;
        loop {
            // Read before the ends, so that these include the ends of every earlier attempt.
            let mut log = StateLog::read(destination).await?;
            if log.state.is_some() {
                return Ok(None);
            }
            // Both refer only to entries that were archived before them.
            let horizon = Floor::newest(source).await?;
            let foundings = foundings(source).await?;
            let ends = self.fence.ends().await?;
            match log.begin_seeding(destination).await {
                Err(Error::Exists(_)) => return Ok(None),
                begun => begun?,
            }
            let selection = Selection::seed(self.fence.identity.archive, &ends, horizon.as_ref());
            self.transfer.run(&selection, &mut CopyReport::default()).await?;
            if Floor::newest(source).await? != horizon {
                continue;
            }
            for (branch, founding) in foundings {
                founding.write(destination, &branch).await?;
            }
            let branches = ends.into_iter().filter(|end| end.is_first_of_branch()).map(|end| end.branch);
            let copy = destination.opening_seed();
            return Ok(Some(Transferred { copy, log, horizon, branches: branches.collect() }));
        }
    }
}

async fn foundings(source: &Store) -> Result<Vec<(BranchName, Founding)>> {
    let mut foundings = Vec::new();
    for branch in Branch::list(source).await?.into_iter().filter(is_restore_name) {
        if let Some(founding) = Founding::read(source, &branch).await? {
            foundings.push((branch, founding));
        }
    }
    Ok(foundings)
}

impl std::fmt::Debug for Seed<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Seed").field(self.transfer.source).field(self.transfer.destination).finish()
    }
}
