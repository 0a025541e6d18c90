//! `read --all-partitions` and `read --decode`, which are searches without conditions. With `--follow`, each further search starts where
//! the last one ended.

use std::time::Duration;

use duramen_client::{Client, ReadFrom, ReadOptions, SearchOptions};
use duramen_types::{Offset, ReadView};
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::{Request, SLOW_READ_REASONS, Start, open, partition_note, print_found, warn_of_skipped};
use crate::error::CommandError;
use crate::search;
use crate::wait::{AwaitedResponse, ResponseWaiter};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const CONCURRENT_PARTITIONS: usize = 16;

pub(super) async fn print(
    client: &Client,
    request: &Request,
    waiter: &ResponseWaiter,
) -> Result<(), CommandError> {
    let topic = &request.stream;
    let mut options = SearchOptions::default();
    options.as_of = request.options.as_of;
    options.limit = Some(0);
    options.decode = request.decode;
    options.compacted = request.view == ReadView::Compacted;
    options.partition = (!request.all_partitions).then(|| topic.partition_index());
    let described = search::page(client, topic, &options, waiter).await?;
    if let Some(note) = partition_note(client, request, waiter).await {
        eprintln!("{note}");
    }
    options.from_offsets = match &request.start {
        Start::At(ReadFrom::Earliest) => Vec::new(),
        Start::At(ReadFrom::Tail) => described.offsets.iter().map(|offsets| offsets.end).collect(),
        _ if request.all_partitions => {
            start_offsets(client, request, described.offsets.len(), waiter).await?
        }
        // The node ignores the offsets of the other partitions.
        _ => start_offsets(client, request, 1, waiter).await?.repeat(described.offsets.len()),
    };
    let mut left = request.options.limit_records.unwrap_or(u64::MAX);
    let mut ends = Vec::new();
    while left > 0 {
        options.limit = u32::try_from(left).ok();
        let mut page = search::page(client, topic, &options, waiter).await?;
        if options.page.is_none() {
            if page.topic_version != described.topic_version {
                let what = format!("topic {topic} was restored or recreated, or its only node has restarted");
                return Err(CommandError::failed(
                    "topic_changed",
                    what,
                    "read it again, because offsets may have been reused",
                ));
            }
            ends = page.offsets.iter().map(|offsets| offsets.end).collect();
        }
        // Another node may add some of the records that were appended during the first page.
        page.records
            .retain(|found| ends.get(found.partition as usize).is_some_and(|end| found.offset < *end));
        print_found(&page.records, request.format, request.all_partitions)?;
        left -= page.records.len() as u64;
        options.page = page.next;
        if options.page.is_none() {
            if !request.options.follow {
                break;
            }
            options.from_offsets.clone_from(&ends);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Where a read of each partition alone would start.
async fn start_offsets(
    client: &Client,
    request: &Request,
    partitions: usize,
    waiter: &ResponseWaiter,
) -> Result<Vec<Offset>, CommandError> {
    let options =
        ReadOptions { as_of: request.options.as_of, limit_records: Some(1), ..ReadOptions::default() };
    let start = async |index| {
        let stream = request.stream.partition(index);
        let what = || format!("the start position in {stream}");
        let awaited =
            AwaitedResponse { what: &what, why: &|| SLOW_READ_REASONS.to_owned(), is_change: false };
        let mut reader =
            waiter.wait(awaited, open(client, &stream, &request.start, &options, request.view)).await??;
        Ok::<_, CommandError>((reader.start().await?, reader.skipped_records()))
    };
    let starts: Vec<_> =
        stream::iter(0..).take(partitions).map(start).buffered(CONCURRENT_PARTITIONS).try_collect().await?;
    warn_of_skipped(starts.iter().map(|(_, skipped)| skipped).sum());
    Ok(starts.into_iter().map(|(offset, _)| offset).collect())
}
