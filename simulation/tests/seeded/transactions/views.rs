//! Reads the application's topics and offsets, and checks that they match.

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use duramen_api::{Code, Error, ReadFrom, ReadRequest, StreamRef};
use duramen_node::{Node, ViewRequest};
use duramen_restore_core::{ExportFormat, Observer, Streams, Target};
use duramen_simulation::stream_ref;
use duramen_types::batch::{self, Batch};
use duramen_types::{HybridTime, Offset, ReadView};
use futures::FutureExt as _;

use super::application::{OUTPUT, OUTPUT_PARTITIONS, TOTALS, WORKERS, committed_offset};
use crate::placement::site::Site;
use crate::topics::kafka::connect;

#[derive(Debug, PartialEq, Eq)]
pub struct View {
    pub offsets: Vec<u64>,
    /// Sorted.
    pub outputs: Vec<String>,
}

/// Sends a request to random nodes until it succeeds.
pub fn retry<T: Send + 'static, F>(site: &mut Site, what: &str, request: impl Fn(Node) -> F) -> Result<T>
where
    F: Future<Output = Result<T>> + Send + 'static,
{
    let retryable = |error| Error::new(Code::Unavailable, format!("{error:#}"));
    let request = |node| request(node).map(move |result| result.map_err(retryable)).boxed();
    // Most failures only mean that another node is the leader.
    for _ in 0..20 {
        if let Ok(response) = site.ask(what, &request)? {
            return Ok(response);
        }
    }
    site.retry(what, &request)
}

pub fn partition(topic: &str, index: u32) -> StreamRef {
    let topic = stream_ref(topic);
    StreamRef { name: topic.name.partition(index), ..topic }
}

pub fn values_of(stored: Bytes) -> Result<Vec<String>> {
    let records = Batch::from_trusted(stored)?.records(Offset::ZERO)?;
    records
        .iter()
        .map(|record| Ok(String::from_utf8_lossy(record?.value.unwrap_or_default()).into_owned()))
        .collect()
}

/// Whether an open transaction holds records of the stream back.
pub fn is_held(site: &mut Site, stream: &StreamRef) -> Result<bool> {
    retry(site, "the stable offset", |node| {
        let request = read_request(stream, ReadFrom::Tail, None);
        async move {
            let stable = node.read(request.clone()).await?.position();
            Ok(stable < node.describe_stream(&request.stream).await?.next)
        }
    })
}

fn read_request(stream: &StreamRef, from: ReadFrom, as_of: Option<HybridTime>) -> ReadRequest {
    ReadRequest {
        stream: stream.clone(),
        from,
        max_records: None,
        max_bytes: None,
        follow: false,
        as_of,
        seen: HybridTime::ZERO,
    }
}

/// The committed values in the compacted view, each with its log time.
pub fn read(
    site: &mut Site,
    stream: &StreamRef,
    as_of: Option<HybridTime>,
) -> Result<Vec<(HybridTime, String)>> {
    retry(site, "a read", |node| {
        let request = read_request(stream, ReadFrom::Earliest, as_of);
        async move {
            let mut session = node.read_view(request, ViewRequest::new(ReadView::Compacted, None)).await?;
            let mut values = Vec::new();
            while let Some(read) = session.next().await.transpose()? {
                values.extend(
                    values_of(batch::normalise(read.batch)?.1)?.into_iter().map(|value| (read.time, value)),
                );
            }
            Ok(values)
        }
    })
}

impl View {
    /// Fails unless each consumed record has both of its outputs exactly once, and the total is that of the last one.
    pub fn check(site: &mut Site, as_of: Option<HybridTime>) -> Result<Self> {
        let client_id = as_of
            .map(|time| format!("as-of-{}", duramen_text::when::format(time).replace(['-', ':'], "")))
            .unwrap_or_default();
        let offsets = retry(site, "the offsets", |node| {
            let client_id = client_id.clone();
            async move {
                let session = connect(&node).await?;
                Ok(vec![
                    committed_offset(&session, &client_id, 0).await?,
                    committed_offset(&session, &client_id, 1).await?,
                ])
            }
        })?;
        let mut outputs = Vec::new();
        for index in 0..OUTPUT_PARTITIONS {
            outputs.extend(read(site, &partition(OUTPUT, index), as_of)?.into_iter().map(|(_, value)| value));
        }
        outputs.sort();
        let consumed = |worker: usize| (0..offsets[worker]).map(move |offset| format!("{worker} {offset}"));
        let mut expected =
            Vec::from_iter((0..WORKERS.len()).flat_map(|worker| consumed(worker).chain(consumed(worker))));
        expected.sort();
        ensure!(
            outputs == expected,
            "as of {as_of:?}, the offsets are {offsets:?}, but the outputs are {outputs:?}"
        );

        let totals =
            Vec::from_iter(read(site, &stream_ref(TOTALS), as_of)?.into_iter().map(|(_, value)| value));
        let last_total =
            |worker: usize| totals.iter().rfind(|total| total.starts_with(&worker.to_string())).cloned();
        let is_right = totals.iter().all(|total| expected.contains(total))
            && (0..WORKERS.len()).all(|worker| last_total(worker) == consumed(worker).next_back());
        ensure!(is_right, "as of {as_of:?}, the offsets are {offsets:?}, but the totals are {totals:?}");
        Ok(Self { offsets, outputs })
    }
}

/// The sorted outputs in an export.
pub fn export(site: &Site, target: &Target) -> Result<Vec<String>> {
    let streams = Streams::One { tenant: stream_ref(OUTPUT).tenant, stream: stream_ref(OUTPUT).name };
    let store = site.cluster.operator_store();
    let branch = site.cluster.branch();
    let observer = Observer::default();
    let mut lines = Vec::new();
    let export = duramen_restore_core::export(
        &store,
        &branch,
        target,
        &streams,
        ExportFormat::Jsonl,
        &mut lines,
        &observer,
    );
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()?
        .block_on(export)
        .context("the export")?;
    let mut values = Vec::new();
    for line in str::from_utf8(&lines)?.lines() {
        values.extend(serde_json::from_str::<serde_json::Value>(line)?["value"].as_str().map(str::to_owned));
    }
    values.sort();
    Ok(values)
}
