//! The gRPC methods for stream restores and stream histories.

use std::num::NonZeroU64;

use duramen_api::{
    Code, CursorChange, Error, RestorePlan, RestoreRequest, Result, StreamEvent, StreamEvents, StreamRestore,
    TenantRestoreRequest,
};
use duramen_node::access::Guard;
use duramen_proto::{RETENTION_HORIZON_HEADER, REVERT_HEADER, v1};
use duramen_types::{HybridTime, Offset, RestoreMode, StreamId, StreamName};

use super::calls::traced_stream;
use super::{convert, page};
use crate::request::NumericHeaders;

pub(super) async fn restore_stream(
    guard: Guard,
    message: v1::RestoreStreamRequest,
) -> Result<v1::RestorePlan> {
    guard.restore_stream(&request(&message)?).await.map(plan)
}

pub(super) async fn restore_topic(
    guard: Guard,
    message: v1::RestoreTopicRequest,
) -> Result<v1::TopicRestorePlan> {
    let mut request = request(&message.restore.unwrap_or_default())?;
    request.keep_new = message.keep_new;
    request.partitioner = convert::optional_enum::<v1::Partitioner, _>(message.partitioner, "partitioner")?;
    request.restore_cursors = message.restore_cursors;
    request.linked = message.linked;
    request.split_transactions = message.split_transactions;
    if message.revert && request.mode.replace(RestoreMode::Revert) != Some(RestoreMode::Replace) {
        return Err(Error::new(Code::InvalidArgument, "`revert` requires the mode REPLACE"));
    }
    let topic = guard.restore_topic(&request).await?;
    let cursors = topic
        .partition_cursors
        .into_iter()
        .map(|(partition, change)| v1::PartitionCursorChange { partition, change: Some(cursor(change)) });
    Ok(v1::TopicRestorePlan {
        plan: Some(plan(topic.plan)),
        partition_cursors: cursors.collect(),
        instant: topic.instant,
        revert: message.revert,
        kept_records: topic.kept_records,
        reverted_offsets: topic.reverted_offsets,
        linked_topics: topic.linked_topics,
        linked_groups: topic.linked_groups,
        partitioner: v1::Partitioner::from(topic.partitioner).into(),
    })
}

fn request(message: &v1::RestoreStreamRequest) -> Result<RestoreRequest> {
    let mut request = RestoreRequest::new(traced_stream(&message.tenant, &message.stream)?);
    request.as_of = message.as_of.map(HybridTime::from_micros);
    request.mode = convert::optional_enum::<v1::RestoreMode, _>(message.mode, "restore mode")?;
    request.new_name = convert::name(message.new_name.as_deref().map(StreamName::parse).transpose())?;
    request.from_offset = message.from_offset.map(Offset::new);
    request.rate = message.rate;
    request.dry_run = message.dry_run;
    Ok(request)
}

fn plan(plan: RestorePlan) -> v1::RestorePlan {
    v1::RestorePlan {
        restore: Some(restore(plan.restore)),
        rescued: plan.rescued.map(restore),
        cursors: plan.cursors.into_iter().map(cursor).collect(),
        warnings: plan.warnings,
    }
}

fn cursor(change: CursorChange) -> v1::CursorChange {
    v1::CursorChange {
        cursor: change.cursor.into(),
        before: change.before.map(Offset::get),
        after: change.after.map(Offset::get),
    }
}

/// Also returns the warnings, for which the released message has no field.
pub(super) async fn restore_tenant(
    guard: Guard,
    message: v1::RestoreTenantRequest,
) -> Result<(v1::RestoreTenantResponse, Vec<String>)> {
    let mut request = TenantRestoreRequest::new(convert::tenant(&message.tenant)?);
    request.as_of = message.as_of.map(HybridTime::from_micros);
    request.deleted_since = message.deleted_since.map(HybridTime::from_micros);
    request.after = convert::name(non_empty(&message.page_token).map(StreamName::parse).transpose())?;
    request.prefix = message.prefix;
    request.rate = message.rate;
    request.dry_run = message.dry_run;
    let page = guard.restore_tenant(&request).await?;
    let skipped = page.skipped.into_iter().map(|(stream, error)| v1::SkippedStream {
        stream: stream.into(),
        code: error.code.as_str().to_owned(),
        message: error.message,
    });
    let response = v1::RestoreTenantResponse {
        restores: page.restores.into_iter().map(restore).collect(),
        skipped: skipped.collect(),
        next_page_token: page.next.map(Into::into).unwrap_or_default(),
    };
    Ok((response, page.warnings))
}

