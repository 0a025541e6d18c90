//! Waits for the acknowledgement of an admitted append.

use std::any::Any;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{Appended, Code, Error, More, Result, StreamRef};
use duramen_replication::shard::{NotProposed, Outcome};
use duramen_shards::errors::{not_proposed, rejected};
use duramen_shards::shard_map::ShardRef;
use duramen_state::BatchOutcome;
use duramen_telemetry::{number, traced};
use duramen_types::{Acknowledgement, Index, Offset};
use futures::future::join;
use tokio::sync::oneshot;
use tracing::{Instrument as _, Span};

use super::Appends;

/// An append that is committed, or provisionally acknowledged.
#[derive(Debug, Clone, Copy)]
pub(super) struct Committed {
    pub appended: Appended,
    pub index: Index,
    /// The level that the request or its stream asks for.
    pub acknowledgement: Acknowledgement,
}

/// An append in the queue of a local replica.
#[derive(Debug)]
pub(super) struct Proposal {
    pub outcome: oneshot::Receiver<std::result::Result<Outcome, NotProposed>>,
    pub records: u32,
    pub acknowledgement: Acknowledgement,
    /// The stream was created for this append.
    pub created: bool,
}

impl Proposal {
    pub(super) async fn committed(self, stream: &StreamRef) -> Result<Committed> {
        let outcome = self
            .outcome
            .await
            .map_err(|_| unknown(stream, "the shard's leader stepped down before the append was committed"))?
            .map_err(|reason| match not_proposed(stream, &reason) {
                // The node is shutting down.
                error if self.created => Error::new(
                    Code::UnknownOutcome,
                    format!("{}; the stream was created, but nothing was appended to it", error.message),
                ),
                error => error,
            })?;
        Ok(Committed {
            appended: appended(stream, &outcome, self.records)?,
            index: outcome.id.index,
            acknowledgement: self.acknowledgement,
        })
    }
}

#[derive(Debug)]
pub(super) enum Submission {
    Local(Proposal),
    /// If its sender is dropped, the outcome is unknown.
    Remote(oneshot::Receiver<Result<Committed>>),
}

/// An admitted append. Its position in the stream's order is fixed.
#[derive(Debug)]
pub struct PendingAppend {
    pub(super) appends: Arc<Appends>,
    pub(super) shard: ShardRef,
    pub(super) stream: StreamRef,
    pub(super) submission: Submission,
    pub(super) bytes: u64,
    pub(super) admitted: Duration,
    pub(super) span: Span,
    /// Keeps the node running after its last handle was dropped.
    #[doc(hidden)]
    pub keep_alive: Option<Arc<dyn Any + Send + Sync>>,
}

impl PendingAppend {
    /// Waits for the acknowledgement level that was asked for.
    ///
    /// Fails with [`Code::UnknownOutcome`] on a timeout or a loss of leadership. The append may still be committed in that case. Dropping
    /// the future does not cancel the append.
    pub async fn acknowledged(self) -> Result<Appended> {
        let Self { appends, shard, stream, submission, bytes, admitted, span, keep_alive: _keep_alive } =
            self;
        let timeout = appends.local.settings.append_timeout;
        let mut committed = None;
        let wait = async {
            let commit = async {
                match submission {
                    Submission::Local(proposal) => proposal.committed(&stream).await,
                    Submission::Remote(result) => result.await.unwrap_or_else(|_| {
                        Err(unknown(&stream, "the node with its shard has not confirmed it"))
                    }),
                }
            };
            let Committed { appended, index, acknowledgement } = commit.instrument(traced!("commit")).await?;
            if acknowledgement == Acknowledgement::Archived {
                committed = Some(appended.first..appended.next);
                let own = appends.cluster.wait_for_archive_of(shard, index.next());
                join(own, Box::pin(appends.prerequisites.wait_until_archived(&stream)))
                    .instrument(traced!("archived"))
                    .await;
            }
            Span::current()
                .record("index", number(index.get()))
                .record("offset", number(appended.first.get()));
            let took = appends.local.clock.wall().monotonic().saturating_sub(admitted);
            let records = appended.next.since(appended.first);
            appends.local.metrics.append_acknowledged(acknowledgement, records, bytes, took.as_secs_f64());
            Ok(appended)
        };
        let done = tokio::time::timeout(timeout, wait).instrument(span).await;
        done.unwrap_or_else(|_| {
            Err(match committed {
                Some(offsets) => not_archived(&stream, offsets, &format!("within {timeout:?}")),
                None => unknown(&stream, &format!("it was not committed within {timeout:?}")),
            })
        })
    }
}

pub(super) fn unknown(stream: &StreamRef, what: &str) -> Error {
    Error::new(
        Code::UnknownOutcome,
        format!(
            "append to {stream}: {what}; the records may or may not have been appended. Read the end of \
             the stream before you resend them, or retry as an idempotent producer"
        ),
    )
}

/// The append is committed and readable at these offsets; only the archive doesn't have it yet.
fn not_archived(stream: &StreamRef, offsets: Range<Offset>, when: &str) -> Error {
    let message = format!(
        "append to {stream}: the records were appended at offset {}, but were not archived {when}. The \
         node keeps trying to archive them; see `duramenctl archive status`. Do not resend them, except as \
         a retry by the same idempotent producer, which waits for the archive again",
        offsets.start
    );
    Error::new(Code::UnknownOutcome, message).with_more(More { appended: Some(offsets), ..More::default() })
}

pub(super) fn appended(stream: &StreamRef, outcome: &Outcome, records: u32) -> Result<Appended> {
    let ack = |first: Offset, time| Appended {
        first,
        next: first.plus(u64::from(records)),
        time,
        term: outcome.id.term,
        provisional: outcome.is_provisional,
        duplicate: false,
    };
    match outcome.applied.batches.get(outcome.item) {
        Some(BatchOutcome::Appended { base }) => Ok(ack(*base, outcome.applied.time)),
        Some(BatchOutcome::Duplicate { base, time }) => Ok(Appended { duplicate: true, ..ack(*base, *time) }),
        Some(BatchOutcome::Rejected(rejection)) => Err(rejected(stream, rejection)),
        Some(BatchOutcome::Rescued { .. }) | None => Err(Error::new(
            Code::Internal,
            format!("append to {stream}: the batch is missing from its log entry"),
        )),
    }
}
