//! The transactions that have written to a shard, and have no marker yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use duramen_types::kafka::CommittedOffset;
use duramen_types::transaction::{Ticket, TransactionKey};
use duramen_types::{
    CursorName, DecodeError, HybridTime, Offset, ProducerId, Reader, ShardId, StreamId, Writer,
};

use crate::limits::TICKET_LIFETIME;
use crate::{Rejection, Stream};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PendingCursor {
    pub(super) offset: Option<CommittedOffset>,
    pub(super) written: HybridTime,
}

impl PendingCursor {
    /// Whether the stored cursor was written later.
    pub(super) fn is_superseded_in(&self, stream: &Stream, name: &CursorName) -> bool {
        stream.cursors.get(name).is_some_and(|stored| stored.committed > self.written)
    }
}

/// What one transaction has written to one stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Writes {
    pub(super) offsets: Option<Range<Offset>>,
    pub(super) cursors: BTreeMap<CursorName, PendingCursor>,
}

impl Writes {
    /// The offset from which they hold readers back.
    pub(super) fn first(&self) -> Offset {
        self.offsets.as_ref().map_or(Offset::MAX, |offsets| offsets.start)
    }

    pub(super) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.option(self.offsets.as_ref(), |out, offsets| {
            _ = out.u64(offsets.start.get()).u64(offsets.end.get())
        });
        out.list(&self.cursors, |out, (name, pending)| {
            out.text(name.as_str())
                .option(pending.offset.as_ref(), |out, offset| offset.encode(out))
                .time(pending.written)
        })
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let offsets = reader.option(|reader| Ok(Offset::new(reader.u64()?)..Offset::new(reader.u64()?)))?;
        let cursors = reader.sorted(|reader| {
            Ok((
                reader.parsed()?,
                PendingCursor { offset: reader.option(CommittedOffset::decode)?, written: reader.time()? },
            ))
        })?;
        Ok(Self { offsets, cursors })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OpenTransaction {
    pub coordinator: ShardId,
    pub opened: HybridTime,
    pub(super) writes: BTreeMap<StreamId, Writes>,
}

impl OpenTransaction {
    /// The streams in which it has records or pending cursors, or had them until an untrim. They may be deleted.
    pub fn streams(&self) -> impl Iterator<Item = StreamId> {
        self.writes.keys().copied()
    }

    /// The streams in which it has records, each with the first offset.
    pub fn records(&self) -> impl Iterator<Item = (StreamId, Offset)> {
        self.writes.iter().filter_map(|(id, writes)| Some((*id, writes.offsets.as_ref()?.start)))
    }

