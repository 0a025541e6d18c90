//! Selects the cursors that get their own lag series. There may be millions of cursors, and a scrape must stay small.
//!
//! The cursors with the largest lag are selected. The selection changes slowly, so that graphs show continuous lines: a cursor stays
//! selected until another has more than twice its lag.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use duramen_config::Patterns;
use duramen_types::{CursorName, StreamName, TenantName};

/// A cursor replaces a selected one only if `lag > 2 * selected_lag + REPLACEMENT_MARGIN`, in records.
const REPLACEMENT_MARGIN: u64 = 1000;

/// Identifies a cursor among all cursors of a node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct CursorId {
    pub tenant: TenantName,
    pub stream: StreamName,
    pub cursor: CursorName,
}

/// The cursors that have series, with their lags in records.
#[derive(Debug)]
pub struct ShownCursors {
    limit: usize,
    patterns: Patterns,
    shown: BTreeMap<CursorId, u64>,
}

/// One scan of all cursors.
#[derive(Debug)]
pub struct Look<'a> {
    limit: usize,
    patterns: &'a Patterns,
    /// The cursors with the largest lag so far.
    furthest: BinaryHeap<Reverse<(u64, CursorId)>>,
    cursors: u64,
}

/// The result of a scan.
#[derive(Debug, Default)]
pub struct Found {
    furthest: Vec<(u64, CursorId)>,
    /// The total number of cursors.
    pub cursors: u64,
}

impl ShownCursors {
    /// Creates an empty selection that holds at most `limit` cursors that match `patterns`.
    pub const fn new(limit: usize, patterns: Patterns) -> Self {
        Self { limit, patterns, shown: BTreeMap::new() }
    }

    /// Starts a scan of all cursors.
    pub fn look(&self) -> Look<'_> {
        Look { limit: self.limit, patterns: &self.patterns, furthest: BinaryHeap::new(), cursors: 0 }
    }

    /// Updates the selection from a scan. `lag` returns the current lag of an already selected cursor, or `None` if it was deleted.
    pub fn update(&mut self, found: Found, lag: impl Fn(&CursorId) -> Option<u64>) {
        self.shown.retain(|id, behind| {
            let now = lag(id);
            *behind = now.unwrap_or(*behind);
            now.is_some()
        });
        let mut new: Vec<_> =
            found.furthest.into_iter().filter(|(_, id)| !self.shown.contains_key(id)).collect();
        new.sort_unstable_by(|one, other| other.cmp(one));
        let mut new = new.into_iter();
        let free_slots = self.limit.saturating_sub(self.shown.len());
        let fitting: Vec<_> = new.by_ref().take(free_slots).collect();
        let mut nearest: Vec<_> = self.shown.iter().map(|(id, behind)| (*behind, id.clone())).collect();
        nearest.sort_unstable();
        self.shown.extend(fitting.into_iter().map(|(behind, id)| (id, behind)));
        for ((behind, id), (least, other)) in new.zip(nearest) {
            if behind <= least.saturating_mul(2).saturating_add(REPLACEMENT_MARGIN) {
                break;
            }
            self.shown.remove(&other);
            self.shown.insert(id, behind);
        }
    }

    /// The selected cursors with their lags.
    pub const fn shown(&self) -> &BTreeMap<CursorId, u64> {
        &self.shown
    }
}

impl Look<'_> {
    /// Adds the cursors of one stream to the scan, each with its lag.
    pub fn see<'a>(
        &mut self,
        tenant: &TenantName,
        stream: &StreamName,
        cursors: impl ExactSizeIterator<Item = (&'a CursorName, u64)>,
    ) {
        self.cursors = self.cursors.saturating_add(u64::try_from(cursors.len()).unwrap_or(u64::MAX));
        if self.limit == 0 || cursors.len() == 0 {
            return;
        }
        let Some(is_selected) = self.patterns.for_stream(tenant, stream) else {
            return;
        };
        for (cursor, behind) in cursors {
            let is_full = self.furthest.len() >= self.limit;
            // Skip the pattern match if the lag doesn't exceed the smallest one kept.
            if is_full && self.furthest.peek().is_some_and(|Reverse((least, _))| behind <= *least) {
                continue;
            }
            if !is_selected(cursor) {
                continue;
            }
            if is_full {
                self.furthest.pop();
            }
            let id = CursorId { tenant: tenant.clone(), stream: stream.clone(), cursor: cursor.clone() };
            self.furthest.push(Reverse((behind, id)));
        }
    }

    pub fn found(self) -> Found {
        let furthest = self.furthest.into_iter().map(|Reverse(found)| found).collect();
        Found { furthest, cursors: self.cursors }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(name: &str) -> CursorName {
        CursorName::parse(name).unwrap()
    }

    fn id(name: &str) -> CursorId {
        CursorId {
            tenant: TenantName::parse("t").unwrap(),
            stream: StreamName::parse("s").unwrap(),
            cursor: cursor(name),
        }
    }

    /// Scans the cursors of one stream, and returns the names that are selected afterwards.
    fn scan(shown: &mut ShownCursors, lags: &[(&str, u64)]) -> Vec<String> {
        let all: BTreeMap<_, _> = lags.iter().map(|(name, lag)| (cursor(name), *lag)).collect();
        let of = id("any");
        let mut look = shown.look();
        look.see(&of.tenant, &of.stream, all.iter().map(|(name, lag)| (name, *lag)));
        let found = look.found();
        assert_eq!(found.cursors, lags.len() as u64);
        shown.update(found, |id| all.get(&id.cursor).copied());
        let names = shown.shown().keys().map(|id| id.cursor.to_string());
        names.collect()
    }

    #[test]
    fn largest_lags_are_selected_without_flapping() {
        let mut shown = ShownCursors::new(2, Patterns::parse("*/*/*").unwrap());
        assert_eq!(scan(&mut shown, &[("a", 0)]), ["a"]);
        assert_eq!(scan(&mut shown, &[("a", 0), ("b", 5), ("c", 9)]), ["a", "c"]);
        // A slightly larger lag is not enough, or the selection would flap.
        assert_eq!(scan(&mut shown, &[("a", 0), ("b", 900), ("c", 9)]), ["a", "c"]);
        assert_eq!(scan(&mut shown, &[("a", 7), ("b", 5000), ("c", 9)]), ["b", "c"]);
        assert_eq!(shown.shown()[&id("b")], 5000);
        // Deleting a cursor frees its slot.
        assert_eq!(scan(&mut shown, &[("a", 7), ("c", 9)]), ["a", "c"]);
    }

    #[test]
    fn patterns_restrict_the_selection() {
        let of = |patterns: &str| ShownCursors::new(1, Patterns::parse(patterns).unwrap());
        let lags = [("billing-1", 1), ("search", 50)];
        assert_eq!(scan(&mut of("*/*/billing-*"), &lags), ["billing-1"]);
        assert_eq!(scan(&mut of("x/*/*, t/s*/*"), &lags), ["search"]);
        assert!(scan(&mut of("x/*/*"), &lags).is_empty());
        assert!(scan(&mut ShownCursors::new(0, Patterns::parse("*/*/*").unwrap()), &lags).is_empty());
    }
}
