//! Reads a branch as it was at one point in time, without creating a branch or a node.

use duramen_archive::{BranchView, History, LayoutReader, ShardView, Store};
use duramen_state::{Compaction, ShardState};
use duramen_types::batch::Batch;
use duramen_types::{BranchName, HybridTime, Offset, ReadView, StreamName, TenantName, shard_of};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::OnceCell;

use crate::{Error, Result, Target, expiry, plan};

const CONCURRENT_SHARDS: usize = 8;

/// Runs `read` under a hold, so that expiry deletes none of the branch's objects meanwhile.
pub async fn under_hold<T>(
    store: &Store,
    branch: &BranchName,
    reason: &str,
    read: impl Future<Output = T>,
) -> Result<T> {
    expiry::read_under_hold(store, branch, reason, async { Ok(read.await) }).await
}

/// The states of all shards at one time. Open transactions and running stream restores are not settled, so it suits only streams
/// that have neither, such as mirrored ones.
#[derive(Debug)]
pub struct PastBranch {
    view: BranchView,
    history: History,
    pub time: HybridTime,
    /// Whether no shard has lost entries from before that time.
    pub is_consistent: bool,
    shards: Vec<PastShard>,
}

#[derive(Debug)]
struct PastShard {
    rows: ShardView,
    state: ShardState,
    /// The images of the uncompacted view.
    oldest_images: OnceCell<Compaction>,
}

impl PastBranch {
    pub async fn open(view: &BranchView, target: &Target) -> Result<Self> {
        let plan = plan::cut(view, target).await?;
        let history = plan::history(view);
        let shards = stream::iter(&plan.shards).map(async |planned| {
            let rows = view.readable(planned.shard).await?;
            let state = history.state_at(&rows, planned.cut.end).await?;
            Ok::<_, Error>(PastShard { rows, state, oldest_images: OnceCell::new() })
        });
        let shards = shards.buffered(CONCURRENT_SHARDS).try_collect().await?;
        Ok(Self { view: view.clone(), history, time: plan.time, is_consistent: plan.consistent, shards })
    }

    /// The meta shard comes first.
    pub fn states(&self) -> impl Iterator<Item = &ShardState> {
        self.shards.iter().map(|shard| &shard.state)
    }

    /// Reads a stream from the batch that has the offset `from`.
    pub async fn read(
        &self,
        tenant: &TenantName,
        name: &StreamName,
        from: Offset,
        view: ReadView,
    ) -> Result<PastStream> {
        let shard = &self.shards[usize::from(shard_of(tenant, name, self.view.identity().shards).get())];
        let Some((id, stream)) = shard.state.find(tenant, name) else {
            let branch = self.view.branch().name.clone();
            let hint = "names are case-sensitive".to_owned();
            return Err(Error::UnknownStream {
                what: "stream",
                name: format!("{tenant}/{name}"),
                branch,
                at: self.time,
                hint,
            });
        };
        let mut layout = shard.state.layout(id);
        if view == ReadView::Uncompacted {
            let load = || Box::pin(self.history.oldest_images(self.view.branch(), &shard.rows, &shard.state));
            layout = layout.with_image_of(&shard.oldest_images.get_or_try_init(load).await?.layout(id));
        }
        let reader = self.history.read(&shard.rows, &layout, from.max(stream.trimmed)..stream.next);
        Ok(PastStream { name: name.clone(), reader, end: stream.next })
    }
}

#[derive(Debug)]
pub struct PastStream {
    name: StreamName,
    reader: LayoutReader,
    end: Offset,
}

impl PastStream {
    /// The next batch with its first offset, or `None` at the stream's end.
    pub async fn next(&mut self) -> Result<Option<(Offset, Batch)>> {
        let found = self.reader.next().await?;
        let broken = |offset: Offset, reason| Error::Batch {
            stream: self.name.to_string(),
            offset: offset.get(),
            reason,
        };
        match found {
            Some(found) => match Batch::from_trusted(found.batch) {
                Ok(batch) => Ok(Some((found.base, batch))),
                Err(error) => Err(broken(found.base, error.to_string())),
            },
            None if self.reader.position() < self.end => Err(broken(
                self.reader.position(),
                format!("the archived records end there, but the stream continues to offset {}", self.end),
            )),
            None => Ok(None),
        }
    }
}
