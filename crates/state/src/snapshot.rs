//! The encoding of a shard's state, used for archived snapshots and local checkpoints.
//!
//! ```text
//! magic "DURSTATE" | version u32 | body | crc32 u32 (of everything before it)
//! body = shard u16 | feature level u16 | applied option (index u64, term u64) | time u64 | chain 32 | user end u64
//!      | terms: count, (term u64, first u64)…  | rescued: count, (stream u64, term u64, index u64)…
//!      | tenants: count, (text, created u64)… | restore points: count, (text, time u64)…
//!      | streams: count, stream… | windows: count, window… | restores and journal | Kafka state | downtime | restarts | compaction
//!      | placement | transactions | references | mirrors | record ages | commit history | origins | evicted facts | mirror cycles
//! window = term u64 | scope | state u8 | ended option u64 | refused u64
//!        | rescued: count, (stream u64, tenant text, name text, first u64, records u64)…
//! stream = id u64 | tenant text | name text | config | created u64 | last append u64 | next u64 | trimmed u64
//!        | appended bytes u64 | token option text | cursors: count, (text, offset u64, committed u64)…
//!        | producers: count, (id u64, epoch u16, last seen u64, batches: u8, (sequence u32, records u32, base u64, time u64)…)…
//! ```
//!
//! That is version 11. A shard without the last five parts is written as version 10, one without mirrors as 9, one without references as 8,
//! and one without transactions as 7.
//! One without compaction state and a placement map is written as version 6, one without downtime and restarts as version 5, and one
//! without Kafka state as version 4, which omit those parts.
//! A state at the base feature level is written as version 3, which has no level, restores or journal. If it has no
//! windows, it is written as version 2, which has no window list either. Version 1 has no times for remembered batches. It can still be
//! read, and each batch then gets the time at which its producer was last seen.
//!
//! Integers are little-endian. Every list is sorted by key and has no duplicates, so equal states encode to equal bytes. Any input that
//! decodes is re-encoded to the same bytes, except that version 1 is re-encoded as version 2.

mod restores;

use std::collections::VecDeque;

use duramen_types::placement::StoredPlacement;
use duramen_types::{
    CursorName, DecodeError, EntryId, FeatureLevel, FencingToken, Hash, HybridTime, Index, NameError, Offset,
    ProducerId, Reader, RestorePointName, ShardId, StreamConfig, StreamId, StreamName, TenantName, Term,
    WindowScope, Writer,
};

use crate::lineage::{EvictedFacts, Origins};
use crate::record_ages::RecordAges;
use crate::transactions::CommitHistory;
use crate::{
    Compaction, Cursor, Downtime, KafkaState, Mirrors, ProducerState, REMEMBERED_BATCHES, References,
    RememberedBatch, Rescued, ShardState, Stream, Transactions, Window, WindowState,
};

const FORMAT_NAME: &str = "shard state";
const MAGIC: &[u8; 8] = b"DURSTATE";
const VERSION: u32 = 11;
const VERSION_OF_LEVEL_3: u32 = 10;
const VERSION_WITHOUT_MIRRORS: u32 = 9;
const VERSION_WITHOUT_REFERENCES: u32 = 8;
const VERSION_WITHOUT_TRANSACTIONS: u32 = 7;
const VERSION_WITHOUT_COMPACTION: u32 = 6;
const VERSION_WITHOUT_DOWNTIME: u32 = 5;
const VERSION_WITHOUT_KAFKA: u32 = 4;
const VERSION_WITHOUT_LEVEL: u32 = 3;
const VERSION_WITHOUT_WINDOWS: u32 = 2;
/// The version of older archived snapshots, which have no times for remembered batches.
const VERSION_WITHOUT_BATCH_TIMES: u32 = 1;
const CRC_LEN: usize = 4;
/// The encoded size of a stream with one-character names and empty lists.
const MIN_STREAM_LEN: usize = 69;

