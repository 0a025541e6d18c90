//! Point-in-time queries of streams and cursors.

use duramen_types::{CursorName, HybridTime, StreamName};

use crate::{Client, CursorInfo, Error, Page, StreamInfo, TopicInfo};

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
    /// Describes the stream that had this name at that time.
    pub async fn describe_stream(&self, stream: &StreamName) -> Result<StreamInfo, Error> {
        self.client
            .describe_stream_at("describing a stream at an earlier time", Some(self.time), stream)
            .await
    }

    /// Describes the topic that had this name at that time.
    pub async fn describe_topic(&self, topic: &StreamName) -> Result<TopicInfo, Error> {
        self.client.describe_topic_at("describing a topic at an earlier time", Some(self.time), topic).await
    }

    /// Lists the streams that existed at that time, like [`Client::list_streams`].
    pub async fn list_streams(
        &self,
        prefix: &str,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<StreamInfo>, Error> {
        self.client
            .list_streams_at("listing streams at an earlier time", Some(self.time), prefix, page_size, page)
            .await
    }

    /// Reads a cursor, with the lag that it had at that time.
    pub async fn get_cursor(&self, stream: &StreamName, cursor: &CursorName) -> Result<CursorInfo, Error> {
        self.client
            .get_cursor_at("reading a cursor at an earlier time", Some(self.time), stream, cursor)
            .await
    }

    /// Lists the cursors that a stream had at that time, like [`Client::list_cursors`].
    pub async fn list_cursors(
        &self,
        stream: &StreamName,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<CursorInfo>, Error> {
        self.client
            .list_cursors_at("listing cursors at an earlier time", Some(self.time), stream, page_size, page)
            .await
    }
}
