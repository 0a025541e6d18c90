//! Identifies a survivor from its `node.json`, or from its other files if `node.json` is missing or corrupt.

use std::path::Path;

use duramen_archive::{Branch, Identity, Owner, Store};
use duramen_types::{ClusterId, HybridTime, NodeId};
use duramen_wal::Disk;
use duramen_wal::datadir::{self, MEMBER_VERSION, NodeDescription, NodeFile};
use serde::Deserialize;

use super::error::{Result, SalvageError};
use super::survivor::read_json;
use crate::Error;

/// The part of `peers.json` that a salvage uses.
#[derive(Debug, Deserialize)]
struct PeersFile {
    cluster: ClusterId,
    replica: NodeId,
    barred: Option<String>,
    peers: Vec<KnownPeer>,
}

#[derive(Debug, Deserialize)]
struct KnownPeer {
    /// One position for each shard.
    kept: Vec<u64>,
}

/// What a survivor's JSON files say about it.
#[derive(Debug)]
pub(super) struct Description {
    pub node: NodeDescription,
    /// What is wrong with `node.json`. If it is set, only the cluster and the node number in `node` are certain.
    pub damage: Option<String>,
    /// Why the node was fenced from its cluster, if it was.
    pub fenced: Option<String>,
}

impl Description {
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Self> {
        let peers = read_json(disk, &dir.join("peers.json")).ok().flatten();
        let peers = peers.and_then(|bytes| serde_json::from_slice::<PeersFile>(&bytes).ok());
        let fenced = peers.as_ref().and_then(|file| file.barred.clone());
        let path = dir.join(datadir::NODE);
        let stored = read_json(disk, &path).map_err(|source| Error::Io {
            action: "read",
            path: path.clone(),
            source,
        })?;
        let (reason, error) = match stored.map(|bytes| NodeFile::decode(&bytes, dir)) {
            Some(Ok(file)) => {
                return Ok(Self { node: file.description, damage: None, fenced });
            }
            Some(Err(error)) => match error.node_corruption() {
                Some(reason) => (reason.to_owned(), error.into()),
                None => return Err(error.into()),
            },
            None => {
                ("the file is missing".to_owned(), SalvageError::NotADataDirectory { dir: dir.to_owned() })
            }
        };
        // Only a directory that has had peers certainly belonged to a cluster member.
        let file = peers.filter(|file| !file.peers.is_empty()).ok_or(error)?;
        let positions = file.peers.iter().map(|peer| peer.kept.len()).max().unwrap_or_default();
        let node = NodeDescription {
            format_version: MEMBER_VERSION,
            node: file.replica,
            cluster: file.cluster,
            archive: None,
            branch: None,
            shards: u16::try_from(positions.saturating_sub(1)).unwrap_or_default(),
            created: HybridTime::ZERO,
            cut: None,
        };
        Ok(Self { node, damage: Some(format!("{}: {reason}", path.display())), fenced })
    }

    /// Finds the shard count, the archive and the branch of the survivor in `dir`, if no survivor has an intact `node.json`.
    pub(super) async fn complete(
        &mut self,
        disk: &dyn Disk,
        dir: &Path,
        store: Option<&Store>,
    ) -> Result<()> {
        let node = &mut self.node;
        if let Some(store) = store {
            for branch in Branch::list(store).await.map_err(Error::from)? {
                let owner = Owner::read(store, &branch).await.map_err(Error::from)?;
                if owner.is_some_and(|owner| owner.cluster == node.cluster) {
                    let Identity { archive, shards, .. } =
                        Identity::open(store).await.map_err(Error::from)?;
                    node.archive = Some(archive);
                    node.branch = Some(branch.to_string());
                    node.shards = shards;
                    return Ok(());
                }
            }
        }
        if let Some(url) = archive_url(disk, dir) {
            return Err(SalvageError::BranchNotFound { dir: dir.to_owned(), url });
        }
        let logs = duramen_wal::inspect(disk, &dir.join("wal")).map_err(Error::from)?.shards;
        node.shards = logs.keys().map(|shard| shard.get()).fold(node.shards, u16::max);
        Ok(())
    }
}

/// Where the node in `dir` last used its archive.
pub(super) fn archive_url(disk: &dyn Disk, dir: &Path) -> Option<String> {
    let url = read_json(disk, &dir.join("archive.url")).ok()??;
    Some(String::from_utf8_lossy(&url).trim().to_owned())
}

pub(super) fn malformed(dir: &Path, error: &impl ToString) -> datadir::Error {
    datadir::Error::Malformed { file: dir.join(datadir::NODE), reason: error.to_string() }
}
