//! Restores of streams into the running cluster.

use std::ops::Range;
use std::time::Duration;

use duramen_proto::v1::log_client::LogClient;
use duramen_proto::{REVERT_HEADER, WARNING_HEADER, v1};
use duramen_types::{
    HybridTime, Offset, Partitioner, RestoreMode, RestoreState, StreamConfig, StreamId, StreamName,
};
use tonic::transport::Channel;

use crate::retry::Effect;
use crate::stream_ids::numeric_header;
use crate::{Client, Error, Page};

/// The range of the interval at which [`Client::wait_for_restore`] polls.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The options of [`Client::restore_stream`]. The default undeletes a stream as it was just before its last deletion.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The time to restore. The default is just before the last deletion, or just before the last trim for [`RestoreMode::Untrim`].
    /// [`RestoreMode::Replace`] and [`RestoreMode::Revert`] have no default.
    pub as_of: Option<HybridTime>,
    /// The default is [`RestoreMode::Copy`] if there is a `new_name`, and otherwise [`RestoreMode::Undelete`].
    pub mode: Option<RestoreMode>,
    /// The name of the copy.
    pub new_name: Option<StreamName>,
    /// The first offset to restore. The default is the first readable offset at `as_of`.
    pub from_offset: Option<Offset>,
    /// The maximum number of bytes to copy per second, or 0 for no limit. The default is 100 MiB.
    pub rate: Option<u64>,
    /// Only return the plan.
    pub dry_run: bool,
    /// For an undelete: if the stream was created again, appends its new records to the restored ones. Requires feature level 3.
    pub keep_new: bool,
    /// The partitioner for those records. By default, it is inferred from the restored records.
    pub partitioner: Option<Partitioner>,
    /// For a rollback: gives cursors and consumer groups their offsets of the restored time. Requires feature level 3.
    pub restore_cursors: bool,
    /// For a rollback: also rolls back the topics and groups that Kafka transactions have linked to this topic since the restored time.
    pub linked: bool,
    /// For a rollback: takes back only this topic's part of such transactions. Without either option, they make the request fail.
    pub split_transactions: bool,
}

/// The options of [`Client::restore_tenant`]. The default undeletes every stream that was deleted within the recovery window.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct TenantRestoreOptions {
    /// Restores only the streams whose names start with this prefix.
    pub prefix: String,
    /// Restores the streams that existed at this time as they were then, instead of as they were just before their deletion.
    pub as_of: Option<HybridTime>,
    /// Restores only the streams that were deleted at or after this time. It can't be combined with `as_of`.
    pub deleted_since: Option<HybridTime>,
    /// The [rate](RestoreOptions::rate) of each restore.
    pub rate: Option<u64>,
    /// Only return the plans.
    pub dry_run: bool,
}

/// A restore of one stream.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamRestore {
    /// The name of the restored stream.
    pub stream: StreamName,
    /// The name of the source, which differs only for a copy.
    pub source: StreamName,
    /// The id of the restore, which becomes the id of the stream. It is `None` in a dry run.
    pub id: Option<StreamId>,
    /// The mode, which is `Replace` for a revert.
    pub mode: RestoreMode,
    /// Whether it is a [revert](RestoreMode::Revert). A list of restores doesn't say that. Before release 0.5.0, only a plan does.
    pub revert: Option<bool>,
    pub state: RestoreState,
    pub as_of: HybridTime,
    /// The readable offsets of the restored stream.
    pub offsets: Range<Offset>,
    /// The records before this offset have been copied.
    pub position: Offset,
    /// The number of partitions that the restore covers. With more than one, only the lengths of the offset ranges are meaningful: they are
    /// the totals of all partitions.
    pub partitions: u32,
    /// The size of the batches. It is an estimate until the restore has finished.
    pub bytes: u64,
    /// The offsets of the replaced stream that are discarded. They stay readable as of [`started`](Self::started).
    ///
    /// The length is the number of records. If a revert has left a gap between them, read from the start of the range to the tail.
    pub discarded: Range<Offset>,
    /// The maximum number of bytes copied per second.
    pub rate: Option<u64>,
    /// The settings of the restored stream.
    pub config: StreamConfig,
    pub started: Option<HybridTime>,
    /// When the restore finished or was cancelled.
    pub ended: Option<HybridTime>,
    /// The error that has stalled the restore.
    pub error: Option<String>,
    /// The new fencing token, if the restore has created one.
    pub fencing_token: Option<String>,
}

