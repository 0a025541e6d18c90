//! The undelete of a topic that clients have created again, which must keep the records of both topics.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use duramen_types::RestoreMode;
use rand::Rng as _;

use super::contents::{Contents, TOPIC};
use super::ledger::{Ledger, Moment};
use super::site::Site;
use super::{disk_loss, operator};

pub fn undelete(site: &mut Site) -> Result<()> {
    operator::move_bookmarks(site)?;
    let old = operator::read(site, TOPIC, None)?;
    operator::delete(site, TOPIC)?;
    let deleted = site.now();
    operator::recreate(site)?;
    let new = operator::read(site, TOPIC, None)?;
    let mut request = operator::request(RestoreMode::Undelete, None);
    request.keep_new = true;
    if site.random.random_ratio(1, 4) {
        disk_loss::during_restore(site, request)?;
    } else {
        operator::restore(site, request)?;
    }
    site.ledger.lock().allow_moves_since(deleted);
    let finished = site.now();
    site.work(50..200)?;
    let restored = operator::read(site, TOPIC, None)?;
    restored.check_continues(&old)?;
    check_kept(&site.ledger.lock(), &new, &restored, finished)
}

/// Checks that the records of `new` are in the partitions of their keys, in their order, and before the records sent after `finished`.
fn check_kept(ledger: &Ledger, new: &Contents, restored: &Contents, finished: Moment) -> Result<()> {
    let locations: BTreeMap<_, _> = restored.values().collect();
    let later: Vec<_> =
        ledger.acknowledged_since(finished).iter().filter_map(|value| locations.get(value)).collect();
    let mut last_offsets = BTreeMap::new();
    for (value, from) in new.values() {
        let to = locations.get(&value).with_context(|| format!("record {value} was not kept"))?;
        ensure!(to.partition == ledger.partition_of_key(value), "record {value} was kept at {to:?}");
        let previous = last_offsets.insert((from.partition, to.partition), to.offset);
        let is_overtaken =
            later.iter().any(|other| other.partition == to.partition && other.offset < to.offset);
        ensure!(previous < Some(to.offset) && !is_overtaken, "record {value} is out of order at {to:?}");
    }
    Ok(())
}
