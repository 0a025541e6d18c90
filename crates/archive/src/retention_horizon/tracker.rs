//! Keeps track of the newest retention horizon, for the manifest logs of one view.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;

use super::Floor;
use crate::{ObjectKey, Result, Store, paths};

#[derive(Debug, Default)]
pub(crate) struct HorizonTracker {
    known: Mutex<Option<Newest>>,
    /// Held while the horizons are listed, so that the shards of a view share one listing.
    loading: tokio::sync::Mutex<()>,
}

#[derive(Debug, Clone)]
struct Newest {
    /// The highest number that exists, or 0.
    number: u64,
    /// The retention horizon with that number, or its predecessor if it is corrupt.
    floor: Option<Arc<Floor>>,
}

impl HorizonTracker {
    /// The newest horizon that has been seen. Only the first call sends requests.
    pub(crate) async fn known(&self, store: &Store) -> Result<Option<Arc<Floor>>> {
        Ok(self.at_least(store, 0).await?.floor)
    }

    /// The horizon that was the newest at some moment during this call. Costs one GET if there is no new one.
    pub(crate) fn check<'a>(&'a self, store: &'a Store) -> BoxFuture<'a, Result<Option<Arc<Floor>>>> {
        Box::pin(async move {
            let mut newest = self.at_least(store, 0).await?;
            while let Some(number) = newest.number.checked_add(1) {
                match Floor::read(store, number).await {
                    Err(error) if error.is_missing() => break,
                    Err(error) if !error.is_unreadable() => return Err(error),
                    _ => newest = self.at_least(store, number).await?,
                }
            }
            Ok(newest.floor)
        })
    }

    /// Forgets a horizon that differs from `floor`, which a listing has just shown. An operator may have deleted or replaced it.
    pub(crate) fn forget_unless(&self, floor: &Floor) {
        self.known
            .lock()
            .take_if(|newest| newest.floor.as_ref().is_none_or(|known| known.nonce != floor.nonce));
    }

    /// Forgets the horizon, because the store may have lost it.
    pub(crate) fn forget(&self) {
        *self.known.lock() = None;
    }

    fn cached(&self, number: u64) -> Option<Newest> {
        self.known.lock().clone().filter(|newest| newest.number >= number)
    }

    /// Returns the newest known horizon, and lists the store unless the cached one has at least this `number`. `number` must be 0, or that
    /// of a horizon which is known to exist.
    fn at_least<'a>(&'a self, store: &'a Store, number: u64) -> BoxFuture<'a, Result<Newest>> {
        Box::pin(async move {
            if let Some(newest) = self.cached(number) {
                return Ok(newest);
            }
            let _loading = self.loading.lock().await;
            if let Some(newest) = self.cached(number) {
                return Ok(newest);
            }
            let number = match store.last(paths::FLOORS).await? {
                Some(ObjectKey::Floor { number: listed }) => listed.max(number),
                _ => number,
            };
            let newest = Newest { number, floor: Floor::readable_up_to(store, number).await?.map(Arc::new) };
            *self.known.lock() = Some(newest.clone());
            Ok(newest)
        })
    }
}
