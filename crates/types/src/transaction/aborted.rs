//! Which batches of a stream belong to aborted transactions.
//!
//! The newest ranges are in the shard's state. Older ones are in pages, which are batches of the stream itself. A page follows everything
//! that it describes, so trims, expiry and copies keep it for as long as it is needed.

use crate::batch::{self, Batch};
use crate::{DecodeError, Offset, ProducerId, Reader, Writer};

const PAGE_FORMAT: &str = "page of aborted ranges";

/// The producer's batches in `first..end` are aborted. Those of other producers may lie between them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedRange {
    pub producer: ProducerId,
    pub first: Offset,
    pub end: Offset,
}

/// A list of aborted ranges, in the order of their markers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page(pub Vec<AbortedRange>);

impl Page {
    /// Whether the producer's batch at `base` is aborted.
    pub fn covers(&self, producer: ProducerId, base: Offset) -> bool {
        self.0.iter().any(|range| range.producer == producer && (range.first..range.end).contains(&base))
    }

    pub fn from_batch(batch: &Batch) -> Result<Self, DecodeError> {
        let invalid = |error: batch::Error| DecodeError::invalid(PAGE_FORMAT, error.to_string());
        let records = batch.records(Offset::ZERO).map_err(invalid)?;
        let record = records.iter().next().transpose().map_err(invalid)?;
        let is_page = batch.producer().is_some_and(|producer| producer.id == batch::NODE_PRODUCER);
        let value = match record.and_then(|record| record.value) {
            Some(value) if is_page => value,
            _ => return Err(DecodeError::invalid(PAGE_FORMAT, "the batch is not a page")),
        };
        let mut reader = Reader::new(PAGE_FORMAT, value);
        let page = Self::decode(&mut reader)?;
        reader.finish().map(|()| page)
    }

    fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.list(&self.0, |out, range| {
            out.u64(range.producer.get()).u64(range.first.get()).u64(range.end.get())
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let range = |reader: &mut Reader<'_>| {
            Ok(AbortedRange {
                producer: ProducerId::new(reader.u64()?),
                first: offset(reader)?,
                end: offset(reader)?,
            })
        };
        reader.list(range).map(Self)
    }
}

/// What the state machine knows of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageHeader {
    /// The number of earlier pages. A page that is proposed twice is appended once.
    pub number: u32,
    /// How many of the state's oldest ranges the page replaces.
    pub replaced: u32,
    /// All its ranges are within `first..end`.
    pub first: Offset,
    pub end: Offset,
}

impl PageHeader {
    pub(crate) fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        out.u32(self.number).u32(self.replaced).u64(self.first.get()).u64(self.end.get())
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            number: reader.u32()?,
            replaced: reader.u32()?,
            first: offset(reader)?,
            end: offset(reader)?,
        })
    }
}

/// The aborted ranges of one stream. A copy is complete only below the last stable offset of its state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Aborted {
    recent: Page,
    /// Each page's offset, and the first and end offsets of its ranges.
    pages: Vec<[Offset; 3]>,
}

impl Aborted {
    /// Whether the batch at `base` is a page, which no reader gets.
    pub fn is_page(&self, producer: ProducerId, base: Offset) -> bool {
        producer == batch::NODE_PRODUCER && self.pages.iter().any(|[at, ..]| *at == base)
    }

    /// Whether the batch is hidden from readers of committed records. If not, one of [`Self::pages_at`] may still hide it.
    pub fn hides(&self, producer: ProducerId, base: Offset) -> bool {
        self.is_page(producer, base) || self.recent.covers(producer, base)
    }

    /// The offsets of the pages that may describe the batch at `base`.
    pub fn pages_at(&self, base: Offset) -> Vec<Offset> {
        self.pages
            .iter()
            .filter(|[_, first, end]| (*first..*end).contains(&base))
            .map(|[at, ..]| *at)
            .collect()
    }

    /// The offset from which no batch is hidden.
    pub fn end(&self) -> Offset {
        let ends = self.recent.0.iter().map(|range| range.end);
        ends.chain(self.pages.last().map(|[at, ..]| at.next())).max().unwrap_or_default()
    }

    /// The number of ranges that are in no page.
    pub const fn count_recent(&self) -> usize {
        self.recent.0.len()
    }

    pub fn add(&mut self, range: AbortedRange) {
        self.recent.0.push(range);
    }

    /// Removes a range that is in no page.
    pub fn remove(&mut self, range: &AbortedRange) {
        self.recent.0.retain(|other| other != range);
    }

    /// The next page, with at most `limit` ranges. `None` if there are no ranges for it.
    pub fn next_page(&self, limit: usize) -> Option<(PageHeader, Batch)> {
        let page = Page(self.recent.0.iter().copied().take(limit).collect());
        let header = PageHeader {
            number: self.pages.len().try_into().ok()?,
            replaced: page.0.len().try_into().ok()?,
            first: page.0.iter().map(|range| range.first).min()?,
            end: page.0.iter().map(|range| range.end).max()?,
        };
        let mut value = Writer::new();
        page.encode(&mut value);
        Some((header, batch::of_node(None, &value.into_bytes())))
    }

    /// Records that the page is at offset `at`. Returns false, and changes nothing, unless it is the next page.
    pub fn add_page(&mut self, header: &PageHeader, at: Offset) -> bool {
        let replaced = header.replaced as usize;
        let is_next = header.number as usize == self.pages.len() && replaced <= self.count_recent();
        if is_next {
            self.recent.0.drain(..replaced);
            self.pages.push([at, header.first, header.end]);
        }
        is_next
    }

    pub fn encode<'a>(&self, out: &'a mut Writer) -> &'a mut Writer {
        self.recent
            .encode(out)
            .list(&self.pages, |out, [at, first, end]| out.u64(at.get()).u64(first.get()).u64(end.get()))
    }

    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let recent = Page::decode(reader)?;
        Ok(Self {
            recent,
            pages: reader.list(|reader| Ok([offset(reader)?, offset(reader)?, offset(reader)?]))?,
        })
    }
}

fn offset(reader: &mut Reader<'_>) -> Result<Offset, DecodeError> {
    reader.u64().map(Offset::new)
}
