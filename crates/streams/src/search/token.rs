//! The token that continues a search, on any node.

use std::collections::BTreeMap;
use std::sync::Arc;

use duramen_api::{Code, Error, Result, SearchQuery, SearchRequest, StreamInfo, TopicPosition};
use duramen_shards::catalog::PartitionInfo;
use duramen_shards::positions::stream_epoch;
use duramen_types::{HybridTime, Offset};

use super::span::Span;
use crate::read::Reads;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PageToken {
    /// All matches before it were returned.
    pub(super) position: TopicPosition,
    /// The end of the search, and the point in time whose topic it sees. The first page fixes them, because they may be relative to now.
    pub(super) before: HybridTime,
    pub(super) as_of: HybridTime,
    /// The start of the cluster's history, which each restore of the cluster changes.
    pub(super) history: HybridTime,
    pub(super) fingerprint: u32,
    pub(super) images: u32,
    pub(super) total_records: u64,
    /// The partitions that an open transaction held back, with their last stable offsets. The position may have passed their later records.
    pub(super) held: BTreeMap<u32, Offset>,
}

impl PageToken {
    /// The checksum covers the conditions, because another search would miss its matches before the position.
    pub(super) fn encode(&self, request: &SearchRequest) -> String {
        let Self { position, before, as_of, history, fingerprint, images, total_records, held } = self;
        let held =
            Vec::from_iter(held.iter().map(|(partition, stable)| format!("{partition}-{stable}"))).join("_");
        let times = [before, as_of, history].map(|time| time.as_micros().to_string()).join(".");
        let fields = format!("{position}.{times}.{fingerprint}.{images}.{total_records}.{held}");
        let SearchQuery { key, header, contains, regex, partition, decode, undecodable, compacted, .. } =
            &request.query;
        let conditions = (key, header, contains, regex, partition, decode, undecodable, compacted);
        let checked = format!("{fields} {} {conditions:?}", request.topic);
        format!("{fields}.{}", crc32fast::hash(checked.as_bytes()))
    }

    pub(super) fn parse(text: &str, request: &SearchRequest) -> Result<Self> {
        let parse = || {
            let mut fields = text.split('.');
            Some(Self {
                position: fields.next()?.parse().ok()?,
                before: HybridTime::from_micros(fields.next()?.parse().ok()?),
                as_of: HybridTime::from_micros(fields.next()?.parse().ok()?),
                history: HybridTime::from_micros(fields.next()?.parse().ok()?),
                fingerprint: fields.next()?.parse().ok()?,
                images: fields.next()?.parse().ok()?,
                total_records: fields.next()?.parse().ok()?,
                held: fields.next()?.split_terminator('_').map(parse_held).collect::<Option<_>>()?,
            })
        };
        parse().filter(|token| token.encode(request) == text).ok_or_else(|| {
            let message =
                "the token doesn't belong to this search; repeat its topic and conditions, or start again";
            Error::new(Code::InvalidArgument, message)
        })
    }
}

fn parse_held(text: &str) -> Option<(u32, Offset)> {
    let (partition, stable) = text.split_once('-')?;
    partition.parse().ok().zip(stable.parse().ok())
}

/// A checksum of the partitions that changes when one is trimmed or replaced. In the compacted view, each compaction pass changes it too.
pub(super) fn fingerprint(partitions: &[PartitionInfo], is_compacted: bool) -> u32 {
    checksum(partitions.iter().flat_map(|PartitionInfo { stream, layout, .. }| {
        let id = if is_compacted { layout.piece_at(stream.first).stream } else { stream.id };
        [id.get(), stream.first.get()]
    }))
}

/// Identifies the images that a search reads. Another image gives its records another log time, and so another position.
pub(super) fn images(spans: &[Arc<Span>]) -> u32 {
    let times = spans.iter().filter_map(|span| span.layout.piece_at(span.stream.first).time);
    checksum(times.map(HybridTime::as_micros))
}

fn checksum(numbers: impl Iterator<Item = u64>) -> u32 {
    crc32fast::hash(&Vec::from_iter(numbers.flat_map(u64::to_le_bytes)))
}

/// Every restore of a topic replaces its `first` partition.
pub(super) async fn topic_version(reads: &Reads, first: &StreamInfo) -> Result<u64> {
    let state = reads.cluster.states().known_of(&first.stream).await?;
    Ok(stream_epoch(&state.get(), reads.local.history.id(), first.id) ^ first.id.get().rotate_left(32))
}
