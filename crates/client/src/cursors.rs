//! Cursors: named consumer positions of a stream.

use duramen_proto::v1;
use duramen_types::{CursorName, HybridTime, Offset, StreamName};

use crate::retry::Effect;
use crate::{Client, CursorInfo, Error, Page};

impl Client {
    /// Sets a cursor to any offset from 0 through the tail, creating the cursor if necessary.
    ///
    /// The commit is retried if its response is lost, so two consumers that share a cursor must not rely on which commit is applied last.
    ///
    /// Fails with `unknown_stream` if a restore has discarded records before `offset` since this client or a clone last read the stream.
    /// The consumer must then read again from its cursor, or it would skip the new records at those offsets.
    pub async fn commit_cursor(
        &self,
        stream: &StreamName,
        cursor: &CursorName,
        offset: Offset,
    ) -> Result<CursorInfo, Error> {
        let request = v1::CommitCursorRequest {
            tenant: self.tenant().to_string(),
            stream: stream.to_string(),
            cursor: cursor.to_string(),
            offset: offset.get(),
        };
        let origin = self.stream_ids().for_commit(self.tenant(), stream, cursor, offset).unwrap_or_default();
        let info = self
            .call("committing a cursor", Effect::Idempotent, request, |mut log, mut request| async move {
                origin.add_to_request(request.metadata_mut());
                log.commit_cursor(request).await
            })
            .await?;
        Ok(info.into())
    }

    /// Reads a cursor.
    pub async fn get_cursor(&self, stream: &StreamName, cursor: &CursorName) -> Result<CursorInfo, Error> {
        self.get_cursor_at("reading a cursor", None, stream, cursor).await
    }

    pub(crate) async fn get_cursor_at(
        &self,
        name: &'static str,
        as_of: Option<HybridTime>,
        stream: &StreamName,
        cursor: &CursorName,
    ) -> Result<CursorInfo, Error> {
        let request = v1::GetCursorRequest {
            tenant: self.tenant().to_string(),
            stream: stream.to_string(),
            cursor: cursor.to_string(),
            as_of: as_of.map(HybridTime::as_micros),
        };
        let info =
            self.call(name, Effect::None, request, |mut log, request| async move {
                log.get_cursor(request).await
            })
            .await?;
        Ok(info.into())
    }

    /// Lists one page of a stream's cursors, with at most `page_size` items. With 0, the node chooses the page size.
    pub async fn list_cursors(
        &self,
        stream: &StreamName,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<CursorInfo>, Error> {
        self.list_cursors_at("listing cursors", None, stream, page_size, page).await
    }

    pub(crate) async fn list_cursors_at(
        &self,
        name: &'static str,
        as_of: Option<HybridTime>,
        stream: &StreamName,
        page_size: u32,
        page: Option<&str>,
    ) -> Result<Page<CursorInfo>, Error> {
        let request = v1::ListCursorsRequest {
            tenant: self.tenant().to_string(),
            stream: stream.to_string(),
            page_size,
            page_token: page.unwrap_or_default().to_owned(),
            as_of: as_of.map(HybridTime::as_micros),
        };
        let list =
            self.call(name, Effect::None, request, |mut log, request| async move {
                log.list_cursors(request).await
            })
            .await?;
        Ok(Page::new(list.cursors.into_iter().map(Into::into).collect(), list.next_page_token))
    }

    /// Deletes a cursor and returns the time of the deletion.
    pub async fn delete_cursor(&self, stream: &StreamName, cursor: &CursorName) -> Result<HybridTime, Error> {
        let request = v1::DeleteCursorRequest {
            tenant: self.tenant().to_string(),
            stream: stream.to_string(),
            cursor: cursor.to_string(),
        };
        let deleted = self
            .call("deleting a cursor", Effect::Once, request, |mut log, request| async move {
                log.delete_cursor(request).await
            })
            .await?;
        self.note_seen(HybridTime::from_micros(deleted.time));
        Ok(HybridTime::from_micros(deleted.time))
    }
}
