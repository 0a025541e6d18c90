//! The unary gRPC methods. Each converts its request, calls the node, and converts the result.

use duramen_api::{Result, StreamRef};
use duramen_node::ReadOrigin;
use duramen_node::access::Guard;
use duramen_proto::v1;
use duramen_types::{CursorName, HybridTime, Offset, RestorePointName, StreamName, TenantName};
use tracing::Span;

pub(super) use super::groups::{delete_group, describe_group, list_groups, reset_group};
pub(super) use super::mirrors::{
    append_mirrored, change_mirror, describe_mirror_archive, describe_mirrors, describe_topic_copies,
};
pub(super) use super::restores::{
    cancel_stream_restore, get_stream_history, get_stream_restore, get_topic_history, list_deleted_streams,
    list_stream_restores, restore_stream, restore_tenant, restore_topic,
};
pub(super) use super::search::search;
pub(super) use super::topics::{configure_topic, create_topic, describe_compaction, describe_topic};
pub(super) use super::transactions::{abort_transaction, list_transactions};
use super::{convert, page};

/// Parses the stream name of a call and records it in the current span.
pub(super) fn traced_stream(tenant: &str, stream: &str) -> Result<StreamRef> {
    let named = convert::stream_ref(tenant, stream)?;
    let span = Span::current();
    span.record("tenant", named.tenant.as_str()).record("stream", named.name.as_str());
    Ok(named)
}

pub(super) async fn append(guard: Guard, message: v1::AppendRequest) -> Result<v1::AppendAck> {
    traced_stream(&message.tenant, &message.stream)?;
    let appended = guard.append(convert::append(message, |stream| guard.encoder(stream))?).await?;
    Ok(convert::ack(&appended))
}

pub(super) async fn create_stream(guard: Guard, message: v1::CreateStreamRequest) -> Result<v1::StreamInfo> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    let config = convert::stream_config(message.config.unwrap_or_default())?;
    Ok(convert::stream_info(&guard.create_stream(&stream, config).await?))
}

pub(super) async fn describe_stream(
    guard: Guard,
    message: v1::DescribeStreamRequest,
) -> Result<v1::StreamInfo> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    let info = guard.describe_stream(&stream, message.as_of.map(HybridTime::from_micros)).await?;
    Ok(convert::stream_info(&info))
}

pub(super) async fn list_streams(
    guard: Guard,
    message: v1::ListStreamsRequest,
) -> Result<v1::ListStreamsResponse> {
    let tenant = convert::tenant(&message.tenant)?;
    let after = match message.page_token.as_str() {
        "" => None,
        token => Some(convert::name(StreamName::parse(token))?),
    };
    let limit = page::size(message.page_size);
    let prefix = &*message.prefix;
    let after = after.as_ref();
    let found =
        guard.list_streams(&tenant, prefix, after, limit, message.as_of.map(HybridTime::from_micros)).await?;
    Ok(v1::ListStreamsResponse {
        streams: found.streams.iter().map(convert::stream_info).collect(),
        next_page_token: found.next.map(|name| name.to_string()).unwrap_or_default(),
    })
}

pub(super) async fn configure_stream(
    guard: Guard,
    message: v1::ConfigureStreamRequest,
) -> Result<v1::StreamInfo> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    let patch = message.patch.ok_or_else(|| convert::invalid("the field `patch` is required"))?;
    let patch = convert::config_patch(&patch)?;
    Ok(convert::stream_info(&guard.configure_stream(&stream, patch).await?))
}

pub(super) async fn trim_stream(
    guard: Guard,
    message: v1::TrimStreamRequest,
) -> Result<v1::TrimStreamResponse> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    let (first, time) = guard.trim_stream(&stream, Offset::new(message.to)).await?;
    Ok(v1::TrimStreamResponse { first_readable: first.get(), time: time.as_micros() })
}

pub(super) async fn delete_stream(
    guard: Guard,
    message: v1::DeleteStreamRequest,
) -> Result<v1::DeleteStreamResponse> {
    let time = guard.delete_stream(&traced_stream(&message.tenant, &message.stream)?).await?;
    Ok(v1::DeleteStreamResponse { time: time.as_micros() })
}