/// A cursor that a restore creates, moves or removes. An offset is `None` if the cursor doesn't exist then.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorChange {
    pub partition: u32,
    pub cursor: String,
    pub before: Option<Offset>,
    pub after: Option<Offset>,
}

/// The effects of a restore.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestorePlan {
    pub restore: StreamRestore,
    /// The restore of the stream's `~rescued` stream, if that is missing too.
    pub rescued: Option<StreamRestore>,
    /// The changed cursors of partition 0.
    pub cursors: Vec<CursorChange>,
    /// The changed cursors of all partitions. A warning says so if the list is incomplete.
    pub partition_cursors: Vec<CursorChange>,
    /// The restore copies no restored record, so its duration doesn't depend on their size.
    pub instant: bool,
    /// The restore is a [revert](RestoreMode::Revert).
    pub revert: bool,
    /// The other topics that a [linked](RestoreOptions::linked) rollback includes.
    pub linked_topics: Vec<String>,
    /// The groups that it takes back to their offsets of the restored time.
    pub linked_groups: Vec<String>,
    /// The number of [new records](RestoreOptions::keep_new) when the restore was planned. The restore's offsets include them.
    pub kept_records: u64,
    /// How many of a single partition's restored offsets are in the gaps of earlier reverts. The totals of a topic omit them already.
    pub reverted_offsets: u64,
    /// The partitioner for those records.
    pub partitioner: Option<Partitioner>,
    /// Consequences that a person should know about.
    pub warnings: Vec<String>,
}

/// One page of a tenant restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TenantRestore {
    pub restores: Vec<StreamRestore>,
    pub skipped: Vec<SkippedStream>,
    /// The token that starts the next page of restores, or `None` on the last page.
    pub next: Option<String>,
    /// Sentences about the records and streams that may not come back. Nodes before release 0.4.0 send none.
    pub warnings: Vec<String>,
}

/// A stream whose restore could not start.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct SkippedStream {
    pub stream: String,
    /// The error code. It is `stream_exists` if the stream was deleted and then created again.
    pub code: String,
    pub message: String,
}

impl Client {
    /// Starts to restore a stream with its offsets, cursors and settings, and returns the plan.
    ///
    /// The cluster copies the records in the background: see [`wait_for_restore`](Self::wait_for_restore). Until it has finished, appends
    /// to the stream fail with `unavailable`. If the same restore is already running, the call returns that restore.
    pub async fn restore_stream(
        &self,
        stream: &StreamName,
        options: &RestoreOptions,
    ) -> Result<RestorePlan, Error> {
        let request = v1::RestoreStreamRequest {
            tenant: self.tenant().to_string(),
            stream: stream.to_string(),
            as_of: options.as_of.map(HybridTime::as_micros),
            mode: v1::RestoreMode::from(options.mode.map(RestoreMode::released)).into(),
            new_name: options.new_name.clone().map(Into::into),
            from_offset: options.from_offset.map(Offset::get),
            rate: options.rate,
            dry_run: options.dry_run,
        };
        // A retry after the first attempt has finished would roll the stream back again.
        let call = "restoring a stream";
        let effect = if options.dry_run { Effect::None } else { Effect::Once };
        let extended = v1::RestoreTopicRequest {
            restore: Some(request),
            keep_new: options.keep_new,
            partitioner: v1::Partitioner::from(options.partitioner).into(),
            restore_cursors: options.restore_cursors,
            revert: options.mode == Some(RestoreMode::Revert),
            linked: options.linked,
            split_transactions: options.split_transactions,
        };
        let plan = self.call(call, effect, extended, send_restore).await?;
        RestorePlan::from_proto(call, effect, plan)
    }

    /// Starts to undelete one page of the tenant's missing streams. Streams that exist are never changed.
    pub async fn restore_tenant(
        &self,
        options: &TenantRestoreOptions,
        page: Option<&str>,
    ) -> Result<TenantRestore, Error> {
        let request = v1::RestoreTenantRequest {
            tenant: self.tenant().to_string(),
            prefix: options.prefix.clone(),
            as_of: options.as_of.map(HybridTime::as_micros),
            deleted_since: options.deleted_since.map(HybridTime::as_micros),
            rate: options.rate,
            dry_run: options.dry_run,
            page_token: page.unwrap_or_default().to_owned(),
        };
        let call = "restoring a tenant";
        let effect = if options.dry_run { Effect::None } else { Effect::Once };
        let (page, warnings) = self.call(call, effect, request, send_tenant_restore).await?;
        let restores =
            page.restores.into_iter().map(|restore| StreamRestore::from_proto(call, effect, restore));
        let skipped = page
            .skipped
            .into_iter()
            .map(|v1::SkippedStream { stream, code, message }| SkippedStream { stream, code, message });
        Ok(TenantRestore {
            restores: restores.collect::<Result<_, _>>()?,
            skipped: skipped.collect(),
            next: Some(page.next_page_token).filter(|token| !token.is_empty()),
            warnings,
        })
    }

