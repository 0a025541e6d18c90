//! Point-in-time queries of streams and cursors.

use duramen_proto::v1;
use duramen_types::{CursorName, HybridTime, StreamName};

use crate::retry::Effect;
use crate::{Client, CursorInfo, Error, Page, StreamInfo};

/// A view of a tenant's streams and cursors at a point in time. Create one with [`Client::as_of`].
///
/// It includes streams and cursors that were deleted later. To read records at a point in time, use
/// [`ReadOptions::as_of`](crate::ReadOptions::as_of).
#[derive(Debug, Clone, Copy)]
pub struct Past<'a> {
    client: &'a Client,
    time: HybridTime,
}

impl Client {
    /// Returns a view of the tenant's streams and cursors at `time`.
    pub const fn as_of(&self, time: HybridTime) -> Past<'_> {
        Past { client: self, time }
    }
}

impl Past<'_> {
    fn time(&self) -> Option<u64> {
        Some(self.time.as_micros())
    }

    /// Describes the stream that had this name at that time.
    pub async fn describe_stream(&self, stream: &StreamName) -> Result<StreamInfo, Error> {
        const CALL: &str = "describing a stream as it was";
        let request = v1::DescribeStreamRequest {
            tenant: self.client.tenant().to_string(),
            stream: stream.to_string(),
            as_of: self.time(),
        };
        let info = self
            .client
            .call(CALL, Effect::None, request, |mut log, request| async move {
                log.describe_stream(request).await
            })
            .await?;
        StreamInfo::from_proto(CALL, Effect::None, info)
    }

    /// Lists the streams that existed at that time, like [`Client::list_streams`].
    pub async fn list_streams(
        &self,
        prefix: &str,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<StreamInfo>, Error> {
        const CALL: &str = "listing streams as they were";
        let request = v1::ListStreamsRequest {
            tenant: self.client.tenant().to_string(),
            prefix: prefix.to_owned(),
            page_size,
            page_token: page.unwrap_or_default().to_owned(),
            as_of: self.time(),
        };
        let list =
            self.client
                .call(CALL, Effect::None, request, |mut log, request| async move {
                    log.list_streams(request).await
                })
                .await?;
        let streams = list.streams.into_iter().map(|info| StreamInfo::from_proto(CALL, Effect::None, info));
        Ok(Page::new(streams.collect::<Result<_, _>>()?, list.next_page_token))
    }

    /// Reads a cursor, with the lag that it had at that time.
    pub async fn get_cursor(&self, stream: &StreamName, cursor: &CursorName) -> Result<CursorInfo, Error> {
        let request = v1::GetCursorRequest {
            tenant: self.client.tenant().to_string(),
            stream: stream.to_string(),
            cursor: cursor.to_string(),
            as_of: self.time(),
        };
        let info = self
            .client
            .call("reading a cursor as it was", Effect::None, request, |mut log, request| async move {
                log.get_cursor(request).await
            })
            .await?;
        Ok(info.into())
    }

    /// Lists the cursors that a stream had at that time, like [`Client::list_cursors`].
    pub async fn list_cursors(
        &self,
        stream: &StreamName,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<CursorInfo>, Error> {
        let request = v1::ListCursorsRequest {
            tenant: self.client.tenant().to_string(),
            stream: stream.to_string(),
            page_size,
            page_token: page.unwrap_or_default().to_owned(),
            as_of: self.time(),
        };
        let list = self
            .client
            .call("listing cursors as they were", Effect::None, request, |mut log, request| async move {
                log.list_cursors(request).await
            })
            .await?;
        Ok(Page::new(list.cursors.into_iter().map(Into::into).collect(), list.next_page_token))
    }
}
