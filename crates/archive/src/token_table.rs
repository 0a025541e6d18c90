//! Finds the last token table of a branch. Its content is opaque to this crate.

use duramen_types::access::{ACCESS_STREAM, RESERVED_TENANT};
use duramen_types::batch::{self, Batch};
use duramen_types::{Offset, ShardId, StreamName, TenantName, shard_of};
use futures::future::BoxFuture;

use crate::{BranchView, History, HistoryError};

/// Returns the JSON text of the last token table that was written on the branch itself; `None` if it wrote none.
pub fn last_token_table<'a>(
    history: &'a History,
    view: &'a BranchView,
) -> BoxFuture<'a, Result<Option<String>, HistoryError>> {
    Box::pin(async move {
        let (tenant, name) = token_stream();
        let shard = token_shard(view);
        let rows = view.shard(shard).await?;
        let start = view.log(shard).await?.start().end;
        if rows.tip().end == start {
            return Ok(None);
        }
        let state = history.state_at(&rows, rows.tip().end).await?;
        let id = state.stream_id(&tenant, &name);
        let Some((id, next)) = id.and_then(|id| Some((id, state.stream(id)?.next))) else { return Ok(None) };
        let last = history.stream(&rows, id, Offset::new(next.get().saturating_sub(1))..next).next().await?;
        let Some(last) = last.filter(|last| start <= last.index) else { return Ok(None) };
        let corrupt = |reason: String| HistoryError::Inconsistent {
            object: format!("the token table of branch {}", view.branch().name),
            reason,
        };
        let value = first_value(last.batch).map_err(|error| corrupt(error.to_string()))?;
        String::from_utf8(value).map(Some).map_err(|error| corrupt(error.to_string()))
    })
}

/// The shard that holds the token tables.
pub fn token_shard(view: &BranchView) -> ShardId {
    let (tenant, name) = token_stream();
    shard_of(&tenant, &name, view.identity().shards)
}

fn token_stream() -> (TenantName, StreamName) {
    let tenant = TenantName::parse(RESERVED_TENANT).expect("reserved names keep the rules");
    let name = StreamName::parse(ACCESS_STREAM).expect("reserved names keep the rules");
    (tenant, name)
}

fn first_value(batch: bytes::Bytes) -> Result<Vec<u8>, batch::Error> {
    let records = Batch::from_trusted(batch)?.records(Offset::ZERO)?;
    Ok(records.iter().next().transpose()?.and_then(|record| record.value).unwrap_or_default().to_vec())
}