pub(super) async fn commit_cursor(
    guard: Guard,
    message: v1::CommitCursorRequest,
    read_from: Result<Option<ReadOrigin>>,
) -> Result<v1::CursorInfo> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    let cursor = convert::name(CursorName::parse(&message.cursor))?;
    let committed =
        guard.commit_cursor_from(&stream, &cursor, Offset::new(message.offset), read_from?).await?;
    Ok(convert::cursor_info(&committed))
}

pub(super) async fn get_cursor(guard: Guard, message: v1::GetCursorRequest) -> Result<v1::CursorInfo> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    let cursor = convert::name(CursorName::parse(&message.cursor))?;
    let info = guard.cursor(&stream, &cursor, message.as_of.map(HybridTime::from_micros)).await?;
    Ok(convert::cursor_info(&info))
}

pub(super) async fn list_cursors(
    guard: Guard,
    message: v1::ListCursorsRequest,
) -> Result<v1::ListCursorsResponse> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    // Fetch one extra item to find out whether there is another page.
    let limit = page::size(message.page_size).saturating_add(1);
    let found = guard
        .cursors(&stream, &message.page_token, limit, message.as_of.map(HybridTime::from_micros))
        .await?;
    let (cursors, next_page_token) =
        page::page(found, |info| info.cursor.as_str(), message.page_size, &message.page_token)?;
    let cursors = cursors.iter().map(convert::cursor_info).collect();
    Ok(v1::ListCursorsResponse { cursors, next_page_token })
}

pub(super) async fn delete_cursor(
    guard: Guard,
    message: v1::DeleteCursorRequest,
) -> Result<v1::DeleteCursorResponse> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    let cursor = convert::name(CursorName::parse(&message.cursor))?;
    let time = guard.delete_cursor(&stream, &cursor).await?;
    Ok(v1::DeleteCursorResponse { time: time.as_micros() })
}

pub(super) async fn set_fencing_token(
    guard: Guard,
    message: v1::SetFencingTokenRequest,
) -> Result<v1::SetFencingTokenResponse> {
    let stream = traced_stream(&message.tenant, &message.stream)?;
    let expected = convert::token(message.expected.as_ref())?;
    let token = convert::token(message.token.as_ref())?;
    let time = guard.set_fencing_token(&stream, expected, token).await?;
    Ok(v1::SetFencingTokenResponse { time: time.as_micros() })
}

pub(super) async fn allocate_producer(
    guard: Guard,
    _: v1::AllocateProducerRequest,
) -> Result<v1::AllocateProducerResponse> {
    Ok(v1::AllocateProducerResponse { producer_id: guard.allocate_producer().await?.get() })
}

pub(super) async fn create_tenant(guard: Guard, message: v1::CreateTenantRequest) -> Result<v1::TenantInfo> {
    let tenant = convert::name(TenantName::parse(&message.tenant))?;
    Ok(convert::tenant_info(&guard.create_tenant(tenant).await?))
}

pub(super) async fn list_tenants(
    guard: Guard,
    message: v1::ListTenantsRequest,
) -> Result<v1::ListTenantsResponse> {
    let all = guard.tenants().await?;
    let (tenants, next_page_token) =
        page::page(all, |info| info.tenant.as_str(), message.page_size, &message.page_token)?;
    let tenants = tenants.iter().map(convert::tenant_info).collect();
    Ok(v1::ListTenantsResponse { tenants, next_page_token })
}

pub(super) async fn create_restore_point(
    guard: Guard,
    message: v1::CreateRestorePointRequest,
) -> Result<v1::RestorePoint> {
    let name = convert::name(RestorePointName::parse(&message.name))?;
    Ok(convert::restore_point(&guard.create_restore_point(name).await?))
}

pub(super) async fn list_restore_points(
    guard: Guard,
    message: v1::ListRestorePointsRequest,
) -> Result<v1::ListRestorePointsResponse> {
    let all = guard.restore_points().await?;
    let (points, next_page_token) =
        page::page(all, |info| info.name.as_str(), message.page_size, &message.page_token)?;
    let restore_points = points.iter().map(convert::restore_point).collect();
    Ok(v1::ListRestorePointsResponse { restore_points, next_page_token })
}

pub(super) async fn delete_restore_point(
    guard: Guard,
    message: v1::DeleteRestorePointRequest,
) -> Result<v1::DeleteRestorePointResponse> {
    let name = convert::name(RestorePointName::parse(&message.name))?;
    Ok(v1::DeleteRestorePointResponse { time: guard.delete_restore_point(&name).await?.as_micros() })
}
