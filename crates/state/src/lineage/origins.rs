//! The stored origins of a shard's streams, and their encoding.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{DecodeError, HybridTime, Offset, Reader, RestoreMode, StreamId, Writer};

use super::{Origin, Swap};
use crate::excerpt::items_of;

/// The origins of streams and of their predecessors. Creations are not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Origins(BTreeMap<StreamId, Stored>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stored {
    Restored(Swap),
    Unknown(HybridTime),
}

impl Origins {
    pub(super) fn get(&self, stream: StreamId) -> Option<Origin> {
        Some(match *self.0.get(&stream)? {
            Stored::Restored(swap) => Origin::Restored(swap),
            Stored::Unknown(bound) => Origin::Unknown(bound),
        })
    }

    pub(crate) fn insert(&mut self, stream: StreamId, origin: Origin) {
        let stored = match origin {
            Origin::Created => return,
            Origin::Restored(swap) => Stored::Restored(swap),
            Origin::Unknown(bound) => Stored::Unknown(bound),
        };
        self.0.insert(stream, stored);
    }

    pub(crate) fn forget(&mut self, stream: StreamId) {
        self.0.remove(&stream);
    }

    pub(crate) fn excerpt(&self, streams: &BTreeSet<StreamId>) -> Self {
        Self(items_of(&self.0, streams))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.list(&self.0, |out, (stream, origin)| {
            out.u64(stream.get());
            match origin {
                Stored::Unknown(bound) => out.u8(0).time(*bound),
                Stored::Restored(swap) => encode_swap(swap, out),
            }
        });
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let by_stream = reader.sorted(|reader| {
            let stream = StreamId::new(reader.u64()?);
            let origin = match reader.u8()? {
                0 => Stored::Unknown(reader.time()?),
                mode => Stored::Restored(decode_swap(reader, mode)?),
            };
            Ok((stream, origin))
        })?;
        Ok(Self(by_stream))
    }
}

/// The modes by their code, which starts at 1.
const MODES: [RestoreMode; 5] = [
    RestoreMode::Undelete,
    RestoreMode::Replace,
    RestoreMode::Untrim,
    RestoreMode::Copy,
    RestoreMode::Revert,
];

fn encode_swap<'a>(swap: &Swap, out: &'a mut Writer) -> &'a mut Writer {
    let (code, _) = (1..).zip(MODES).find(|(_, mode)| *mode == swap.mode).expect("every mode has a code");
    out.u8(code).time(swap.as_of).time(swap.finished);
    for offset in [swap.base, swap.first, swap.end, swap.tail, swap.decided_end] {
        out.u64(offset.get());
    }
    for stream in [swap.source, swap.live] {
        out.option(stream.as_ref(), |out, stream| _ = out.u64(stream.get()));
    }
    out.bool(swap.continues_live).bool(swap.restores_cursors).bool(swap.is_instant);
    out.option(swap.new_log_time.as_ref(), |out, time| _ = out.time(*time));
    out.option(swap.live_creation.as_ref(), |out, time| _ = out.time(*time))
}

fn decode_swap(reader: &mut Reader<'_>, code: u8) -> Result<Swap, DecodeError> {
    let Some((_, mode)) = (1..).zip(MODES).find(|(own, _)| *own == code) else {
        return reader.invalid(format!("unknown restore mode {code}"));
    };
    Ok(Swap {
        mode,
        as_of: reader.time()?,
        finished: reader.time()?,
        base: Offset::new(reader.u64()?),
        first: Offset::new(reader.u64()?),
        end: Offset::new(reader.u64()?),
        tail: Offset::new(reader.u64()?),
        decided_end: Offset::new(reader.u64()?),
        source: reader.option(Reader::u64)?.map(StreamId::new),
        live: reader.option(Reader::u64)?.map(StreamId::new),
        continues_live: reader.bool()?,
        restores_cursors: reader.bool()?,
        is_instant: reader.bool()?,
        new_log_time: reader.option(Reader::time)?,
        live_creation: reader.option(Reader::time)?,
    })
}
