//! The history of a stream, and the list of deleted streams.

use std::ops::Range;

use duramen_proto::v1::log_client::LogClient;
use duramen_proto::{RETENTION_HORIZON_HEADER, v1};
use duramen_types::{HybridTime, Offset, StreamConfig, StreamEventKind, StreamId, StreamName};
use tonic::transport::Channel;

use crate::retry::Effect;
use crate::stream_ids::numeric_header;
use crate::{Client, Error, Page, StreamRestore};

/// An event in a stream's history.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamEvent {
    pub stream: String,
    pub id: StreamId,
    /// The kind of the event, or `None` for a kind that only a newer client knows.
    pub kind: Option<StreamEventKind>,
    pub time: HybridTime,
    /// The last time before the event. Restore to it to undo the event.
    pub just_before: HybridTime,
    /// The readable offsets after the event, or before a deletion. For the deletion of a topic, its length is the total of all partitions.
    pub offsets: Range<Offset>,
    /// The tail of the partition that `stream` names, which is always an offset. Only a history from a node of release 0.5.0 or later
    /// has it.
    pub partition_tail: Option<Offset>,
    /// In the list of deleted streams: the deletion precedes the archive's retention horizon, so no restore can undo it. Nodes before
    /// release 0.5.0 don't report that.
    pub is_expired: bool,
    /// The first readable offset before a trim.
    pub trimmed_from: Option<Offset>,
    /// The new settings, if the stream was created or configured.
    pub config: Option<StreamConfig>,
    /// The restore that finished or was cancelled.
    pub restore: Option<StreamRestore>,
}

/// A page of events.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StreamEvents {
    pub page: Page<StreamEvent>,
    /// Earlier events are not listed on any page. It is set only on the last page.
    pub complete_since: Option<HybridTime>,
}

impl Client {
    /// Lists one page of the events of a stream name within the recovery window, newest first. With a `page_size` of 0, the node chooses it.
    pub async fn stream_history(
        &self,
        stream: &StreamName,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<StreamEvents, Error> {
        let call = "reading a stream's history";
        let page_token = page.unwrap_or_default().to_owned();
        let request = v1::GetStreamHistoryRequest {
            tenant: self.tenant().to_string(),
            stream: stream.to_string(),
            page_size,
            page_token,
        };
        let history = self.call(call, Effect::None, request, send_history).await?;
        let mut events = StreamEvents::from_proto(call, history.page.unwrap_or_default())?;
        for (event, details) in events.page.items.iter_mut().zip(history.details) {
            event.partition_tail = Some(Offset::new(details.partition_tail));
            if let Some(restore) = &mut event.restore {
                restore.revert = Some(details.revert);
            }
        }
        Ok(events)
    }

    /// Lists one page of the deletions within the recovery window that no restore has undone, sorted by stream name.
    pub async fn list_deleted_streams(
        &self,
        prefix: &str,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<StreamEvents, Error> {
        let call = "listing deleted streams";
        let page_token = page.unwrap_or_default().to_owned();
        let request = v1::ListDeletedStreamsRequest {
            tenant: self.tenant().to_string(),
            prefix: prefix.to_owned(),
            page_size,
            page_token,
        };
        let (page, horizon) = self
            .call(call, Effect::None, request, |mut log, request| async move {
                let response = log.list_deleted_streams(request).await?;
                let horizon = numeric_header(response.metadata(), RETENTION_HORIZON_HEADER).unwrap_or(0);
                Ok(response.map(|page| (page, HybridTime::from_micros(horizon))))
            })
            .await?;
        let mut events = StreamEvents::from_proto(call, page)?;
        for event in &mut events.page.items {
            event.is_expired = event.just_before < horizon;
        }
        Ok(events)
    }
}

/// Falls back to the method of release 0.4.0, which has no details.
async fn send_history(
    mut log: LogClient<Channel>,
    request: tonic::Request<v1::GetStreamHistoryRequest>,
) -> Result<tonic::Response<v1::TopicHistory>, tonic::Status> {
    let plain = tonic::Request::from_parts(
        request.metadata().clone(),
        request.extensions().clone(),
        request.get_ref().clone(),
    );
    match log.get_topic_history(request).await {
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            let response = log.get_stream_history(plain).await?;
            Ok(response.map(|page| v1::TopicHistory { page: Some(page), details: Vec::new() }))
        }
        response => response,
    }
}

impl StreamEvents {
    fn from_proto(call: &'static str, page: v1::StreamEvents) -> Result<Self, Error> {
        let event = |event: v1::StreamEvent| {
            Ok(StreamEvent {
                kind: event.kind().into(),
                stream: event.stream,
                id: StreamId::new(event.id),
                time: HybridTime::from_micros(event.time),
                just_before: HybridTime::from_micros(event.just_before),
                offsets: Offset::new(event.first_readable)..Offset::new(event.tail),
                partition_tail: None,
                is_expired: false,
                trimmed_from: event.trimmed_from.map(Offset::new),
                config: event.config.map(Into::into),
                restore: event
                    .restore
                    .map(|restore| StreamRestore::from_proto(call, Effect::None, restore))
                    .transpose()?,
            })
        };
        let events = page.events.into_iter().map(event).collect::<Result<_, Error>>()?;
        Ok(Self {
            page: Page::new(events, page.next_page_token),
            complete_since: page.complete_since.map(HybridTime::from_micros),
        })
    }
}
