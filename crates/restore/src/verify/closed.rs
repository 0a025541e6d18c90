//! Verifies a branch's closed-timestamp objects: each is readable and stored under its own key, none is missing, and none contradicts the
//! history.

use std::collections::VecDeque;

use duramen_archive::{BranchView, Closed, ObjectKey, paths};
use duramen_types::{HybridTime, Index, NodeId};
use futures::TryStreamExt as _;
use futures::stream::{self, StreamExt as _};

use super::VerifyContext;
use super::closed_claims::ClosedClaims;
use crate::Result;

/// How many of the newest objects a quick verification reads. Also how many recent keys are searched for a predecessor before querying the
/// store.
const RECENT_OBJECTS: usize = 256;
const READ_CONCURRENCY: usize = 32;

pub(super) async fn verify(context: &mut VerifyContext, view: &BranchView) -> Result<()> {
    let mut walk = ClosedWalk { claims: ClosedClaims::new(context, view).await?, recent: VecDeque::new() };
    // The earlier report names the newest object at its time, and covers all objects before that one.
    let known =
        context.base.iter().flat_map(|verdict| &verdict.newest).filter_map(|key| ObjectKey::parse(key));
    let known = known.filter(|key| matches!(key, ObjectKey::Closed { .. })).max_by_key(ToString::to_string);
    if let Some(key) = &known {
        let found = Closed::read(&context.store, &context.branch, key).await;
        walk.object(context, key, found).await?;
    }
    let after = known.map(|key| key.to_string());
    let mut listed = context.store.list(&paths::closed_prefix(&context.branch), after.as_deref()).boxed();
    if !context.is_full() {
        let mut newest = VecDeque::new();
        while let Some(object) = listed.try_next().await? {
            if let Some(key) = &object.key {
                context.newest.see(key);
            }
            newest.push_back(object);
            if newest.len() > RECENT_OBJECTS {
                newest.pop_front();
            }
        }
        listed = stream::iter(newest.into_iter().map(Ok)).boxed();
    }
    let store = context.store.clone();
    let branch = context.branch.clone();
    let read = listed.map_ok(|object| {
        let store = store.clone();
        let branch = branch.clone();
        async move {
            Ok(match object.key {
                Some(key @ ObjectKey::Closed { .. }) => {
                    let found = Closed::read(&store, &branch, &key).await;
                    Ok((key, found))
                }
                _ => Err(object.path),
            })
        }
    });
    let mut read = read.try_buffered(READ_CONCURRENCY);
    while let Some(object) = read.try_next().await? {
        match object {
            Ok((key, found)) => {
                context.newest.see(&key);
                walk.object(context, &key, found).await?;
            }
            Err(path) => context.add_finding(&path, "unexpected object that is not part of an archive"),
        }
    }
    walk.claims.finish(context, view).await
}

struct ClosedWalk {
    claims: ClosedClaims,
    /// The time and node of the most recently seen objects.
    recent: VecDeque<(HybridTime, NodeId)>,
}

impl ClosedWalk {
    async fn object(
        &mut self,
        context: &mut VerifyContext,
        key: &ObjectKey,
        found: duramen_archive::Result<Closed>,
    ) -> Result<()> {
        let ObjectKey::Closed { time, node, .. } = key else { return Ok(()) };
        if let Some(found) = context.absorb(key, found)? {
            context.count_object(0);
            self.previous(context, key, &found).await?;
            claim(context, key, &found);
            self.claims.take(context, key, found).await?;
        }
        self.recent.push_back((*time, *node));
        if self.recent.len() > RECENT_OBJECTS {
            self.recent.pop_front();
        }
        Ok(())
    }

    /// Checks that the object's predecessor from the same node exists.
    async fn previous(&self, context: &VerifyContext, key: &ObjectKey, found: &Closed) -> Result<()> {
        let Some(time) = found.previous.filter(|time| !self.recent.contains(&(*time, found.node))) else {
            return Ok(());
        };
        let previous = ObjectKey::Closed { branch: context.branch.clone(), time, node: found.node };
        if context.may_be_swept(&previous) {
            return Ok(());
        }
        match context.store.size(&previous).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_missing() => {
                context
                    .add_finding(&previous, format!("missing, although {key} names it as its predecessor"));
                Ok(())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Records the largest end that any closed-timestamp object claims for each shard.
fn claim(context: &mut VerifyContext, key: &ObjectKey, found: &Closed) {
    for item in &found.shards {
        let claim = context.closed_claims.entry(item.shard).or_insert((Index::ZERO, String::new()));
        if item.end > claim.0 {
            *claim = (item.end, key.to_string());
        }
    }
}
