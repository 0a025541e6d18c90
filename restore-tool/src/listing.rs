//! What an archive holds: branches, windows, snapshots, restore points.

use duramen_archive::{Ancestor, Branch, BranchView, ClosedTimes, Floor, Identity, Kept, Owner, Store};
use duramen_types::{BranchName, HybridTime, Index, RestorePointName, ShardId};
use futures::stream::{self, StreamExt, TryStreamExt};
use serde::Serialize;

use crate::continuation::read;
use crate::continuation::rule::{Archived, Branches, Known};
use crate::{Content, Error, Result, content, expiry, plan};

/// What an archive holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Listing {
    pub url: String,
    pub archive: Identity,
    pub branches: Vec<BranchListing>,
}

/// One branch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BranchListing {
    pub name: BranchName,
    /// Oldest first, the parent last.
    pub ancestry: Vec<Ancestor>,
    /// The instant at which it left its parent.
    pub begins: Option<HybridTime>,
    pub creator: String,
    pub created: HybridTime,
    /// The cluster that writes it; `None` while nobody does.
    pub owner: Option<Owner>,
    /// The instants that can be restored: from the first entry, or the floor, through the smallest closed time.
    pub earliest: Option<HybridTime>,
    pub latest: HybridTime,
    pub shards: Vec<ShardWindow>,
    pub restore_points: Vec<NamedPoint>,
    /// What its streams hold at its end.
    pub content: Option<Content>,
    /// Whether somebody wrote to the branch itself: a node that only started leaves no user entries. `None` where that can't be read.
    pub has_user_entries: Option<bool>,
    /// Whether it is a copy by its name, which no command takes for where a history went on.
    pub is_copy: bool,
    /// Of a copy in an archive that expires: until when it is kept, unless more is written to it.
    pub kept_until: Option<HybridTime>,
    /// Whether it is a copy that keeps nothing any more.
    pub has_lapsed: bool,
    /// Where its history went on: what a command that begins at this branch works on.
    pub went_on_as: Option<BranchName>,
    /// The branches of which that can't be told, this one or a later one first; empty where it is clear.
    pub unclear: Vec<BranchName>,
    /// What keeps parts of the branch from being read; everything else is listed all the same.
    pub problems: Vec<String>,
}

/// What one shard of a branch covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ShardWindow {
    pub shard: ShardId,
    /// The time of its first entry.
    pub first: Option<HybridTime>,
    /// The time of its last archived entry.
    pub last: HybridTime,
    /// Up to when it is proven complete.
    pub closed: HybridTime,
    /// How many entries are archived.
    pub end: Index,
    /// Where its snapshots are.
    pub snapshots: Vec<Index>,
}

/// A named restore point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NamedPoint {
    pub name: RestorePointName,
    pub time: HybridTime,
}

impl Listing {
    /// The branches with a node that continue `branch` and hold something later than it does, the latest last.
    /// [`BranchListing::went_on_as`] says which of them the log went on as.
    pub fn later(&self, branch: &BranchName) -> Vec<&BranchListing> {
        let own = self.branches.iter().find(|found| found.name == *branch);
        let own = own.map_or(HybridTime::MAX, |own| own.latest);
        let continues = |found: &&BranchListing| {
            found.owner.is_some()
                && found.latest > own
                && found.ancestry.iter().any(|ancestor| ancestor.branch == *branch)
        };
        let mut later: Vec<_> = self.branches.iter().filter(continues).collect();
        later.sort_by_key(|found| found.latest);
        later
    }
}

/// Lists every branch of the archive. A branch that can't be read is listed with its problems.
pub async fn list(store: &Store) -> Result<Listing> {
    let archive = Identity::open(store).await?;
    let names = Branch::list(store).await?;
    let mut known = Branches { unreadable: read::lost(store, &names).await?, ..Branches::default() };
    let floor = Floor::look(store).await?;
    let listed: Vec<_> = stream::iter(names)
        .map(|name| list_branch(store, name, floor.as_ref()))
        .buffered(4)
        .try_collect()
        .await?;
    let gone = |(name, problem): (&BranchName, &String)| BranchListing {
        problems: vec![problem.clone()],
        ..BranchListing::unread(name.clone())
    };
    let mut branches: Vec<_> = known.unreadable.iter().map(gone).collect();
    for (listing, found) in listed {
        match found {
            Some(found) => drop(known.known.insert(listing.name.clone(), found)),
            None => drop(known.unreadable.insert(listing.name.clone(), listing.problems.concat())),
        }
        branches.push(listing);
    }
    branches.sort_by(|a, b| a.name.cmp(&b.name));
    for listing in &mut branches {
        let ruling = known.rule(&listing.name);
        listing.unclear = ruling.open;
        listing.went_on_as =
            Some(ruling.branch).filter(|branch| listing.unclear.is_empty() && *branch != listing.name);
    }
    Ok(Listing { url: store.url().to_string(), archive, branches })
}

