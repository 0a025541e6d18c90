//! Metrics of mirrors. Nodes report them, so that a dead mirror process raises an alert too.

use duramen_api::MirrorRecovery;
use duramen_types::mirror::{ChangeKind, MirrorName, MirrorStatus};
use duramen_types::{Choice as _, HybridTime, TenantName};

use super::{exposition, names};

pub(super) type Statuses = std::collections::BTreeMap<(TenantName, MirrorName), MirrorStatus>;

pub(super) type Recoveries = std::collections::BTreeMap<(TenantName, MirrorName), MirrorRecovery>;

pub(super) fn render(statuses: &Statuses, recoveries: &Recoveries, now: HybridTime) -> String {
    let active = statuses.iter().filter(|(_, status)| !status.has_ended);
    let active =
        Vec::from_iter(active.map(|((tenant, name), status)| ([tenant.as_str(), name.as_str()], status)));
    let series = |value: &dyn Fn(&MirrorStatus) -> f64| {
        Vec::from_iter(active.iter().map(|(labels, status)| (labels.to_vec(), value(status))))
    };
    let mut text = String::new();
    exposition::write(
        &mut text,
        names::MIRROR_SYNC_AGE,
        series(&|status| status.sync_age(now).as_secs_f64()),
    );
    let mut recovery_ages = Vec::new();
    for (id @ (tenant, name), recovery) in recoveries {
        if statuses.get(id).is_some_and(|status| !status.has_ended) {
            let age = now.since(recovery.point.unwrap_or(recovery.since));
            recovery_ages.push((vec![tenant.as_str(), name.as_str()], age.as_secs_f64()));
        }
    }
    exposition::write(&mut text, names::MIRROR_RECOVERY_AGE, recovery_ages);
    exposition::write(&mut text, names::MIRROR_SKIPPED, series(&|status| status.skipped.len() as f64));
    exposition::write(&mut text, names::MIRROR_LOST, series(&|status| status.lost_offsets() as f64));
    let mut pending = Vec::new();
    for ([tenant, name], status) in &active {
        for kind in ChangeKind::ALL {
            let count = status.pending.keys().filter(|(_, found)| found == kind).count();
            pending.push((vec![*tenant, name, kind.as_str()], count as f64));
        }
    }
    exposition::write(&mut text, names::MIRROR_PENDING, pending);
    text
}