pub(super) async fn get_stream_restore(
    guard: Guard,
    message: v1::StreamRestoreRequest,
) -> Result<(v1::StreamRestore, NumericHeaders)> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    guard.stream_restore(&stream, message.id.map(StreamId::new)).await.map(status)
}

pub(super) async fn cancel_stream_restore(
    guard: Guard,
    message: v1::StreamRestoreRequest,
) -> Result<(v1::StreamRestore, NumericHeaders)> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    guard.cancel_stream_restore(&stream, message.id.map(StreamId::new)).await.map(status)
}

/// The released message has no field that tells a revert from a rollback, so a header does.
fn status(found: StreamRestore) -> (v1::StreamRestore, NumericHeaders) {
    let is_revert = found.mode == RestoreMode::Revert;
    (restore(found), vec![(REVERT_HEADER, is_revert.into())])
}

pub(super) async fn list_stream_restores(
    guard: Guard,
    message: v1::ListStreamRestoresRequest,
) -> Result<v1::ListStreamRestoresResponse> {
    let tenant = convert::tenant(&message.tenant)?;
    let (restores, next) =
        guard.stream_restores(&tenant, &message.page_token, page::size(message.page_size)).await?;
    Ok(v1::ListStreamRestoresResponse {
        restores: restores.into_iter().map(restore).collect(),
        next_page_token: next.unwrap_or_default(),
    })
}

pub(super) async fn get_stream_history(
    guard: Guard,
    message: v1::GetStreamHistoryRequest,
) -> Result<v1::StreamEvents> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    guard
        .stream_history(&stream, non_empty(&message.page_token), page::size(message.page_size))
        .await
        .map(events)
}

pub(super) async fn get_topic_history(
    guard: Guard,
    message: v1::GetStreamHistoryRequest,
) -> Result<v1::TopicHistory> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    let (page, tails) =
        guard.topic_history(&stream, non_empty(&message.page_token), page::size(message.page_size)).await?;
    let details = page.events.iter().zip(tails).map(|(event, tail)| v1::StreamEventDetails {
        partition_tail: tail.get(),
        revert: event.restore.as_ref().is_some_and(|restore| restore.mode == RestoreMode::Revert),
    });
    Ok(v1::TopicHistory { details: details.collect(), page: Some(events(page)) })
}

pub(super) async fn list_deleted_streams(
    guard: Guard,
    message: v1::ListDeletedStreamsRequest,
) -> Result<(v1::StreamEvents, NumericHeaders)> {
    let tenant = convert::tenant(&message.tenant)?;
    let limit = page::size(message.page_size);
    let page = guard.deleted_streams(&tenant, &message.prefix, &message.page_token, limit).await?;
    Ok((events(page), vec![(RETENTION_HORIZON_HEADER, guard.retention_horizon().as_micros())]))
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

fn restore(restore: StreamRestore) -> v1::StreamRestore {
    v1::StreamRestore {
        stream: restore.stream.name.into(),
        source: restore.source.into(),
        id: restore.id.map(StreamId::get),
        mode: v1::RestoreMode::from(Some(restore.mode.released())).into(),
        state: v1::RestoreState::from(Some(restore.state)).into(),
        as_of: restore.as_of.as_micros(),
        first_readable: restore.offsets.start.get(),
        tail: restore.offsets.end.get(),
        position: restore.position.get(),
        partitions: restore.partitions,
        bytes: restore.bytes,
        discarded_from: restore.discarded.start.get(),
        discarded_records: restore.discarded.end.since(restore.discarded.start),
        rate: restore.rate.map(NonZeroU64::get),
        config: Some((&restore.config).into()),
        started: restore.started.map(HybridTime::as_micros),
        ended: restore.ended.map(HybridTime::as_micros),
        error: restore.error,
        fencing_token: restore.fencing_token.map(Into::into),
    }
}

fn events(page: StreamEvents) -> v1::StreamEvents {
    let event = |event: StreamEvent| v1::StreamEvent {
        stream: event.stream.into(),
        id: event.id.get(),
        kind: v1::StreamEventKind::from(Some(event.kind)).into(),
        time: event.time.as_micros(),
        just_before: event.just_before.as_micros(),
        first_readable: event.offsets.start.get(),
        tail: event.offsets.end.get(),
        trimmed_from: event.trimmed_from.map(Offset::get),
        config: event.config.as_ref().map(Into::into),
        restore: event.restore.map(restore),
    };
    v1::StreamEvents {
        events: page.events.into_iter().map(event).collect(),
        complete_since: page.complete_since.map(HybridTime::as_micros),
        next_page_token: page.next.unwrap_or_default(),
    }
}