impl ShardState {
    /// Encodes the state. Equal states encode to equal bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::with_capacity(256 + self.streams.len() * 128);
        let version = match self.level {
            FeatureLevel::BASE if self.windows.is_empty() => VERSION_WITHOUT_WINDOWS,
            FeatureLevel::BASE => VERSION_WITHOUT_LEVEL,
            _ if needs_version_11(self) => VERSION,
            _ if !self.mirrors.is_empty() => VERSION_OF_LEVEL_3,
            _ if !self.references.is_empty() => VERSION_WITHOUT_MIRRORS,
            _ if !self.transactions.is_empty() => VERSION_WITHOUT_REFERENCES,
            _ if needs_version_7(self) => VERSION_WITHOUT_TRANSACTIONS,
            _ if self.kafka.is_empty() => VERSION_WITHOUT_KAFKA,
            _ if !needs_version_6(self) => VERSION_WITHOUT_DOWNTIME,
            _ => VERSION_WITHOUT_COMPACTION,
        };
        out.put(MAGIC).u32(version).u16(self.shard.get());
        if version > VERSION_WITHOUT_LEVEL {
            out.u16(self.level.get());
        }
        out.option(self.applied.as_ref(), |out, id| {
            out.u64(id.index.get()).u64(id.term.get());
        });
        out.u64(self.time.as_micros()).put(self.chain.as_bytes()).u64(self.user_end.get());
        out.count(self.terms.len());
        for (term, first) in &self.terms {
            out.u64(term.get()).u64(first.get());
        }
        out.count(self.rescued.len());
        for (stream, term, index) in &self.rescued {
            out.u64(stream.get()).u64(term.get()).u64(index.get());
        }
        out.count(self.tenants.len());
        for (tenant, created) in &self.tenants {
            out.short_bytes(tenant.as_str().as_bytes()).u64(created.as_micros());
        }
        out.count(self.restore_points.len());
        for (name, time) in &self.restore_points {
            out.short_bytes(name.as_str().as_bytes()).u64(time.as_micros());
        }
        out.count(self.streams.len());
        for (id, stream) in &self.streams {
            out.u64(id.get());
            encode_stream(stream, &mut out);
        }
        if version > VERSION_WITHOUT_WINDOWS {
            out.count(self.windows.len());
            for (term, window) in &self.windows {
                encode_window(window, out.u64(term.get()));
            }
        }
        if version > VERSION_WITHOUT_LEVEL {
            restores::encode(self, &mut out);
        }
        if version > VERSION_WITHOUT_KAFKA {
            self.kafka.encode(&mut out);
        }
        if version > VERSION_WITHOUT_DOWNTIME {
            self.downtime.encode(&mut out);
            self.kafka.epochs.encode_restarts(&mut out);
            self.kafka.groups.encode_activations(&mut out);
        }
        if version > VERSION_WITHOUT_COMPACTION {
            self.compaction.encode(&mut out);
            out.option(self.placement.as_ref(), |out, placement| _ = placement.encode(out));
        }
        if version > VERSION_WITHOUT_TRANSACTIONS {
            self.transactions.encode(&mut out);
        }
        if version > VERSION_WITHOUT_REFERENCES {
            self.references.encode(&mut out);
        }
        if version > VERSION_WITHOUT_MIRRORS {
            self.mirrors.encode(&mut out);
        }
        if version > VERSION_OF_LEVEL_3 {
            self.record_ages.encode(&mut out);
            self.commit_history.encode(&mut out);
            self.origins.encode(&mut out);
            self.evicted_facts.encode(&mut out);
            self.mirrors.encode_cycles(&mut out);
        }
        let mut bytes = out.into_bytes();
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the output of [`ShardState::encode`]. Any corruption is an error.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let body_len = bytes.len().checked_sub(CRC_LEN);
        let Some((body, crc)) = body_len.and_then(|len| bytes.split_at_checked(len)) else {
            return Err(DecodeError::Truncated { what: FORMAT_NAME, at: 0, needed: CRC_LEN });
        };
        let mut reader = Reader::new(FORMAT_NAME, body);
        if reader.array()? != *MAGIC {
            return reader.invalid("the magic number is not DURSTATE");
        }
        let stored = Reader::new(FORMAT_NAME, crc).u32()?;
        let computed = crc32fast::hash(body);
        if stored != computed {
            return Err(DecodeError::Checksum { what: FORMAT_NAME, stored, computed });
        }
        let version = reader.u32()?;
        if !(VERSION_WITHOUT_BATCH_TIMES..=VERSION).contains(&version) {
            return Err(DecodeError::Version { what: FORMAT_NAME, found: version, supported: VERSION });
        }
        let state = decode_body(&mut reader, version)?;
        reader.finish()?;
        Ok(state)
    }
}

