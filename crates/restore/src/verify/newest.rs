//! Tracks the objects that no other object references. A report lists them, so that the next verification notices their loss.
//!
//! They are the newest manifest and checkpoint of each shard, the newest closed-timestamp object of each node, and the reports that no
//! other report lists. Every branch description is listed too, because only a branch's descendants reference it.

use std::collections::{BTreeMap, BTreeSet};

use duramen_archive::{ObjectKey, Verdict, paths};
use duramen_types::BranchName;
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(crate) struct UnreferencedObjects(Mutex<TrackedKeys>);

#[derive(Debug, Default)]
struct TrackedKeys {
    /// The newest key of each series, such as one shard's manifests.
    newest: BTreeMap<String, String>,
    /// The keys of reports and branches, which form no series.
    others: BTreeSet<String>,
    /// The keys that earlier reports list, each with the key of one such report.
    expected: BTreeMap<String, String>,
    /// The keys that earlier reports had findings for.
    reported: BTreeSet<String>,
}

impl UnreferencedObjects {
    /// Records that an object exists: an object of the verified branch, a report, or any branch description.
    pub(crate) fn see(&self, key: &ObjectKey) {
        let text = key.to_string();
        let mut seen = self.0.lock();
        let of = match key {
            ObjectKey::Verdict { .. } | ObjectKey::Branch(_) => {
                seen.others.insert(text);
                return;
            }
            ObjectKey::Closed { node, .. } => format!("closed {node}"),
            ObjectKey::Manifest { shard, .. } => format!("manifest {shard}"),
            ObjectKey::Checkpoint { shard, .. } => format!("checkpoint {shard}"),
            ObjectKey::Floor { .. } => "horizon".to_owned(),
            _ => return,
        };
        seen.expected.remove(&text);
        let newest = seen.newest.entry(of).or_default();
        // Times and numbers in keys have a fixed width, so keys sort in the same order.
        if text > *newest {
            *newest = text;
        }
    }

    /// Expects the objects that a report lists. From another branch's report, takes only the reports and branch descriptions.
    pub(crate) fn expect(&self, verdict: &Verdict, branch: &BranchName) {
        let mut seen = self.0.lock();
        seen.reported.extend(verdict.findings.iter().map(|finding| finding.key.clone()));
        for key in &verdict.newest {
            if verdict.branch == *branch || is_archive_wide(key) {
                seen.expected.insert(key.clone(), verdict.key().to_string());
            }
        }
    }

    /// Stops expecting the branch's own objects that only reports older than this clean one list, because this one checked them.
    pub(crate) fn resume_from(&self, verdict: &Verdict) {
        let verdict = verdict.key().to_string();
        // Times in keys have a fixed width.
        self.0.lock().expected.retain(|key, by| *by >= verdict || is_archive_wide(key));
    }

    /// The keys for the new report to list.
    pub(crate) fn keys(&self) -> Vec<String> {
        let seen = self.0.lock();
        let unnamed = |key: &&String| !key.starts_with(paths::VERDICTS) || !seen.expected.contains_key(*key);
        seen.newest.values().chain(seen.others.iter().filter(unnamed)).cloned().collect()
    }

    /// The expected objects that were not seen, each with the report that lists it. Call this after all objects have been seen. Reports
    /// that an earlier verification flagged are excluded, because the operator may delete them.
    pub(crate) fn missing(&self) -> Vec<(String, String)> {
        let seen = self.0.lock();
        let is_excused = |key: &String| {
            seen.others.contains(key) || (key.starts_with(paths::VERDICTS) && seen.reported.contains(key))
        };
        let missing = seen.expected.iter().filter(|(key, _)| !is_excused(key));
        missing.map(|(key, by)| (key.clone(), by.clone())).collect()
    }
}

/// Whether the key is of an archive-wide object, which a report on any branch may list.
fn is_archive_wide(key: &str) -> bool {
    key.starts_with(paths::VERDICTS) || key.starts_with(paths::BRANCHES)
}
