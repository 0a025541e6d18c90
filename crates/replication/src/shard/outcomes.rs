//! What became of entries that another node proposed, for those here who sent them there.
//!
//! A node that doesn't lead a shard sends what it is asked to the leader, and is told only which entry it is in. It answers from its own
//! replica, which comes to the same outcome: so who asks the same node again finds what was done.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use duramen_state::Applied;
use duramen_types::{EntryId, Index, Term};
use parking_lot::Mutex;

use super::proposal::Share;

/// An entry is applied here soon before or after its leader says that it is.
const REMEMBERED: usize = 1024;

#[derive(Debug, Default)]
pub struct Outcomes(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    recent: VecDeque<(EntryId, Arc<Applied>)>,
    waiting: BTreeMap<Index, Vec<(Term, Share)>>,
}

impl Outcomes {
    /// The entry is applied here, and was not proposed here.
    pub fn applied(&self, id: EntryId, applied: &Arc<Applied>) {
        let mut inner = self.0.lock();
        if inner.recent.len() >= REMEMBERED {
            inner.recent.pop_front();
        }
        inner.recent.push_back((id, Arc::clone(applied)));
        while let Some(first) = inner.waiting.first_entry().filter(|first| *first.key() <= id.index) {
            let (index, shares) = first.remove_entry();
            for (term, share) in shares {
                // Who waits for another entry at this index learns by what is dropped that nobody knows.
                if (EntryId { index, term }) == id {
                    share.waiting.tell(id, applied, share.first);
                }
            }
        }
    }

    /// Tells `share` what comes of the entry, which is committed.
    pub fn expect(&self, id: EntryId, share: Share) {
        let mut inner = self.0.lock();
        if let Some((_, applied)) = inner.recent.iter().rev().find(|(recent, _)| *recent == id) {
            share.waiting.tell(id, applied, share.first);
        } else if inner.recent.back().is_none_or(|(last, _)| last.index < id.index) {
            inner.waiting.entry(id.index).or_default().push((id.term, share));
        }
    }
}
