//! Undeletes a tenant's missing streams, one page at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use duramen_api::{
    Code, Error, RestorePlan, RestoreRequest, Result, StreamRef, StreamRestore, TenantRestorePage,
    TenantRestoreRequest,
};
use duramen_replication::time::rfc3339;
use duramen_shards::query::StreamQuery as _;
use duramen_shards::query::stream::TopicOf;
use duramen_state::Selection;
use duramen_types::{HybridTime, StreamName, listed};
use tokio::time::Instant;

use super::StreamRestores;
use super::plan::Source;
use super::planner::{Detail, before_swaps};
use super::request::{check_tenant, name_taken};
use super::sources::Sources;
use crate::stream_history::NameFilter;

/// A page ends after this many streams, or after this time.
const PAGE_STREAMS: usize = 500;
const PAGE_DURATION: Duration = Duration::from_secs(10);
/// The number of streams that a warning names. A page's warnings must fit in the response headers.
const MAX_NAMES: usize = 3;

/// Where a missing stream comes from.
enum Origin {
    Loaded(Source),
    /// The state at this log time, just before the stream's deletion.
    BeforeDeletion(HybridTime),
    /// The name was deleted more than once. The last stream may be just one that a producer created after the first deletion.
    Ambiguous,
}

/// Starts the restores of one page. `on_start` is called for each job at once, because the caller may be cancelled later.
pub async fn restore_tenant(
    restores: &StreamRestores,
    request: &TenantRestoreRequest,
    allowed: NameFilter<'_>,
    on_start: &(dyn Fn(&StreamRestore) + Sync),
) -> Result<TenantRestorePage> {
    check_tenant(&request.tenant)?;
    let names = |name: &StreamName| {
        name.as_str().starts_with(&request.prefix)
            && Some(name) > request.after.as_ref()
            && name.as_partition().is_none()
            && allowed(name)
    };
    let mut page = TenantRestorePage::default();
    let missing = find_missing(&restores.jobs.sources, request, &names, &mut page.warnings).await?;
    let started = Instant::now();
    let mut warned = BTreeMap::<String, Vec<StreamName>>::new();
    let mut is_last_page = true;
    for (done, (name, origin)) in missing.into_iter().enumerate() {
        if done == PAGE_STREAMS || (done > 0 && started.elapsed() > PAGE_DURATION) {
            is_last_page = false;
            break;
        }
        let mut one = RestoreRequest::new(StreamRef { tenant: request.tenant.clone(), name: name.clone() });
        one.as_of = request.as_of;
        one.rate = request.rate;
        one.dry_run = request.dry_run;
        match restore_one(restores, &one, origin, on_start).await {
            Ok(plan) => {
                page.restores.push(plan.restore);
                plan.warnings
                    .into_iter()
                    .for_each(|warning| warned.entry(warning).or_default().push(name.clone()));
            }
            Err(error) => page.skipped.push((name.clone(), error)),
        }
        page.next = Some(name);
    }
    page.next.take_if(|_| is_last_page);
    for (warning, streams) in warned {
        page.warnings.extend(listed(streams, MAX_NAMES).map(|streams| format!("{streams}: {warning}")));
    }
    Ok(page)
}

async fn restore_one(
    restores: &StreamRestores,
    request: &RestoreRequest,
    origin: Origin,
    on_start: &(dyn Fn(&StreamRestore) + Sync),
) -> Result<RestorePlan> {
    if let Some(restore) = restores.find_same_restore(request).await? {
        return Ok(RestorePlan { restore, rescued: None, cursors: Vec::new(), warnings: Vec::new() });
    }
    let source = match origin {
        _ if restores.jobs.sources.exists(&request.stream).await? => return Err(name_taken(&request.stream)),
        Origin::Loaded(Source { state, time }) => {
            before_swaps(
                &restores.jobs.sources,
                &request.stream,
                restores.jobs.sources.settled(&request.stream, state, time).await?,
            )
            .await?
        }
        Origin::Ambiguous => {
            let message = format!(
                "stream {} was deleted more than once; choose a time from its history",
                request.stream
            );
            return Err(Error::new(Code::InvalidArgument, message));
        }
        Origin::BeforeDeletion(time) => restores.jobs.sources.at_log_time(&request.stream, time).await?,
    };
    let plan = restores.jobs.start(request, &source, Detail::Brief, None).await?.plan;
    if !request.dry_run {
        on_start(&plan.restore);
    }
    Ok(plan)
}

/// The deleted streams. That includes names which a producer has created again, so that the caller learns about them.
async fn find_missing(
    sources: &Sources,
    request: &TenantRestoreRequest,
    names: NameFilter<'_>,
    warnings: &mut Vec<String>,
) -> Result<BTreeMap<StreamName, Origin>> {
    if request.as_of.is_some() && request.deleted_since.is_some() {
        return Err(Error::new(
            Code::InvalidArgument,
            "`as_of` can't be combined with `deleted_since`; omit one of them",
        ));
    }
    let tenant = &request.tenant;
    let since = request.as_of.or(request.deleted_since).unwrap_or_default();
    let deletions = sources.history.deleted(tenant, names, usize::MAX).await?;
    if let Some(start) = deletions.complete_since.filter(|start| since < *start)
        && request.as_of.is_none()
        && request.after.is_none()
    {
        warnings.push(format!(
            "The history starts at {}, so any stream that was deleted earlier is not restored. `as_of` (--as-of) finds such \
             streams within the recovery window.",
            rfc3339(start)
        ));
    }
    let mut deleted = BTreeMap::new();
    for event in deletions.events.into_iter().filter(|event| event.time >= since) {
        deleted
            .entry(event.stream)
            .and_modify(|origin| *origin = Origin::Ambiguous)
            .or_insert(Origin::BeforeDeletion(event.just_before));
    }
    let Some(time) = request.as_of else { return Ok(deleted) };
    let lacks_deletions = deletions.complete_since > Some(time);
    let mut missing = BTreeMap::new();
    for shard in sources.directory.local.shards.route_data_shards() {
        let selection = Selection::Tenant(tenant.clone());
        let source = Source {
            time,
            state: sources.reads.as_of.unsettled_state(shard.clone(), selection.clone(), time).await?,
        };
        let present = sources.states().known(shard, selection).await?;
        let is_missing = |name: &StreamName| {
            let stream = StreamRef { tenant: tenant.clone(), name: name.clone() };
            let Some(live) = present.query(&stream, TopicOf) else { return true };
            let is_another =
                || TopicOf.evaluate(&source.state, &stream).is_some_and(|past| past.id != live.id);
            deleted.contains_key(name) || (lacks_deletions && is_another())
        };
        let past = source
            .state
            .list(tenant, &request.prefix, request.after.as_ref())
            .map(|(_, stream)| &stream.name);
        // One extra name shows whether there is a further page.
        let found = past.filter(|name| names(name) && is_missing(name)).take(PAGE_STREAMS + 1);
        missing.extend(found.map(|name| (name.clone(), Origin::Loaded(source.clone()))));
    }
    Ok(missing)
}
