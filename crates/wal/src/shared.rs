//! The state shared by a WAL's handles, its writer and its readers.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use duramen_types::Clock;
use parking_lot::{Condvar, Mutex};

use crate::catalog::Catalog;
use crate::disk::Disk;
use crate::format::{FrameHeader, Record, encoded_len};
use crate::incomplete_terms::IncompleteTerms;
use crate::page_cache::PageCache;
use crate::space::SpaceAccount;
use crate::spare::Spare;
use crate::stats::Counters;
use crate::tail::{Tails, Ticket};
use crate::unreadable_entries::UnreadableEntries;
use crate::writer::Writer;
use crate::{Completion, Error, WalOptions};

/// Lock order: `writer` before `state`; `pages` last. No file is touched under `state`.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) options: WalOptions,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) counters: Counters,
    pub(crate) writer: Mutex<Writer>,
    pub(crate) state: Mutex<State>,
    /// Signalled when the writer has something to do.
    pub(crate) work: Condvar,
    /// Also called when there is work, for an owner that drives the WAL inline and sleeps in between.
    pub(crate) wake: OnceLock<Wake>,
    /// Signalled when a spare file is wanted.
    pub(crate) spare_wanted: Condvar,
    pub(crate) pages: Mutex<PageCache>,
    /// Never held together with another lock.
    pub(crate) incomplete_terms: Mutex<IncompleteTerms>,
}

/// See [`crate::Wal::wake_with`].
pub(crate) struct Wake(pub(crate) Box<dyn Fn() + Send + Sync>);

impl std::fmt::Debug for Wake {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Wake")
    }
}

#[derive(Debug)]
pub(crate) struct State {
    pub(crate) tails: Tails,
    pub(crate) catalog: Catalog,
    pub(crate) queue: VecDeque<QueueItem>,
    /// The number of queued items that need a frame to be written now.
    pub(crate) urgent: usize,
    pub(crate) space: SpaceAccount,
    pub(crate) next_ticket: Ticket,
    pub(crate) stopped: Option<Error>,
    pub(crate) closed: bool,
    /// The WAL's threads must exit.
    pub(crate) stop_threads: bool,
    pub(crate) threads: usize,
    /// A segment may have become deletable.
    pub(crate) reclaim: bool,
    /// See [`crate::Wal::limit_age`].
    pub(crate) limits_age: bool,
    /// The segment that takes no further frame.
    pub(crate) rotated: Option<u64>,
    pub(crate) spares: Vec<Spare>,
    pub(crate) next_spare: u64,
    pub(crate) unreadable: UnreadableEntries,
    /// Recovery could not rule out that acknowledged frames are missing.
    pub(crate) is_suspect: bool,
}

/// Records that were submitted together; they are written in one frame.
pub(crate) struct QueueItem {
    pub(crate) records: Vec<Record>,
    pub(crate) bytes: u64,
    pub(crate) ticket: Ticket,
    pub(crate) urgent: bool,
    pub(crate) completion: Option<Completion>,
}

impl std::fmt::Debug for QueueItem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Item")
            .field("records", &self.records.len())
            .field("bytes", &self.bytes)
            .field("ticket", &self.ticket)
            .finish_non_exhaustive()
    }
}

impl QueueItem {
    pub(crate) fn cost(&self) -> u64 {
        FrameHeader::size_of(self.bytes)
    }
}

impl State {
    pub(crate) fn new(catalog: Catalog, spares: Vec<Spare>, options: &WalOptions) -> Self {
        let next_spare = spares.iter().map(|spare| spare.number + 1).max().unwrap_or(0);
        Self {
            tails: Tails::recovered(&catalog, options.cache_bytes),
            catalog,
            queue: VecDeque::new(),
            urgent: 0,
            space: SpaceAccount::new(),
            next_ticket: 1,
            stopped: None,
            closed: false,
            stop_threads: false,
            threads: 0,
            reclaim: true,
            limits_age: false,
            rotated: None,
            spares,
            next_spare,
            unreadable: UnreadableEntries::default(),
            is_suspect: false,
        }
    }

    /// Takes the oldest spare file.
    pub(crate) fn take_spare(&mut self) -> Option<Spare> {
        if self.spares.is_empty() { None } else { Some(self.spares.remove(0)) }
    }

    /// Queues admitted records, split into items that each fit in a frame.
    pub(crate) fn enqueue(
        &mut self,
        records: Vec<Record>,
        max_frame_bytes: u64,
        urgent: bool,
        completion: Option<Completion>,
    ) {
        let total: u64 = records.iter().map(|record| encoded_len(record) as u64).sum();
        if total <= max_frame_bytes {
            self.push(records, total, urgent, completion);
            return;
        }
        let mut chunk = Vec::new();
        let mut bytes = 0;
        for record in records {
            let len = encoded_len(&record) as u64;
            if bytes + len > max_frame_bytes && !chunk.is_empty() {
                self.push(std::mem::take(&mut chunk), bytes, urgent, None);
                bytes = 0;
            }
            bytes += len;
            chunk.push(record);
        }
        self.push(chunk, bytes, urgent, completion);
    }

    fn push(&mut self, records: Vec<Record>, bytes: u64, urgent: bool, completion: Option<Completion>) {
        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.tails.apply(&records, ticket);
        let item = QueueItem { records, bytes, ticket, urgent, completion };
        self.space.queue(item.cost());
        self.urgent += usize::from(urgent);
        self.queue.push_back(item);
    }

    /// Takes the items for the next frame: as many as fit, and at least one.
    pub(crate) fn take_group(&mut self, max_frame_bytes: u64) -> Vec<QueueItem> {
        let mut group = Vec::new();
        let mut bytes = 0;
        while let Some(item) =
            self.queue.pop_front_if(|item| bytes == 0 || bytes + item.bytes <= max_frame_bytes)
        {
            bytes += item.bytes;
            self.space.begin(item.cost());
            self.urgent -= usize::from(item.urgent);
            group.push(item);
        }
        group
    }

    /// Returns a group that could not be written to the front of the queue.
    pub(crate) fn put_back(&mut self, group: Vec<QueueItem>) {
        self.space.put_back(group.iter().map(QueueItem::cost).sum());
        for item in group.into_iter().rev() {
            self.urgent += usize::from(item.urgent);
            self.queue.push_front(item);
        }
    }

    /// Fails if the WAL is closed or stopped.
    pub(crate) fn check_running(&self) -> Result<(), Error> {
        match &self.stopped {
            Some(cause) => Err(Error::Stopped { cause: Arc::new(cause.clone()) }),
            None if self.closed => Err(Error::Closed),
            None => Ok(()),
        }
    }
}

impl Shared {
    /// Notifies an owner that drives the WAL inline that there is work. The caller must not hold the state lock.
    pub(crate) fn wake(&self) {
        if let Some(Wake(wake)) = self.wake.get() {
            wake();
        }
    }
}