    /// The names of its pending cursors, with repetitions.
    pub fn groups(&self) -> impl Iterator<Item = &CursorName> {
        self.writes.values().flat_map(|writes| writes.cursors.keys())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OpenTransactions {
    by_key: BTreeMap<TransactionKey, OpenTransaction>,
    /// One item for each [`Writes`], with its first offset.
    by_stream: BTreeSet<(StreamId, Offset, TransactionKey)>,
    /// Each producer's highest finished number and the time of its last marker, for as long as a ticket may be that old.
    finished: BTreeMap<ProducerId, (u64, HybridTime)>,
    /// When `finished` was last pruned.
    pruned: HybridTime,
}

impl OpenTransactions {
    pub const fn all(&self) -> &BTreeMap<TransactionKey, OpenTransaction> {
        &self.by_key
    }

    /// The transactions of a stream by their first offset, which is [`Offset::MAX`] if one has only pending cursors.
    pub fn of_stream(&self, id: StreamId) -> impl Iterator<Item = (Offset, TransactionKey)> {
        let lowest = TransactionKey { producer: ProducerId::new(0), number: 0 };
        let items = self.by_stream.range((id, Offset::ZERO, lowest)..);
        items.take_while(move |(stream, ..)| *stream == id).map(|(_, first, key)| (*first, *key))
    }

    pub fn has_pending_cursor(&self, id: StreamId, cursor: &CursorName) -> bool {
        let mut writes = self.of_stream(id).filter_map(|(_, key)| self.by_key.get(&key)?.writes.get(&id));
        writes.any(|writes| writes.cursors.contains_key(cursor))
    }

    pub fn has_producer(&self, producer: ProducerId) -> bool {
        self.highest_number(producer).is_some()
    }

    fn highest_number(&self, producer: ProducerId) -> Option<u64> {
        let (key, _) = self.by_key.range(..=TransactionKey { producer, number: u64::MAX }).next_back()?;
        (key.producer == producer).then_some(key.number)
    }

    /// Rejects a ticket that has expired, or whose transaction is finished or superseded.
    pub(super) fn check(&self, ticket: &Ticket, time: HybridTime) -> Result<(), Rejection> {
        let TransactionKey { producer, number } = ticket.key;
        let is_stale = time.since(ticket.issued) > TICKET_LIFETIME
            || self.highest_number(producer) > Some(number)
            || self.finished.get(&producer).is_some_and(|(finished, _)| *finished >= number);
        if is_stale { Err(Rejection::StaleCoordinator) } else { Ok(()) }
    }

    pub(super) fn add_records(
        &mut self,
        ticket: &Ticket,
        time: HybridTime,
        id: StreamId,
        offsets: Range<Offset>,
    ) {
        self.write(ticket, time, id, |writes| {
            writes.offsets = Some(writes.first().min(offsets.start)..offsets.end)
        });
    }

    pub(super) fn add_cursor(
        &mut self,
        ticket: &Ticket,
        id: StreamId,
        name: &CursorName,
        pending: PendingCursor,
    ) {
        self.write(ticket, pending.written, id, |writes| _ = writes.cursors.insert(name.clone(), pending));
    }

    fn write(&mut self, ticket: &Ticket, time: HybridTime, id: StreamId, change: impl FnOnce(&mut Writes)) {
        let new = OpenTransaction { coordinator: ticket.coordinator, opened: time, writes: BTreeMap::new() };
        let writes = self.by_key.entry(ticket.key).or_insert(new).writes.entry(id).or_default();
        self.by_stream.remove(&(id, writes.first(), ticket.key));
        change(writes);
        self.by_stream.insert((id, writes.first(), ticket.key));
    }

    pub(super) fn finish(&mut self, key: TransactionKey, time: HybridTime) -> Option<OpenTransaction> {
        let ended = self.by_key.remove(&key)?;
        for (id, writes) in &ended.writes {
            let was_indexed = self.by_stream.remove(&(*id, writes.first(), key));
            assert!(was_indexed, "stream {id} lacks its open transaction {key:?}");
        }
        if time.since(self.pruned) > TICKET_LIFETIME {
            self.finished.retain(|_, (_, marked)| time.since(*marked) <= TICKET_LIFETIME);
            self.pruned = time;
        }
        let finished = self.finished.entry(key.producer).or_default();
        *finished = (finished.0.max(key.number), time);
        Some(ended)
    }

    /// Drops the pending cursors that a marker would ignore, before the stream's deletion removes the later commits.
    pub(crate) fn drop_superseded_cursors(&mut self, id: StreamId, stream: &Stream) {
        for writes in self.by_key.values_mut().filter_map(|open| open.writes.get_mut(&id)) {
            writes.cursors.retain(|name, pending| !pending.is_superseded_in(stream, name));
        }
    }

    /// Gives a stream's writes to its successor. Empty ones stay behind, so that a restore of the stream finds the transaction.
    pub(super) fn move_stream(&mut self, from: StreamId, to: StreamId) {
        for (first, key) in Vec::from_iter(self.of_stream(from)) {
            self.by_stream.remove(&(from, first, key));
            self.by_stream.insert((from, Offset::MAX, key));
            self.by_stream.insert((to, first, key));
            let open = self.by_key.get_mut(&key).expect("only open transactions are indexed");
            let writes = open.writes.insert(from, Writes::default());
            open.writes.extend(writes.map(|writes| (to, writes)));
        }
    }

    fn new(by_key: BTreeMap<TransactionKey, OpenTransaction>) -> Self {
        let mut by_stream = BTreeSet::new();
        for (key, open) in &by_key {
            by_stream.extend(open.writes.iter().map(|(id, writes)| (*id, writes.first(), *key)));
        }
        Self { by_key, by_stream, ..Self::default() }
    }

    pub(super) fn excerpt(&self, streams: &BTreeSet<StreamId>) -> Self {
        let keys = BTreeSet::from_iter(streams.iter().flat_map(|id| self.of_stream(*id)).map(|(_, key)| key));
        let part = |key| {
            let open = self.by_key.get(&key)?;
            let selected = open.writes.iter().filter(|(id, _)| streams.contains(id));
            let writes = selected.map(|(id, writes)| (*id, writes.clone())).collect();
            Some((key, OpenTransaction { writes, ..*open }))
        };
        Self::new(keys.into_iter().filter_map(part).collect())
    }

    pub(super) fn encode(&self, out: &mut Writer) {
        out.list(&self.by_key, |out, (key, open)| {
            key.encode(out).u16(open.coordinator.get()).time(open.opened);
            out.list(&open.writes, |out, (id, writes)| writes.encode(out.u64(id.get())))
        });
        out.list(&self.finished, |out, (producer, (number, marked))| {
            out.u64(producer.get()).u64(*number).time(*marked)
        });
        out.time(self.pruned);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let by_key = reader.sorted(|reader| {
            let key = TransactionKey::decode(reader)?;
            let coordinator = ShardId::new(reader.u16()?);
            let opened = reader.time()?;
            let writes =
                reader.sorted(|reader| Ok((StreamId::new(reader.u64()?), Writes::decode(reader)?)))?;
            Ok((key, OpenTransaction { coordinator, opened, writes }))
        })?;
        let finished =
            reader.sorted(|reader| Ok((ProducerId::new(reader.u64()?), (reader.u64()?, reader.time()?))))?;
        Ok(Self { finished, pruned: reader.time()?, ..Self::new(by_key) })
    }
}