fn decode_body(reader: &mut Reader<'_>, version: u32) -> Result<ShardState, DecodeError> {
    let mut state = ShardState::new(ShardId::new(reader.u16()?));
    if version > VERSION_WITHOUT_LEVEL {
        state.level = FeatureLevel::stored(FORMAT_NAME, reader.u16()?.into())?;
    }
    state.applied = reader
        .option(|reader| Ok(EntryId { index: Index::new(reader.u64()?), term: Term::new(reader.u64()?) }))?;
    state.time = time(reader)?;
    state.chain = Hash::from_bytes(reader.array()?);
    state.user_end = Index::new(reader.u64()?);
    state.terms =
        decode_sorted(reader, 16, |reader| Ok((Term::new(reader.u64()?), Index::new(reader.u64()?))))?;
    check_terms(reader, &state)?;
    let rescued = decode_sorted(reader, 24, |reader| {
        let stream = StreamId::new(reader.u64()?);
        Ok(((stream, Term::new(reader.u64()?), Index::new(reader.u64()?)), ()))
    })?;
    state.rescued = rescued.into_iter().map(|(origin, ())| origin).collect();
    state.tenants =
        decode_sorted(reader, 11, |reader| Ok((name(reader, TenantName::parse)?, time(reader)?)))?
            .into_iter()
            .collect();
    state.restore_points =
        decode_sorted(reader, 11, |reader| Ok((name(reader, RestorePointName::parse)?, time(reader)?)))?
            .into_iter()
            .collect();
    let streams = decode_sorted(reader, MIN_STREAM_LEN, |reader| {
        Ok((StreamId::new(reader.u64()?), decode_stream(reader, version)?))
    })?;
    for (id, stream) in streams.iter().filter(|(_, stream)| !stream.name.is_hidden()) {
        let names = state.names.entry(stream.tenant.clone()).or_default();
        if names.insert(stream.name.clone(), *id).is_some() {
            return reader
                .invalid(format!("two streams of tenant {} are named {}", stream.tenant, stream.name));
        }
    }
    state.streams = streams.into_iter().collect();
    if version > VERSION_WITHOUT_WINDOWS {
        let windows =
            decode_sorted(reader, 62, |reader| Ok((Term::new(reader.u64()?), decode_window(reader)?)))?;
        if windows.is_empty() && version == VERSION_WITHOUT_LEVEL {
            return reader.invalid("version 3 requires at least one provisional window");
        }
        state.windows = windows.into_iter().collect();
    }
    if version > VERSION_WITHOUT_LEVEL {
        restores::decode(reader, &mut state)?;
    }
    if version > VERSION_WITHOUT_KAFKA {
        state.kafka = KafkaState::decode(reader)?;
    }
    if version > VERSION_WITHOUT_DOWNTIME {
        state.downtime = Downtime::decode(reader)?;
        state.kafka.epochs.decode_restarts(reader)?;
        state.kafka.groups.decode_activations(reader)?;
        if version == VERSION_WITHOUT_COMPACTION && !needs_version_6(&state) {
            return reader.invalid("version 6 requires downtime, restarts or activations");
        }
    }
    if version > VERSION_WITHOUT_COMPACTION {
        state.compaction = Compaction::decode(reader, &state.streams)?;
        state.placement = reader.option(StoredPlacement::decode)?;
        if version == VERSION_WITHOUT_TRANSACTIONS && !needs_version_7(&state) {
            return reader.invalid("version 7 requires compaction state or a placement map");
        }
    } else if version > VERSION_WITHOUT_KAFKA && state.kafka.is_empty() {
        return reader.invalid("version 5 requires Kafka state");
    }
    if version > VERSION_WITHOUT_TRANSACTIONS {
        state.transactions = Transactions::decode(reader)?;
        if version == VERSION_WITHOUT_REFERENCES && state.transactions.is_empty() {
            return reader.invalid("version 8 requires transactions");
        }
    }
    if version > VERSION_WITHOUT_REFERENCES {
        state.references = References::decode(reader)?;
        if version == VERSION_WITHOUT_MIRRORS && state.references.is_empty() {
            return reader.invalid("version 9 requires references");
        }
    }
    if version > VERSION_WITHOUT_MIRRORS {
        state.mirrors = Mirrors::decode(reader)?;
        if version == VERSION_OF_LEVEL_3 && state.mirrors.is_empty() {
            return reader.invalid("version 10 requires mirrors");
        }
    }
    if version > VERSION_OF_LEVEL_3 {
        state.record_ages = RecordAges::decode(reader, &state.streams)?;
        state.commit_history = CommitHistory::decode(reader)?;
        state.origins = Origins::decode(reader)?;
        state.evicted_facts = EvictedFacts::decode(reader)?;
        state.mirrors.decode_cycles(reader)?;
        if !needs_version_11(&state) {
            return reader.invalid(
                "version 11 requires record ages, a commit history, origins, evicted facts or mirror cycles",
            );
        }
    }
    Ok(state)
}

