//! The records that restored streams take from their predecessors (ADR 52).
//!
//! Readers need the pieces of each stream. Expiry needs the list of all instant restores, because a position before a restore must keep
//! what the positions after it refer to.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use duramen_types::{
    DecodeError, Gaps, Index, Piece, Reader, RestoreSpec, RetentionPolicy, StreamId, StreamName, TenantName,
    Writer,
};

use crate::Layout;
use crate::excerpt::items_of;

/// The most pieces in the list of restores. It exceeds [`Piece::MAX_PER_STREAM`], so the state just after a restore lists that restore.
const MAX_LISTED_PIECES: usize = 1000;

/// The stored batches that one instant restore refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reference {
    /// The entry that has finished the job, or else the one that has begun it.
    pub index: Index,
    pub tenant: TenantName,
    pub name: StreamName,
    pub has_retention: bool,
    pieces: Vec<Piece>,
}

impl Reference {
    /// `None` if the job refers to no batch.
    pub fn of(index: Index, spec: &RestoreSpec) -> Option<Self> {
        let reference = Self {
            index,
            tenant: spec.tenant.clone(),
            name: spec.name.clone(),
            has_retention: spec.config.retention != RetentionPolicy::default(),
            pieces: spec.extension.pieces.clone(),
        };
        (spec.extension.is_instant && reference.pieces().next().is_some()).then_some(reference)
    }

    /// The pieces that have batches.
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.pieces.iter().filter(|piece| !piece.is_gap() && piece.start < piece.end)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct RestoredRecords {
    /// Where the records are stored, or nothing if they were copied. Trims leave the pieces unchanged, because an untrim needs them.
    pieces: Arc<[Piece]>,
    reverted: Gaps,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct References {
    by_stream: BTreeMap<StreamId, RestoredRecords>,
    /// The latest finished restores, with the oldest one first. Deletions don't change it.
    list: VecDeque<Reference>,
    evicted: Option<Index>,
}

impl References {
    pub fn list(&self) -> impl Iterator<Item = &Reference> {
        self.list.iter()
    }

    /// The index of the newest restore that the list lacks. The state just after that entry lists it, and older ones.
    pub const fn evicted(&self) -> Option<Index> {
        self.evicted
    }

    pub(crate) fn add_to(&self, layout: Layout) -> Layout {
        let Some(restored) = self.by_stream.get(&layout.stream) else { return layout };
        Layout { pieces: Some(Arc::clone(&restored.pieces)), reverted: restored.reverted.clone(), ..layout }
    }

    /// Describes the stream that the entry at `index` swaps in.
    pub(crate) fn swap_in(&mut self, stream: StreamId, index: Index, spec: &RestoreSpec) {
        let extension = &spec.extension;
        let pieces = if extension.is_instant { extension.pieces.as_slice() } else { &[] };
        if !pieces.is_empty() || !extension.reverted.is_empty() {
            self.by_stream.insert(
                stream,
                RestoredRecords { pieces: pieces.into(), reverted: extension.reverted.clone() },
            );
        }
        self.list.extend(Reference::of(index, spec));
        let mut listed: usize = self.list.iter().map(|reference| reference.pieces.len()).sum();
        while let Some(oldest) = self.list.pop_front_if(|_| listed > MAX_LISTED_PIECES) {
            listed -= oldest.pieces.len();
            self.evicted = Some(oldest.index);
        }
    }

    /// Forgets a stream that was deleted or replaced.
    pub(crate) fn forget(&mut self, stream: StreamId) {
        self.by_stream.remove(&stream);
    }

    pub(crate) fn excerpt(&self, streams: &BTreeSet<StreamId>) -> Self {
        Self { by_stream: items_of(&self.by_stream, streams), ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn encode(&self, out: &mut Writer) {
        out.list(&self.by_stream, |out, (stream, restored)| {
            restored.reverted.encode(Piece::encode_list(&restored.pieces, out.u64(stream.get())))
        });
        out.list(&self.list, |out, reference| {
            out.u64(reference.index.get()).text(reference.tenant.as_str()).text(reference.name.as_str());
            Piece::encode_list(&reference.pieces, out.bool(reference.has_retention))
        });
        out.option(self.evicted.as_ref(), |out, index| _ = out.u64(index.get()));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let by_stream = reader.sorted(|reader| {
            let stream = StreamId::new(reader.u64()?);
            let pieces = Piece::decode_list(reader)?.into();
            Ok((stream, RestoredRecords { pieces, reverted: Gaps::decode(reader)? }))
        })?;
        let list: Vec<_> = reader.list(|reader| {
            Ok(Reference {
                index: Index::new(reader.u64()?),
                tenant: reader.parsed()?,
                name: reader.parsed()?,
                has_retention: reader.bool()?,
                pieces: Piece::decode_list(reader)?,
            })
        })?;
        Ok(Self { by_stream, list: list.into(), evicted: reader.option(Reader::u64)?.map(Index::new) })
    }
}