    /// Returns the stream's restore with this id, or its latest restore. Fails with `unknown_stream` if the recovery window has none.
    pub async fn stream_restore(
        &self,
        stream: &StreamName,
        id: Option<StreamId>,
    ) -> Result<StreamRestore, Error> {
        let call = "describing a restore";
        let request = self.select_restore(stream, id);
        let (restore, revert) = self
            .call(call, Effect::None, request, |mut log, request| async move {
                log.get_stream_restore(request).await.map(with_revert)
            })
            .await?;
        Ok(StreamRestore { revert, ..StreamRestore::from_proto(call, Effect::None, restore)? })
    }

    /// Waits while the restore is running, and returns it once it has finished, has stalled or was cancelled. Check its
    /// [`state`](StreamRestore::state). `on_progress` is called after each poll. Dropping the future does not cancel the restore.
    pub async fn wait_for_restore(
        &self,
        restore: &StreamRestore,
        mut on_progress: impl FnMut(&StreamRestore),
    ) -> Result<StreamRestore, Error> {
        let id =
            restore.id.ok_or_else(|| Error::Invalid("a dry run starts no restore to wait for".to_owned()))?;
        let mut interval = MIN_POLL_INTERVAL;
        loop {
            let restore = self.stream_restore(&restore.stream, Some(id)).await?;
            on_progress(&restore);
            if restore.state != RestoreState::Running {
                return Ok(restore);
            }
            tokio::time::sleep(interval).await;
            interval = MAX_POLL_INTERVAL.min(interval * 2);
        }
    }

    /// Cancels the stream's running restore, which leaves the stream as it was. With `id`, any other restore is left running.
    pub async fn cancel_stream_restore(
        &self,
        stream: &StreamName,
        id: Option<StreamId>,
    ) -> Result<StreamRestore, Error> {
        let call = "cancelling a restore";
        let request = self.select_restore(stream, id);
        let (restore, revert) = self
            .call(call, Effect::Once, request, |mut log, request| async move {
                log.cancel_stream_restore(request).await.map(with_revert)
            })
            .await?;
        Ok(StreamRestore { revert, ..StreamRestore::from_proto(call, Effect::Once, restore)? })
    }

