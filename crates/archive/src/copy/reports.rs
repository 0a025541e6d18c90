//! Takes the unresolved failures of verifications and drills along to the destination of a copy.
//!
//! A pass in the source says nothing about the destination, and `verify --since` would skip the copied objects because of it. A failure
//! must stay visible, because corrupt objects may be copied too.

use std::collections::BTreeMap;

use crate::{Branch, DrillStatus, Error, Result, Store, Verdict, paths};

pub(super) async fn copy_failures(source: &Store, destination: &Store) -> Result<()> {
    let mut known = BTreeMap::new();
    for branch in Branch::list(source).await? {
        let standing = Verdict::standing(source, &branch, &mut known).await?;
        let stands = |report: &&Verdict| {
            report.branch == branch && [standing.full, standing.quick].contains(&Some(report.time))
        };
        for mut report in known.values().filter(stands).filter(|report| !report.is_clean()).cloned() {
            // The next verification would report the other reports as missing.
            report.newest.retain(|key| !key.starts_with(paths::VERDICTS));
            match report.write(destination).await {
                Ok(()) | Err(Error::Exists(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let failed = DrillStatus::read(source, &branch).await?.last.filter(|last| !last.passed());
        if let Some(report) = &failed
            && DrillStatus::read(destination, &branch).await?.last != failed
        {
            report.write(destination).await?;
        }
    }
    Ok(())
}
