//! Reads a whole partition through each interface, in small steps. Passes may finish in between.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::{Buf as _, Bytes};
use duramen_api::{ReadFrom, ReadRequest, SearchRequest, StreamRef};
use duramen_node::kafka::{FetchLimits, FetchPosition, TopicPartition};
use duramen_node::{Node, ViewRequest};
use duramen_simulation::stream_ref;
use duramen_types::batch::{self, Batch};
use duramen_types::{HybridTime, Offset, ReadView};

use super::TOPIC;
use super::model::Records;
use crate::topics::kafka::{connect, enter};

pub fn partition(index: u32) -> StreamRef {
    let topic = stream_ref(TOPIC);
    StreamRef { name: topic.name.partition(index), ..topic }
}

pub fn decode(served: Bytes) -> Result<Records> {
    let (base, bytes) = batch::normalise(served)?;
    let records = Batch::from_trusted(bytes)?.records(base)?;
    records.iter().map(|record| Ok(record.map(|record| (record.offset.get(), record.to_record()))?)).collect()
}

pub async fn native(
    node: Node,
    index: u32,
    view: ReadView,
    as_of: Option<HybridTime>,
    limit: u64,
) -> Result<Records> {
    let mut records = Records::new();
    let mut from = ReadFrom::Earliest;
    let mut view_time = None;
    let mut time = HybridTime::ZERO;
    loop {
        let request = ReadRequest {
            stream: partition(index),
            from,
            max_records: Some(limit),
            max_bytes: None,
            follow: false,
            as_of,
            seen: HybridTime::ZERO,
        };
        let mut session = node.read_view(request, ViewRequest::new(view, view_time)).await?;
        let before = records.len();
        while let Some(read) = session.next().await.transpose()? {
            assert!(read.time >= time, "log times decrease at offset {}", read.from);
            time = read.time;
            records.extend(
                decode(read.batch)?
                    .into_iter()
                    .filter(|(offset, _)| (read.from..read.end).contains(&Offset::new(*offset))),
            );
        }
        if session.position() == session.extent().bounds()?.1 {
            return Ok(records);
        }
        assert_eq!((records.len() - before) as u64, limit, "the limit counts records");
        from = ReadFrom::Offset(session.position());
        view_time = session.view_time();
    }
}

pub async fn kafka(node: Node, index: u32, mut offset: u64, max_bytes: usize) -> Result<Records> {
    let session = connect(&node).await?;
    let tail = node.describe_stream(&partition(index)).await?.next.get();
    let started = tokio::time::Instant::now();
    let mut records = Records::new();
    while offset < tail {
        let wanted = FetchPosition { offset: offset.cast_signed(), leader_epoch: -1, max_bytes };
        let limits = FetchLimits { max_wait: Duration::ZERO, min_bytes: 1, max_bytes };
        let request = vec![(TopicPartition { topic: TOPIC, index: index.cast_signed() }, wanted)];
        let mut batches = Bytes::from(
            session.client("").fetch(request, limits).await?.partitions.remove(0)?.records.concat(),
        );
        assert!(!batches.is_empty(), "the fetch at offset {offset} returned nothing");
        while let Some(mut length) = batches.get(8..12) {
            let size = 12 + length.get_u32() as usize;
            let found = decode(batches.split_to(size))?.split_off(&offset);
            offset = found.keys().last().expect("every batch advances the consumer") + 1;
            records.extend(found);
        }
    }
    ensure!(started.elapsed() < super::model::DELETE_RETENTION, "a slow consumer may miss a tombstone");
    Ok(records)
}

pub async fn search(
    node: Node,
    index: u32,
    view: ReadView,
    as_of: Option<HybridTime>,
    limit: u64,
) -> Result<Records> {
    let guard = enter(&node).await?;
    let mut request = SearchRequest {
        topic: stream_ref(TOPIC),
        query: Default::default(),
        limit: limit as usize,
        page: None,
    };
    request.query.as_of = as_of;
    request.query.compacted = view == ReadView::Compacted;

    let mut records = Records::new();
    loop {
        let page = guard.search(request.clone()).await?;
        for found in page.records.into_iter().filter(|found| found.position.partition == index) {
            assert!(
                records.insert(found.position.offset.get(), found.record).is_none(),
                "a search repeats a record"
            );
        }
        request.page = page.next_page;
        if request.page.is_none() {
            return Ok(records);
        }
    }
}
