//! The rule: which branch is meant where none is named. Pure, so that every case of it can be a test.

use std::collections::BTreeMap;

use duramen_archive::Branch;
use duramen_types::{BranchName, HybridTime, Index};

use super::name;

/// What the rule knows of an archive's branches.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Branches {
    pub known: BTreeMap<BranchName, Known>,
    /// Those whose description can't be read, and why: nobody knows where they were cut.
    pub unreadable: BTreeMap<BranchName, String>,
}

/// What the rule knows of a branch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Known {
    /// Where it left its parent; `None` of a root.
    pub fork: Option<Fork>,
    /// When it was made, by the wall clock there.
    pub created: HybridTime,
    /// What is archived of it, or why that can't be said.
    pub archived: Result<Archived, String>,
}

/// Where a branch left its parent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Fork {
    pub parent: BranchName,
    pub time: HybridTime,
    /// For each shard, the end of the parent's part.
    pub ends: Vec<Index>,
}

/// How far a branch is archived.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Archived {
    /// What `--latest` gives.
    pub latest: HybridTime,
    /// The time of the last entry of any kind.
    pub last: HybridTime,
    /// The end of each shard.
    pub ends: Vec<Index>,
    /// Whether it has user entries of its own.
    pub is_used: bool,
}

impl Archived {
    /// Whether nothing is archived behind the cut.
    fn ends_at(&self, fork: &Fork) -> bool {
        self.ends.len() == fork.ends.len() && self.ends.iter().zip(&fork.ends).all(|(end, cut)| end <= cut)
    }
}

/// What the rule says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ruling {
    /// The branch that is meant; where that is open, the last one that surely lacks nothing.
    pub branch: BranchName,
    /// The branches that come into question, that one first; empty where it is clear.
    pub open: Vec<BranchName>,
    /// Where the first of them left it, if that is known.
    pub since: Option<Since>,
}

/// Up to where branches that come into question are one history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Since {
    pub time: HybridTime,
    /// For each shard.
    pub ends: Vec<Index>,
}

impl Since {
    fn earliest(since: Option<Self>, fork: &Fork) -> Option<Self> {
        let Some(since) = since else { return Some(Self { time: fork.time, ends: fork.ends.clone() }) };
        let ends = since.ends.iter().zip(&fork.ends).map(|(one, other)| *one.min(other));
        Some(Self { time: since.time.min(fork.time), ends: ends.collect() })
    }
}

impl Branches {
    /// Follows the history from `from` to where it went on.
    ///
    /// It went on as the one branch that was cut from it and is used, if a restore after a loss made that branch: its name ends in
    /// an instant, it has all that `--latest` of this one gives, and this one took nothing after it was made. Copies don't count.
    /// Where anything else was cut and is used, or may be, only a person knows.
    pub(crate) fn rule(&self, from: &BranchName) -> Ruling {
        let mut ruling = self.follow(from, from);
        let unreadable = self.unreadable.keys().filter(|name| *name != from && !Branch::is_copy(name));
        let unreadable: Vec<_> = unreadable.cloned().collect();
        if !unreadable.is_empty() && ruling.open.is_empty() {
            ruling.open.push(ruling.branch.clone());
        }
        ruling.open.extend(unreadable);
        ruling
    }

    /// The same from a `start` that goes on from `root`; nothing is taken for a child of its own descendants, whatever it says.
    fn follow(&self, root: &BranchName, start: &BranchName) -> Ruling {
        let mut branch = start;
        loop {
            let used: Vec<_> =
                self.children(root, branch).filter(|child| self.is_used(root, child)).collect();
            match used.as_slice() {
                [] => return Ruling { branch: branch.clone(), open: Vec::new(), since: None },
                [child] if self.went_on(branch, child) => branch = child,
                _ => {
                    let forks = used.iter().filter_map(|child| self.known.get(*child)?.fork.as_ref());
                    let since = forks.fold(None, Since::earliest);
                    let mut open = vec![branch.clone()];
                    for child in used {
                        let ruling = self.follow(root, child);
                        open.extend(if ruling.open.is_empty() { vec![ruling.branch] } else { ruling.open });
                    }
                    return Ruling { branch: branch.clone(), open, since };
                }
            }
        }
    }

    /// The branches that were cut directly from `parent`, without copies.
    fn children<'a>(
        &'a self,
        root: &'a BranchName,
        parent: &'a BranchName,
    ) -> impl Iterator<Item = &'a BranchName> {
        let is_child = move |known: &Known| known.fork.as_ref().is_some_and(|fork| fork.parent == *parent);
        let names = self.known.iter().filter(move |(_, known)| is_child(known)).map(|(name, _)| name);
        names.filter(move |name| *name != root && !Branch::is_copy(name))
    }

    /// Whether the branch has user entries, of its own or where it went on; also where that can't be said.
    fn is_used(&self, root: &BranchName, name: &BranchName) -> bool {
        let own = self.known.get(name).and_then(|known| known.archived.as_ref().ok());
        own.is_none_or(|own| own.is_used) || self.children(root, name).any(|child| self.is_used(root, child))
    }

    /// Whether a restore after a loss made `child`, which lacks nothing that `parent` has.
    fn went_on(&self, parent: &BranchName, child: &BranchName) -> bool {
        let (Some(parent), Some(known)) = (self.known.get(parent), self.known.get(child)) else {
            return false;
        };
        let (Ok(parent), Ok(_), Some(fork)) = (&parent.archived, &known.archived, &known.fork) else {
            return false;
        };
        // After a loss an entry or two are archived behind the cut; whoever lives on archives later ones.
        let is_whole = parent.latest <= fork.time && parent.last <= known.created;
        name::has_instant(child) && (is_whole || parent.ends_at(fork))
    }

    /// The branches that were made of an earlier instant of `branch` after it had stopped, and that nobody wrote to yet: a restore
    /// that begins at `branch` brings back what they left out.
    pub(crate) fn unused(&self, branch: &BranchName) -> Vec<BranchName> {
        let Some(Ok(own)) = self.known.get(branch).map(|known| &known.archived) else { return Vec::new() };
        let leaves_out = |child: &&BranchName| {
            let Some(known) = self.known.get(*child) else { return false };
            let is_earlier = |fork: &Fork| fork.time < own.latest && !own.ends_at(fork);
            known.fork.as_ref().is_some_and(is_earlier)
                && own.last <= known.created
                && !self.is_used(branch, child)
        };
        self.children(branch, branch).filter(leaves_out).cloned().collect()
    }
}
