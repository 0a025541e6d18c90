//! Delivers the outcomes of forwarded proposals to their waiters on this node.
//!
//! A follower forwards a proposal to the leader, and learns only which entry it became. It responds from its own replica, which computes
//! the same outcome. So a client that asks the same node again sees its own write.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use duramen_state::Applied;
use duramen_types::{EntryId, Index, Term};
use parking_lot::Mutex;

use super::proposal::Share;

/// The number of outcomes that are cached, because an entry may be applied here shortly before the leader's response arrives.
const MAX_RECENT_OUTCOMES: usize = 1024;

#[derive(Debug, Default)]
pub struct Outcomes(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    recent: VecDeque<(EntryId, Arc<Applied>)>,
    waiting: BTreeMap<Index, Vec<(Term, Share)>>,
}

impl Outcomes {
    /// Records an applied entry that another node proposed.
    pub fn applied(&self, id: EntryId, applied: &Arc<Applied>) {
        let mut inner = self.0.lock();
        if inner.recent.len() >= MAX_RECENT_OUTCOMES {
            inner.recent.pop_front();
        }
        inner.recent.push_back((id, Arc::clone(applied)));
        while let Some(first) = inner.waiting.first_entry().filter(|first| *first.key() <= id.index) {
            let (index, shares) = first.remove_entry();
            for (term, share) in shares {
                // A waiter for a different entry at this index is dropped, which it takes as an unknown outcome.
                if (EntryId { index, term }) == id {
                    share.waiting.tell(id, applied, share.first);
                }
            }
        }
    }

    /// Drops the waiters, which they take as an unknown outcome. A snapshot skips their entries, and may be the last thing that a replica gets.
    pub(super) fn abandon(&self) {
        self.0.lock().waiting.clear();
    }

    /// Sends the outcome of a committed entry to `share`, now or when the entry is applied.
    pub fn expect(&self, id: EntryId, share: Share) {
        let mut inner = self.0.lock();
        if let Some((_, applied)) = inner.recent.iter().rev().find(|(recent, _)| *recent == id) {
            share.waiting.tell(id, applied, share.first);
        } else if inner.recent.back().is_none_or(|(last, _)| last.index < id.index) {
            inner.waiting.entry(id.index).or_default().push((id.term, share));
        }
    }
}