    /// Lists one page of the tenant's running restores, with at most `page_size` items. With 0, the node chooses the page size.
    pub async fn list_stream_restores(
        &self,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<StreamRestore>, Error> {
        let call = "listing restores";
        let page_token = page.unwrap_or_default().to_owned();
        let request =
            v1::ListStreamRestoresRequest { tenant: self.tenant().to_string(), page_size, page_token };
        let list = self
            .call(call, Effect::None, request, |mut log, request| async move {
                log.list_stream_restores(request).await
            })
            .await?;
        let restores =
            list.restores.into_iter().map(|restore| StreamRestore::from_proto(call, Effect::None, restore));
        Ok(Page::new(restores.collect::<Result<_, _>>()?, list.next_page_token))
    }

    fn select_restore(&self, stream: &StreamName, id: Option<StreamId>) -> v1::StreamRestoreRequest {
        v1::StreamRestoreRequest {
            tenant: self.tenant().to_string(),
            stream: stream.to_string(),
            id: id.map(StreamId::get),
        }
    }
}

impl RestorePlan {
    fn from_proto(call: &'static str, effect: Effect, topic: v1::TopicRestorePlan) -> Result<Self, Error> {
        let cursor = |partition, change: v1::CursorChange| CursorChange {
            partition,
            cursor: change.cursor,
            before: change.before.map(Offset::new),
            after: change.after.map(Offset::new),
        };
        let partitioner = topic.partitioner().into();
        let plan = topic.plan.unwrap_or_default();
        let restore = StreamRestore::from_proto(call, effect, plan.restore.unwrap_or_default())?;
        Ok(Self {
            restore: StreamRestore { revert: Some(topic.revert), ..restore },
            rescued: plan
                .rescued
                .map(|rescued| StreamRestore::from_proto(call, effect, rescued))
                .transpose()?,
            cursors: plan.cursors.into_iter().map(|change| cursor(0, change)).collect(),
            partition_cursors: topic
                .partition_cursors
                .into_iter()
                .filter_map(|item| Some(cursor(item.partition, item.change?)))
                .collect(),
            kept_records: topic.kept_records,
            reverted_offsets: topic.reverted_offsets,
            instant: topic.instant,
            revert: topic.revert,
            linked_topics: topic.linked_topics,
            linked_groups: topic.linked_groups,
            partitioner,
            warnings: plan.warnings,
        })
    }
}

/// Falls back to the method of release 0.3.0, unless that would ignore an option.
async fn send_restore(
    mut log: LogClient<Channel>,
    request: tonic::Request<v1::RestoreTopicRequest>,
) -> Result<tonic::Response<v1::TopicRestorePlan>, tonic::Status> {
    let message = request.get_ref();
    let is_plain =
        *message == v1::RestoreTopicRequest { restore: message.restore.clone(), ..Default::default() };
    let plain = tonic::Request::from_parts(
        request.metadata().clone(),
        request.extensions().clone(),
        message.restore.clone().unwrap_or_default(),
    );
    match log.restore_topic(request).await {
        Err(status) if status.code() == tonic::Code::Unimplemented => match is_plain {
            true => Ok(log.restore_stream(plain).await?.map(first_partition_only)),
            false => Err(tonic::Status::unimplemented("these options require nodes of release 0.4.0")),
        },
        response => response,
    }
}

/// Adds whether the restore is a revert.
fn with_revert(
    response: tonic::Response<v1::StreamRestore>,
) -> tonic::Response<(v1::StreamRestore, Option<bool>)> {
    let revert = numeric_header(response.metadata(), REVERT_HEADER).map(|flag| flag == 1);
    response.map(|restore| (restore, revert))
}

/// Sends the request for a tenant's restore, and returns the response with the warnings from its headers.
async fn send_tenant_restore(
    mut log: LogClient<Channel>,
    request: tonic::Request<v1::RestoreTenantRequest>,
) -> Result<tonic::Response<(v1::RestoreTenantResponse, Vec<String>)>, tonic::Status> {
    let response = log.restore_tenant(request).await?;
    let headers = response.metadata().get_all(WARNING_HEADER);
    let warnings =
        Vec::from_iter(headers.iter().map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()));
    Ok(response.map(|page| (page, warnings)))
}

/// Converts the plan of release 0.3.0.
fn first_partition_only(mut plan: v1::RestorePlan) -> v1::TopicRestorePlan {
    if plan.restore.as_ref().is_some_and(|restore| restore.partitions > 1) {
        plan.warnings.push("The node's release lists only the cursors of partition 0.".to_owned());
    }
    let cursors = plan
        .cursors
        .iter()
        .map(|change| v1::PartitionCursorChange { partition: 0, change: Some(change.clone()) });
    v1::TopicRestorePlan { partition_cursors: cursors.collect(), plan: Some(plan), ..Default::default() }
}

impl StreamRestore {
    pub(crate) fn from_proto(
        call: &'static str,
        effect: Effect,
        restore: v1::StreamRestore,
    ) -> Result<Self, Error> {
        let name = |name: &str| {
            StreamName::parse(name).map_err(|error| Error::protocol(call, effect, error.to_string()))
        };
        let unknown =
            || Error::protocol(call, effect, "the restore has a mode or state that requires a newer client");
        let discarded = Offset::new(restore.discarded_from);
        Ok(Self {
            stream: name(&restore.stream)?,
            source: name(&restore.source)?,
            id: restore.id.map(StreamId::new),
            mode: Option::from(restore.mode()).ok_or_else(unknown)?,
            revert: None,
            state: Option::from(restore.state()).ok_or_else(unknown)?,
            as_of: HybridTime::from_micros(restore.as_of),
            offsets: Offset::new(restore.first_readable)..Offset::new(restore.tail),
            position: Offset::new(restore.position),
            partitions: restore.partitions.max(1),
            bytes: restore.bytes,
            discarded: discarded..discarded.plus(restore.discarded_records),
            rate: restore.rate,
            config: restore.config.unwrap_or_default().into(),
            started: restore.started.map(HybridTime::from_micros),
            ended: restore.ended.map(HybridTime::from_micros),
            error: restore.error,
            fencing_token: restore.fencing_token,
        })
    }
}
