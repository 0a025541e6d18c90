//! The hot index of one shard. It maps a stream and offset to a log entry, for all entries in local WAL segments.
//!
//! New rows go to an open chunk in memory. A chunk is sealed into a file when it is full, and when a checkpoint is taken. A restart only
//! reads the file names and replays the Raft log from the checkpoint. Each file also records the end of every stream, so a binary search
//! over the files finds an offset by reading a few pages of each file that it visits. All shards share one bounded page cache.

mod chunk;
mod file;
mod search;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_types::{Index, Offset, ShardId, StreamId};
use duramen_wal::{Disk, durable};
use foyer_memory::{Cache, CacheBuilder};
use parking_lot::{Mutex, RwLock};

use self::chunk::{Chunk, StreamItem};
use self::file::{Directory, PageError, PageKind};

pub use self::chunk::{Row, StreamEnd};
pub use self::search::{Kept, Limit};
#[doc(hidden)]
pub use crate::compat::index::*;

/// A chunk is sealed at this many batches, which take 3 MiB in its file.
const ROWS_PER_CHUNK: usize = 65_536;
/// The maximum number of rows that one lookup returns.
const ROWS_PER_LOOKUP: usize = 512;

/// The cache of index file pages, which all shards of a node share.
pub type PageCache = Cache<PageKey, Page>;

/// Identifies a page: its file, by shard and first entry, and its position in that file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PageKey {
    shard: ShardId,
    first: Index,
    /// `None` is the file's directory.
    page: Option<(PageKind, u32)>,
}

/// The content of a page.
#[derive(Debug, Clone)]
pub enum Page {
    Directory(Arc<Directory>),
    Rows(Arc<[Row]>),
    Streams(Arc<[StreamItem]>),
}

/// A cache that holds about `bytes` of index files.
pub fn page_cache(bytes: usize) -> PageCache {
    let weight = |_: &PageKey, page: &Page| match page {
        Page::Directory(directory) => directory.weight(),
        Page::Rows(rows) => size_of_val(&**rows),
        Page::Streams(streams) => size_of_val(&**streams),
    };
    CacheBuilder::new(bytes).with_shards(4).with_weighter(weight).build()
}

/// One file's pages in the shared cache. They are removed when this is dropped, because the pages of deleted files would otherwise fill
/// the cache, however small the WAL is.
#[derive(Debug)]
struct CachedPages {
    cache: PageCache,
    keys: Mutex<BTreeSet<PageKey>>,
}

impl CachedPages {
    fn new(cache: &PageCache) -> Self {
        Self { cache: cache.clone(), keys: Mutex::default() }
    }

    fn get(&self, key: &PageKey) -> Option<Page> {
        self.cache.get(key).map(|hit| hit.value().clone())
    }

    fn insert(&self, key: PageKey, page: Page) {
        self.keys.lock().insert(key);
        self.cache.insert(key, page);
    }
}

impl Drop for CachedPages {
    fn drop(&mut self) {
        for key in self.keys.get_mut().iter() {
            self.cache.remove(key);
        }
    }
}

/// A failed operation on an index file.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "cannot read the index file {}: {source}; check the disk. If the file stays unreadable, stop the \
         node, delete the file and restart. The node then rebuilds the index from the WAL, or reads the \
         affected records from the archive once they are archived",
        path.display()
    )]
    Io { path: PathBuf, source: io::Error },
    /// No data is lost: unwritten rows remain in memory and in the WAL, and a file that wasn't removed is no longer used.
    #[error("cannot {action} {}: {source}", path.display())]
    Change { action: &'static str, path: PathBuf, source: io::Error },
    #[error("the index file {} is corrupt ({source}). Stop the node, delete the file and restart. The node \
        then rebuilds the index from the WAL, or reads the affected records from the archive once they are \
        archived", path.display())]
    Damaged { path: PathBuf, source: duramen_types::DecodeError },
}

/// A sealed chunk: in memory until its file is durable.
#[derive(Debug)]
struct SealedChunk {
    first: Index,
    end: Index,
    path: PathBuf,
    memory: RwLock<Option<Arc<Chunk>>>,
    pages: CachedPages,
}

impl SealedChunk {
    fn memory(&self) -> Option<Arc<Chunk>> {
        self.memory.read().clone()
    }
}

