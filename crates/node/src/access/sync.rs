//! Keeping this node's copy of the table in step with the log, its disk and the other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use duramen_api::{Code, Result};
use duramen_config::Tokens;
use duramen_replication::peers::{Answer, Kind, shown};
use duramen_types::access::{ACCESS_STREAM, TokenHash};
use duramen_types::{Offset, StreamConfig};
use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::table::{Restrictions, Table, encode};
use crate::Node;
use crate::node::reserved;

/// How long a restriction waits for a disk; for another node twice as long.
const PATIENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Sync {
    /// How many refreshes have begun; the last one that ended, and how.
    begun: AtomicU64,
    refreshed: Mutex<Option<(u64, Result<()>)>>,
    changing: Mutex<()>,
    /// The version in `access.json`.
    saved: Arc<Mutex<u64>>,
    /// By replica: the process that was told, and of which version.
    told: parking_lot::Mutex<BTreeMap<u64, (u64, u64, Heard)>>,
}

/// What a node answers when it has applied restrictions.
#[derive(Debug, Clone, Copy, serde::Serialize, serde::Deserialize)]
pub(super) struct Heard {
    /// They would survive a power cut there.
    pub(super) saved: bool,
    /// No revocation applies to this one there.
    pub(super) first_token: Option<TokenHash>,
    pub(super) mode: Tokens,
}

impl Sync {
    /// Has the next [`Node::tell_others`] ask every node.
    pub(super) fn forget_answers(&self) {
        self.told.lock().clear();
    }
}

impl Node {
    /// Makes the copy as new as the log was at the call. Callers that wait together share the work.
    pub(super) async fn refresh(&self) -> Result<()> {
        let sync = &self.access().sync;
        let before = sync.begun.load(Ordering::Acquire);
        let mut last = sync.refreshed.lock().await;
        if let Some((_, result)) = last.as_ref().filter(|(round, _)| *round >= before) {
            return result.clone();
        }
        let round = sync.begun.fetch_add(1, Ordering::AcqRel);
        let result = Box::pin(self.read_table()).await;
        if let (Err(error), None | Some((_, Ok(())))) = (&result, &*last) {
            tracing::warn!(%error, "the newest table of tokens can't be read; new tokens wait");
        }
        last.insert((round, result)).1.clone()
    }

    async fn read_table(&self) -> Result<()> {
        let (known, stream, cluster) =
            (&self.access().known, reserved(ACCESS_STREAM), self.description().cluster);
        loop {
            let tail = self.tail(&stream).await?.unwrap_or_default();
            if tail != known.read().stored.tail {
                let mut table = None;
                if let Some(last) = tail.next.get().checked_sub(1) {
                    match self.value_at(&stream, Offset::new(last)).await {
                        // A newer one has taken its place.
                        Err(error)
                            if error.code == Code::OutOfRange && self.tail_here(&stream) != Some(tail) =>
                        {
                            continue;
                        }
                        value => {
                            table = Some(Table::decode(&value?)?).filter(|table| table.cluster == cluster)
                        }
                    }
                }
                known.write().adopt(tail, table.unwrap_or_else(|| Table::empty(cluster)));
                self.sweep();
            }
            known.write().has_caught_up = true;
            return Ok(());
        }
    }

    /// Commits the newest table with `change`, and with all that this node knows beyond it.
    pub(super) async fn change_table(&self, change: impl Fn(&mut Table) -> Result<()>) -> Result<()> {
        let (access, stream) = (self.access(), reserved(ACCESS_STREAM));
        let _alone = access.sync.changing.lock().await;
        loop {
            self.refresh().await?;
            let (next, record) = {
                let known = access.known.read();
                let mut table = known.effective();
                change(&mut table)?;
                if table == known.stored.table {
                    return Ok(());
                }
                (known.stored.tail.next, [encode(&table).into()])
            };
            match self.append_reserved(&stream, StreamConfig::default(), &record, Some(next)).await {
                Err(error) if error.code == Code::OffsetMismatch => continue,
                appended => appended?,
            }
            // It is done, whatever becomes of these two. Both are repeated later.
            let _ = futures::join!(self.refresh(), self.trim_stream(&stream, next));
            return Ok(());
        }
    }

    /// Brings into the log what it lacks, and takes out the first tokens of nodes that have left.
    pub(super) async fn complete_table(&self) {
        let (members, is_sure) = self.members();
        let has_left = |node| is_sure && members.iter().all(|member| shown(*member) != node);
        let is_complete = {
            let known = self.access().known.read();
            let (table, restrictions) = (&known.stored.table, &known.stored.restrictions);
            table.restrictions == *restrictions
                && known
                    .own
                    .as_ref()
                    .is_none_or(|own| table.tokens.contains(own) || restrictions.revoked.contains(&own.hash))
                && !table.tokens.iter().any(|token| token.node.is_some_and(has_left))
        };
        if is_complete || !members.contains(&self.description().node.get()) {
            return;
        }
        let changed = self.change_table(|table| {
            table.tokens.retain(|token| !token.node.is_some_and(has_left));
            Ok(())
        });
        if let Err(error) = changed.await {
            tracing::debug!(%error, "the table of tokens can't be written yet");
        }
    }

    /// Writes `access.json` if it is behind.
    pub(super) async fn save(&self) -> Heard {
        let access = self.access();
        let write = async {
            let mut saved = Arc::clone(&access.sync.saved).lock_owned().await;
            let news = Some(access.known.read())
                .filter(|known| known.version != *saved)
                .map(|known| (known.version, known.stored.clone()));
            let (Some((version, stored)), files) = (news, access.files.clone()) else { return true };
            let written = self.blocking().run(move || files.save(&stored).map(|()| *saved = version));
            matches!(written.await, Ok(Ok(())))
        };
        let saved = timeout(PATIENCE, write).await.unwrap_or_default();
        Heard { saved, mode: access.mode, first_token: access.known.read().own.as_ref().map(|own| own.hash) }
    }

    /// Sends the restrictions to each other node that may lack some; gives the nodes, and their answers.
    pub(super) async fn tell_others(&self) -> Vec<(u64, Option<Heard>)> {
        let access = self.access();
        let Some(peers) = self.peers() else { return Vec::new() };
        let tell = async |replica| {
            let (process, version) = (peers.greeting(replica)?.process, access.known.read().version);
            let last = access.sync.told.lock().get(&replica).copied();
            if let Some((.., heard)) = last.filter(|last| (last.0, last.1) == (process, version)) {
                return Some(heard);
            }
            let body = encode(&access.known.read().stored.restrictions).into();
            let heard =
                serde_json::from_slice(&peers.ask(replica, Kind::Restrict, body, PATIENCE * 2).await.ok()?)
                    .ok()?;
            access.sync.told.lock().insert(replica, (process, version, heard));
            Some(heard)
        };
        let others = &self.members().0 - &[peers.me.replica].into();
        let answers = join_all(others.clone().into_iter().map(tell)).await;
        others.into_iter().map(shown).zip(answers).collect()
    }

    pub(crate) async fn hear_restrictions(&self, body: &Bytes) -> Answer {
        self.restrict(&serde_json::from_slice(body).map_err(|error| error.to_string())?);
        Ok(encode(&self.save().await).into())
    }

    /// Applies restrictions on this node, to open calls too.
    pub(super) fn restrict(&self, restrictions: &Restrictions) {
        self.access().known.write().restrict(restrictions);
        self.sweep();
    }
}