fn needs_version_11(state: &ShardState) -> bool {
    !state.record_ages.is_empty()
        || !state.commit_history.is_empty()
        || !state.origins.is_empty()
        || !state.evicted_facts.is_empty()
        || state.mirrors.has_cycles()
}

fn needs_version_7(state: &ShardState) -> bool {
    !state.compaction.is_empty() || state.placement.is_some()
}

fn needs_version_6(state: &ShardState) -> bool {
    state.downtime.end().is_some()
        || state.kafka.epochs.last_restart().is_some()
        || state.kafka.groups.has_activations()
}

/// Decodes a list whose keys are strictly ascending. Each item takes at least `min_item_len` bytes.
fn decode_sorted<K: Ord, V>(
    reader: &mut Reader<'_>,
    min_item_len: usize,
    read: impl Fn(&mut Reader<'_>) -> Result<(K, V), DecodeError>,
) -> Result<Vec<(K, V)>, DecodeError> {
    let count = reader.count(min_item_len)?;
    let mut items: Vec<(K, V)> = Vec::with_capacity(count);
    for _ in 0..count {
        let item = read(reader)?;
        if items.last().is_some_and(|last| last.0 >= item.0) {
            return reader.invalid("a list is not sorted by key");
        }
        items.push(item);
    }
    Ok(items)
}

/// Checks that the terms cover the log from index 0 to the last applied entry, and that each starts after the previous one.
fn check_terms(reader: &Reader<'_>, state: &ShardState) -> Result<(), DecodeError> {
    let starts_at_zero = state.terms.first().is_none_or(|(_, first)| *first == Index::ZERO);
    let ordered = state.terms.is_sorted_by(|(_, one), (_, other)| one < other);
    let reaches_applied = match (state.terms.last(), state.applied) {
        (None, None) => true,
        (Some((term, first)), Some(applied)) => *term == applied.term && *first <= applied.index,
        _ => false,
    };
    if starts_at_zero && ordered && reaches_applied && state.user_end <= state.end() {
        Ok(())
    } else {
        reader.invalid("its terms are inconsistent with the last applied entry")
    }
}

fn encode_stream(stream: &Stream, out: &mut Writer) {
    out.short_bytes(stream.tenant.as_str().as_bytes()).short_bytes(stream.name.as_str().as_bytes());
    stream.config.encode(out);
    out.u64(stream.created.as_micros()).u64(stream.last_append.as_micros());
    out.u64(stream.next.get()).u64(stream.trimmed.get()).u64(stream.appended_bytes);
    out.option(stream.fencing_token.as_ref(), |out, token| {
        out.short_bytes(token.as_str().as_bytes());
    });
    out.count(stream.cursors.len());
    for (cursor, position) in &stream.cursors {
        out.short_bytes(cursor.as_str().as_bytes());
        out.u64(position.offset.get()).u64(position.committed.as_micros());
    }
    out.count(stream.producers.len());
    for (id, producer) in &stream.producers {
        out.u64(id.get()).u16(producer.epoch).u64(producer.last_seen.as_micros());
        out.u8(u8::try_from(producer.batches.len()).expect("at most REMEMBERED_BATCHES are kept"));
        for batch in &producer.batches {
            out.u32(batch.sequence).u32(batch.records).u64(batch.base.get()).u64(batch.time.as_micros());
        }
    }
}

fn decode_stream(reader: &mut Reader<'_>, version: u32) -> Result<Stream, DecodeError> {
    let tenant = name(reader, TenantName::parse)?;
    let stream_name = name(reader, StreamName::parse)?;
    let config = StreamConfig::decode(reader)?;
    let mut stream = Stream::new(tenant, stream_name, config, time(reader)?);
    stream.last_append = time(reader)?;
    stream.next = Offset::new(reader.u64()?);
    stream.trimmed = Offset::new(reader.u64()?);
    if stream.trimmed > stream.next {
        return reader.invalid(format!("stream {} is trimmed beyond its tail", stream.name));
    }
    stream.appended_bytes = reader.u64()?;
    stream.fencing_token = reader.option(|reader| name(reader, FencingToken::parse))?;
    stream.cursors = decode_sorted(reader, 19, |reader| {
        let cursor = name(reader, CursorName::parse)?;
        Ok((cursor, Cursor { offset: Offset::new(reader.u64()?), committed: time(reader)? }))
    })?
    .into_iter()
    .collect();
    if stream.cursors.values().any(|cursor| cursor.offset > stream.next) {
        return reader.invalid(format!("a cursor of stream {} is beyond its tail", stream.name));
    }
    stream.producers = decode_sorted(reader, 35, |reader| {
        Ok((ProducerId::new(reader.u64()?), decode_producer(reader, version)?))
    })?
    .into_iter()
    .collect();
    Ok(stream)
}

fn decode_producer(reader: &mut Reader<'_>, version: u32) -> Result<ProducerState, DecodeError> {
    let epoch = reader.u16()?;
    let last_seen = time(reader)?;
    let count = usize::from(reader.u8()?);
    if count == 0 || count > REMEMBERED_BATCHES {
        return reader.invalid(format!("a producer has an invalid number of remembered batches ({count})"));
    }
    let mut batches = VecDeque::with_capacity(REMEMBERED_BATCHES);
    for _ in 0..count {
        let sequence = reader.u32()?;
        let records = reader.u32()?;
        let base = Offset::new(reader.u64()?);
        let time = if version == VERSION_WITHOUT_BATCH_TIMES { last_seen } else { time(reader)? };
        batches.push_back(RememberedBatch { sequence, records, base, time });
    }
    Ok(ProducerState { epoch, last_seen, batches })
}

fn encode_window(window: &Window, out: &mut Writer) {
    window.scope.encode(out);
    out.u8(match window.state {
        WindowState::Open => 0,
        WindowState::Settled => 1,
        WindowState::GivenUp => 2,
    });
    out.option(window.ended.as_ref(), |out, time| {
        out.u64(time.as_micros());
    });
    out.u64(window.refused).count(window.rescued.len());
    for (id, rescued) in &window.rescued {
        out.u64(id.get()).short_bytes(rescued.tenant.as_str().as_bytes());
        out.short_bytes(rescued.name.as_str().as_bytes()).u64(rescued.first.get()).u64(rescued.records);
    }
}

fn decode_window(reader: &mut Reader<'_>) -> Result<Window, DecodeError> {
    let scope = WindowScope::decode(reader)?;
    let state = match reader.u8()? {
        0 => WindowState::Open,
        1 => WindowState::Settled,
        2 => WindowState::GivenUp,
        other => return reader.invalid(format!("unknown provisional window state {other}")),
    };
    let ended = reader.option(time)?;
    let refused = reader.u64()?;
    let rescued = decode_sorted(reader, 30, |reader| {
        let id = StreamId::new(reader.u64()?);
        let tenant = name(reader, TenantName::parse)?;
        let name = name(reader, StreamName::parse)?;
        Ok((id, Rescued { tenant, name, first: Offset::new(reader.u64()?), records: reader.u64()? }))
    })?;
    Ok(Window { scope, state, ended, refused, rescued: rescued.into_iter().collect() })
}

fn time(reader: &mut Reader<'_>) -> Result<HybridTime, DecodeError> {
    Ok(HybridTime::from_micros(reader.u64()?))
}

fn name<T>(reader: &mut Reader<'_>, parse: fn(&str) -> Result<T, NameError>) -> Result<T, DecodeError> {
    let text = reader.short_text()?;
    parse(text).map_err(|error| DecodeError::invalid(FORMAT_NAME, error.to_string()))
}