/// The sealed chunks, contiguous and oldest first. Lookups share the list, which is copied only if it changes during one.
type Parts = Arc<VecDeque<Arc<SealedChunk>>>;

#[derive(Debug)]
struct Inner {
    sealed: Parts,
    /// Starts where the last sealed chunk ends.
    open: Chunk,
}

/// The hot index of one shard.
#[derive(Debug)]
pub struct HotIndex {
    shard: ShardId,
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    cache: PageCache,
    inner: RwLock<Inner>,
}

impl HotIndex {
    /// Opens the index with the files that cover entries up to `end`, the end of the checkpoint. Later files are removed, because the
    /// replay recreates their rows.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        shard: ShardId,
        end: Index,
        cache: PageCache,
    ) -> Result<Self, Error> {
        let io = |path: &Path, source| Error::Io { path: path.to_owned(), source };
        let mut found = Vec::new();
        for name in disk.list(directory).map_err(|e| io(directory, e))? {
            let path = directory.join(&name);
            match parse_name(&name) {
                Some((of, first, file_end)) if of == shard && file_end <= end => {
                    found.push((first, file_end, path))
                }
                Some((of, ..)) if of == shard => disk.remove(&path).map_err(|e| io(&path, e))?,
                _ => {}
            }
        }
        found.sort_unstable();
        // Only the contiguous run that ends at the checkpoint can be trusted to be complete.
        let mut sealed = VecDeque::new();
        let mut next = end;
        while let Some((first, file_end, path)) = found.pop() {
            if file_end == next {
                next = first;
                sealed.push_front(Arc::new(SealedChunk {
                    first,
                    end: file_end,
                    path,
                    memory: RwLock::new(None),
                    pages: CachedPages::new(&cache),
                }));
            } else {
                disk.remove(&path).map_err(|e| io(&path, e))?;
            }
        }
        let inner = Inner { sealed: Arc::new(sealed), open: Chunk::new(shard, end) };
        Ok(Self { shard, disk, directory: directory.to_owned(), cache, inner: RwLock::new(inner) })
    }

    /// The first entry that the index covers.
    pub fn first(&self) -> Index {
        let inner = self.inner.read();
        inner.sealed.front().map_or(inner.open.entries.start, |part| part.first)
    }

    /// Records that entry `index` is applied, with the batches it appended.
    pub fn push(&self, index: Index, rows: impl IntoIterator<Item = (StreamId, Row)>) {
        let mut inner = self.inner.write();
        for (stream, row) in rows {
            inner.open.push(stream, row);
        }
        inner.open.entries.end = index.next();
    }

    /// The size of the open chunk in full chunks, for a shard with this many streams.
    pub fn full_chunks(&self, streams: usize) -> usize {
        // Every file lists all streams, so a shard with many streams puts more rows in each file.
        self.inner.read().open.len() / ROWS_PER_CHUNK.max(streams.saturating_mul(2))
    }

    /// Seals the open chunk and starts a new one. [`HotIndex::write_sealed`] writes it to disk. `ends` has the end of every live stream,
    /// ordered by stream, as of the last pushed entry.
    pub fn seal(&self, ends: impl Iterator<Item = (StreamId, StreamEnd)>) {
        let mut inner = self.inner.write();
        let end = inner.open.entries.end;
        if inner.open.entries.is_empty() {
            return;
        }
        let mut sealed = std::mem::replace(&mut inner.open, Chunk::new(self.shard, end));
        sealed.seal(ends);
        let first = sealed.entries.start;
        let name = format!("{:04}-{:020}-{:020}.index", self.shard.get(), first.get(), end.get());
        let path = self.directory.join(name);
        let memory = RwLock::new(Some(Arc::new(sealed)));
        let pages = CachedPages::new(&self.cache);
        Arc::make_mut(&mut inner.sealed).push_back(Arc::new(SealedChunk { first, end, path, memory, pages }));
    }

    /// Writes every sealed chunk to its file. Blocking. On return the files survive a power cut, so a checkpoint that skips their entries
    /// may be written. After an error, the unwritten chunks stay in memory.
    pub fn write_sealed(&self) -> Result<(), Error> {
        for part in self.sealed().iter() {
            let Some(chunk) = part.memory() else { continue };
            durable::write_file(&*self.disk, &part.path, &file::encode(&chunk))
                .map_err(|source| Error::Change { action: "write", path: part.path.clone(), source })?;
            *part.memory.write() = None;
        }
        Ok(())
    }

    /// Forgets entries before `purged`, whole files at a time.
    pub fn purge(&self, purged: Index) -> Result<(), Error> {
        loop {
            let gone = {
                let mut inner = self.inner.write();
                let gone = inner.sealed.front().filter(|part| part.end <= purged && part.memory().is_none());
                match gone.map(Arc::clone) {
                    Some(part) => {
                        Arc::make_mut(&mut inner.sealed).pop_front();
                        part
                    }
                    None => return Ok(()),
                }
            };
            let failed = |source| Error::Change { action: "remove", path: gone.path.clone(), source };
            self.disk.remove(&gone.path).map_err(failed)?;
        }
    }

    /// Empties the index and restarts it at `end`, because the Raft log no longer has earlier entries.
    pub fn begin_at(&self, end: Index) -> Result<(), Error> {
        let gone = {
            let mut inner = self.inner.write();
            inner.open = Chunk::new(self.shard, end);
            std::mem::take(&mut inner.sealed)
        };
        for part in gone.iter().filter(|part| part.memory().is_none()) {
            let failed = |source| Error::Change { action: "remove", path: part.path.clone(), source };
            self.disk.remove(&part.path).map_err(failed)?;
        }
        Ok(())
    }

    fn sealed(&self) -> Parts {
        Arc::clone(&self.inner.read().sealed)
    }

    /// Appends up to 512 rows of `stream` to `rows`, starting with the row that holds `offset`. Returns false if they are not in memory. It
    /// neither blocks nor allocates, except to grow `rows`.
    pub fn locate_in_memory(&self, stream: StreamId, offset: Offset, rows: &mut VecDeque<Row>) -> bool {
        let mut take = |chunk: &Chunk| {
            let holds = chunk.stream(stream).first().is_some_and(|row| row.base <= offset);
            let found = if holds { chunk.rows_from(stream, offset) } else { &[] };
            rows.extend(found.iter().take(ROWS_PER_LOOKUP));
            holds.then_some(!found.is_empty())
        };
        let inner = self.inner.read();
        if let Some(found) = take(&inner.open) {
            return found;
        }
        for part in inner.sealed.iter().rev() {
            let memory = part.memory.read();
            let Some(chunk) = memory.as_deref() else { return false };
            if let Some(found) = take(chunk) {
                return found;
            }
        }
        false
    }

    /// The summary of a stream in a sealed chunk. Blocking.
    fn item(&self, part: &SealedChunk, stream: StreamId) -> Result<Option<StreamItem>, Error> {
        if let Some(chunk) = part.memory() {
            return Ok(chunk.item(stream));
        }
        let Some(number) = self.page_directory(part)?.page_of(stream) else { return Ok(None) };
        let Page::Streams(page) = self.page(part, Some((PageKind::Streams, number)))? else {
            return Ok(None);
        };
        let at = page.partition_point(|item| item.stream < stream);
        Ok(page.get(at).filter(|item| item.stream == stream).copied())
    }

    /// Passes slices of an item's rows to `visit`, starting at row `from`, until it returns false. Blocking.
    fn rows(
        &self,
        part: &SealedChunk,
        item: &StreamItem,
        from: u32,
        visit: &mut dyn FnMut(&[Row]) -> bool,
    ) -> Result<(), Error> {
        if let Some(chunk) = part.memory() {
            let rows = chunk.stream(item.stream);
            visit(rows.get(usize::try_from(from).unwrap_or(usize::MAX)..).unwrap_or(&[]));
            return Ok(());
        }
        let per_page = file::ITEMS_PER_PAGE as u32;
        let mut next = item.first.saturating_add(from);
        let end = item.first.saturating_add(item.rows);
        while next < end {
            let number = next / per_page;
            let skip = next % per_page;
            let Page::Rows(page) = self.page(part, Some((PageKind::Rows, number)))? else { return Ok(()) };
            let take = (end - next).min(per_page - skip);
            let range = usize::try_from(skip).unwrap_or(usize::MAX)
                ..usize::try_from(skip.saturating_add(take)).unwrap_or(usize::MAX);
            let rows = page.get(range).ok_or_else(|| self.missing_rows(part, item))?;
            if !visit(rows) {
                return Ok(());
            }
            next += take;
        }
        Ok(())
    }

    /// The number of leading rows of an item for which `before` is true. Blocking: a binary search that reads one page per step.
    fn partition(
        &self,
        part: &SealedChunk,
        item: &StreamItem,
        before: impl Fn(&Row) -> bool,
    ) -> Result<u32, Error> {
        let mut low = 0;
        let mut high = item.rows;
        while low < high {
            let middle = low + (high - low) / 2;
            let mut found = None;
            self.rows(part, item, middle, &mut |rows| {
                found = rows.first().map(&before);
                false
            })?;
            match found {
                Some(true) => low = middle + 1,
                Some(false) => high = middle,
                None => return Err(self.missing_rows(part, item)),
            }
        }
        Ok(low)
    }

    fn row(&self, part: &SealedChunk, item: &StreamItem, at: u32) -> Result<Row, Error> {
        let mut found = None;
        self.rows(part, item, at, &mut |rows| {
            found = rows.first().copied();
            false
        })?;
        found.ok_or_else(|| self.missing_rows(part, item))
    }

    fn missing_rows(&self, part: &SealedChunk, item: &StreamItem) -> Error {
        let reason = format!("rows {}.. of stream {} are missing", item.first, item.stream);
        let source = duramen_types::DecodeError::invalid("hot index file", reason);
        Error::Damaged { path: part.path.clone(), source }
    }

    fn page_directory(&self, part: &SealedChunk) -> Result<Arc<Directory>, Error> {
        match self.page(part, None)? {
            Page::Directory(directory) => Ok(directory),
            Page::Rows(_) | Page::Streams(_) => {
                let source = duramen_types::DecodeError::invalid(
                    "hot index file",
                    "expected the directory, but found a page",
                );
                Err(Error::Damaged { path: part.path.clone(), source })
            }
        }
    }

    fn page(&self, part: &SealedChunk, page: Option<(PageKind, u32)>) -> Result<Page, Error> {
        let key = PageKey { shard: self.shard, first: part.first, page };
        if let Some(hit) = part.pages.get(&key) {
            return Ok(hit);
        }
        // The directory is needed to locate a page. It is read once and then cached.
        let directory = match page {
            None => None,
            Some(_) => Some(self.page_directory(part)?),
        };
        let read = || -> Result<Page, PageError> {
            let file = self.disk.open_read(&part.path)?;
            Ok(match (page, directory) {
                (Some((PageKind::Rows, number)), Some(directory)) => {
                    Page::Rows(directory.rows(&file, number)?)
                }
                (Some((PageKind::Streams, number)), Some(directory)) => {
                    Page::Streams(directory.streams(&file, number)?)
                }
                _ => Page::Directory(Arc::new(Directory::read(&file, self.shard, part.first)?)),
            })
        };
        let loaded = read().map_err(|unread| match unread {
            PageError::Io(source) => Error::Io { path: part.path.clone(), source },
            PageError::Damaged(source) => Error::Damaged { path: part.path.clone(), source },
        })?;
        part.pages.insert(key, loaded.clone());
        Ok(loaded)
    }
}

/// Why an index file fails verification. The message doesn't include the file's path.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error("the name is not a valid index file name")]
    InvalidName,
    #[error(transparent)]
    Io(io::Error),
    #[error(transparent)]
    Corrupt(duramen_types::DecodeError),
}

/// Reads and verifies every page of an index file.
pub fn verify_file(disk: &dyn Disk, path: &Path, name: &str) -> Result<(), VerifyError> {
    let (shard, first, _) = parse_name(name).ok_or(VerifyError::InvalidName)?;
    let read = || {
        let file = disk.open_read(path)?;
        Directory::read(&file, shard, first)?.check(&file)
    };
    read().map_err(|error| match error {
        PageError::Io(error) => VerifyError::Io(error),
        PageError::Damaged(error) => VerifyError::Corrupt(error),
    })
}

fn parse_name(name: &str) -> Option<(ShardId, Index, Index)> {
    let mut parts = name.strip_suffix(".index")?.split('-');
    let shard = ShardId::new(parts.next()?.parse().ok()?);
    let first = Index::new(parts.next()?.parse().ok()?);
    let end = Index::new(parts.next()?.parse().ok()?);
    parts.next().is_none().then_some((shard, first, end))
}
