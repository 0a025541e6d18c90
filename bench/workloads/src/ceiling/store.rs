//! Measures the raw object store through the client that the archive uses.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use duramen_types::{Clock as _, SystemClock};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use object_store::path::Path;
use object_store::{ObjectStore as _, ObjectStoreExt as _};

use super::Store;
use crate::archive::Archive;
use crate::content::{Content, Records};

const OBJECT_BYTES: usize = 64 << 20;
const OBJECT_COUNT: usize = 12;
const CONCURRENCY: usize = 4;

/// Uploads objects, reads them back and deletes them.
#[expect(clippy::cast_precision_loss, reason = "a report has fewer digits than that")]
pub async fn measure(archive: &Archive) -> Result<Store> {
    let store = archive.store()?;
    let value = Records::new(Content::Random, 1 << 20, 11).next().value.clone().unwrap_or_default();
    let object = Bytes::from(value.repeat(OBJECT_BYTES / value.len()));
    let paths: Vec<Path> = (0..OBJECT_COUNT).map(|number| Path::from(format!("ceiling/{number}"))).collect();
    let mib_per_second =
        |clock: SystemClock| ((OBJECT_BYTES * OBJECT_COUNT) >> 20) as f64 / clock.monotonic().as_secs_f64();

    let clock = SystemClock::new();
    stream::iter(&paths)
        .map(|path| store.put(path, object.clone().into()))
        .buffer_unordered(CONCURRENCY)
        .try_for_each(|_| async { Ok(()) })
        .await?;
    let put = mib_per_second(clock);

    let clock = SystemClock::new();
    stream::iter(&paths)
        .map(|path| async {
            let mut body = store.get(path).await?.into_stream();
            while body.try_next().await?.is_some() {}
            Ok::<_, object_store::Error>(())
        })
        .buffer_unordered(CONCURRENCY)
        .try_for_each(|()| async { Ok(()) })
        .await?;
    let get = mib_per_second(clock);

    for path in &paths {
        store.delete(path).await?;
    }
    Ok(Store { put_mib_per_second: put, get_mib_per_second: get })
}

/// The size and the time of one download of all segments, with as much in flight as one Kafka consumer may have.
pub async fn download_segments(archive: &Archive) -> Result<(u64, Duration)> {
    const RANGE_BYTES: u64 = 512 << 10;
    const REQUESTS: usize = 64;
    let store = archive.store()?;
    let mut objects: Vec<_> = store.list(None).try_collect().await?;
    objects.retain(|object| object.location.as_ref().contains("/segments/"));
    let ranges = objects.iter().flat_map(|object| {
        let starts = (0..object.size).step_by(RANGE_BYTES as usize);
        starts.map(|start| (&object.location, start..object.size.min(start + RANGE_BYTES)))
    });
    let clock = SystemClock::new();
    stream::iter(ranges)
        .map(|(path, range)| store.get_range(path, range))
        .buffer_unordered(REQUESTS)
        .try_for_each(|_| async { Ok(()) })
        .await?;
    Ok((objects.iter().map(|object| object.size).sum(), clock.monotonic()))
}
