//! Fetches small manifests and segments before the verification reaches them.
//!
//! Prefetching produces no findings. It skips an object that is large, missing or of the wrong size, and the verification then requests
//! that object itself.

use bytes::Bytes;
use duramen_archive::{Listed, ObjectKey, ReadAhead, ShardView, Store, ViewRow};
use futures::TryStreamExt as _;
use futures::stream::BoxStream;
use parking_lot::Mutex;

use crate::Result;

/// The size limit for a prefetched object.
const MAX_PREFETCHED_BYTES: u64 = 256 << 10;

/// Objects in order, each with its content if it was prefetched.
type Prefetched<T> = BoxStream<'static, Result<(T, Option<Bytes>)>>;

/// Lists the objects in a folder of manifests.
pub(super) fn manifests(store: &Store, folder: &str, after: Option<&str>) -> Prefetched<Listed> {
    let listed = store.list(folder, after);
    let store = store.clone();
    ReadAhead::default().run(listed.err_into().map_ok(move |object| {
        let store = store.clone();
        async move {
            let bytes = match &object.key {
                Some(key @ ObjectKey::Manifest { .. }) => fetch(&store, key, object.bytes).await?,
                _ => None,
            };
            Ok((object, bytes))
        }
    }))
}

/// Predicts the segments that the manifests will name from the rows that readers see.
pub(super) struct SegmentPrefetch {
    store: Store,
    rows: Option<ShardView>,
    /// A quick verification reads no blocks, so it prefetches only segments that it would fetch whole anyway.
    is_full: bool,
    /// The mutex only makes this type `Sync`.
    predicted: Option<Mutex<Prefetched<ViewRow>>>,
}

impl SegmentPrefetch {
    pub(super) const fn new(store: Store, rows: Option<ShardView>, is_full: bool) -> Self {
        Self { store, rows, is_full, predicted: None }
    }

    /// Returns the content of the next segment to verify, if it was prefetched.
    pub(super) async fn take(&mut self, row: &ViewRow) -> Result<Option<Bytes>> {
        if self.predicted.is_none() {
            self.predicted = self.rows.as_ref().map(|rows| Mutex::new(self.start_at(rows, row)));
        }
        let Some(predicted) = &mut self.predicted else { return Ok(None) };
        match predicted.get_mut().try_next().await {
            Ok(Some((found, bytes))) if found == *row => Ok(bytes),
            Err(error) if !error.is_damage() => Err(error),
            _ => {
                self.reset();
                Ok(None)
            }
        }
    }

    /// Discards the prediction, because the verification skips a segment.
    pub(super) fn reset(&mut self) {
        self.predicted = None;
    }

    fn start_at(&self, rows: &ShardView, first: &ViewRow) -> Prefetched<ViewRow> {
        let store = self.store.clone();
        let is_full = self.is_full;
        let rows = rows.cursor(first.visible.start, None).until(rows.tip().end);
        ReadAhead::default().run(rows.err_into().map_ok(move |row| {
            let store = store.clone();
            async move {
                let is_wanted = is_full || row.row.is_small();
                let bytes = if is_wanted { fetch(&store, &row.key(), row.row.bytes).await? } else { None };
                Ok((row, bytes))
            }
        }))
    }
}

async fn fetch(store: &Store, key: &ObjectKey, size: u64) -> Result<Option<Bytes>> {
    if size > MAX_PREFETCHED_BYTES {
        return Ok(None);
    }
    match store.get(key, size).await {
        Ok(bytes) => Ok((bytes.len() as u64 == size).then_some(bytes)),
        Err(error) if error.is_damage() => Ok(None),
        Err(error) => Err(error.into()),
    }
}