/// A branch, and what tells where its history went on; `None` if its description can't be read.
async fn list_branch(
    store: &Store,
    name: BranchName,
    floor: Option<&Floor>,
) -> Result<(BranchListing, Option<Known>)> {
    let mut listing = BranchListing::unread(name);
    let branch = match Branch::open(store, &listing.name).await {
        Ok(branch) => branch,
        Err(error) if error.is_retryable() => return Err(error.into()),
        Err(error) => {
            listing.problems.push(error.to_string());
            return Ok((listing, None));
        }
    };
    match Owner::read(store, &listing.name).await {
        Ok(owner) => listing.owner = owner,
        Err(error) if error.is_retryable() => return Err(error.into()),
        Err(error) => listing.problems.push(error.to_string()),
    }
    let opened = async {
        let view = BranchView::open(store, &listing.name).await?;
        let closed = ClosedTimes::of(&view).await?;
        Ok::<_, Error>((view, closed))
    };
    let archived = match opened.await {
        Ok((view, closed)) => {
            let archived = Archived::of(&view, closed.latest()).await;
            if let Err(error) = &archived
                && error.is_retryable()
            {
                return archived.map(|_| (listing, None));
            }
            listing.has_user_entries = archived.as_ref().ok().map(|archived| archived.is_used);
            if let Err(error) = listing.read(&view, &closed, floor).await {
                if error.is_retryable() {
                    return Err(error);
                }
                listing.problems.push(error.to_string());
            }
            archived.map_err(|error| error.to_string())
        }
        Err(error) if error.is_retryable() => return Err(error),
        Err(error) => {
            listing.problems.push(error.to_string());
            Err(error.to_string())
        }
    };
    let known = Known::new(&branch, archived);
    listing.begins = branch.cut.map(|cut| cut.time);
    (listing.ancestry, listing.creator, listing.created) = (branch.ancestry, branch.creator, branch.created);
    Ok((listing, Some(known)))
}

impl BranchListing {
    fn unread(name: BranchName) -> Self {
        Self {
            is_copy: Branch::is_copy(&name),
            name,
            ancestry: Vec::new(),
            begins: None,
            creator: String::new(),
            created: HybridTime::ZERO,
            owner: None,
            earliest: None,
            latest: HybridTime::ZERO,
            shards: Vec::new(),
            restore_points: Vec::new(),
            content: None,
            has_user_entries: None,
            kept_until: None,
            has_lapsed: false,
            went_on_as: None,
            unclear: Vec::new(),
            problems: Vec::new(),
        }
    }

    async fn read(&mut self, view: &BranchView, closed: &ClosedTimes, floor: Option<&Floor>) -> Result<()> {
        self.latest = closed.latest();
        for shard in view.shard_ids() {
            let rows = view.readable(shard).await?;
            if let Some(obstacle) = rows.obstacle() {
                self.problems
                    .push(format!("shard {shard} can't be read behind index {}: {obstacle}", rows.tip().end));
            }
            let tip = rows.tip();
            self.shards.push(ShardWindow {
                shard,
                first: plan::first_time(view, &rows).await?,
                last: tip.time,
                closed: closed.shards.get(&shard).copied().unwrap_or_default(),
                end: tip.end,
                snapshots: rows.snapshot_indexes().await?,
            });
        }
        self.kept_until = expiry::copy_kept_until(floor, view.branch(), self.latest);
        let Some(kept) = floor.map_or_else(|| Some(Kept::default()), |floor| floor.kept(view.branch()))
        else {
            self.has_lapsed = true;
            return Ok(());
        };
        self.earliest =
            self.shards.iter().filter_map(|window| window.first).min().map(|first| first.max(kept.time));
        let meta = view.readable(ShardId::META).await?;
        let meta = plan::history(view).state_at(&meta, meta.tip().end).await?;
        let points = meta.restore_points().map(|(name, time)| NamedPoint { name: name.clone(), time });
        self.restore_points = points.collect();
        self.content = Some(content::at_end(view).await?);
        Ok(())
    }
}
