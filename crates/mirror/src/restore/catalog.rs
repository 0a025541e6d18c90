//! The mirrors and copies that a plan needs. Each is read once, however many topics are restored.

use std::collections::BTreeMap;
use std::rc::Rc;

use duramen_client::ErrorCode;
use duramen_types::mirror::{MirrorName, TopicCopy};
use duramen_types::{HybridTime, StreamName};
use futures::lock::Mutex;

use crate::{Backup, Mirrors, Result, Status};

pub(super) type Topics = BTreeMap<StreamName, TopicCopy>;
pub(super) type Statuses = BTreeMap<MirrorName, Status>;

pub(super) struct Catalog<'a> {
    pub(super) backup: &'a dyn Backup,
    /// The restored time.
    pub(super) as_of: HybridTime,
    /// The mirrors at that time, and at the backup's latest one. Both are empty if the token covers only some topics.
    pub(super) then: Statuses,
    pub(super) latest: Statuses,
    pub(super) latest_time: HybridTime,
    /// The time to which Duramen was last restored or repaired, or zero.
    pub(super) history_start: HybridTime,
    topics: Mutex<BTreeMap<(MirrorName, HybridTime), Rc<Topics>>>,
}

impl<'a> Catalog<'a> {
    /// Without `as_of`, the backup's latest time is restored.
    pub(super) async fn open(backup: &'a dyn Backup, as_of: Option<HybridTime>) -> Result<Self> {
        let (latest, then) = match (backup.mirrors(None).await, as_of) {
            (Err(error), Some(time)) if error.has_code(ErrorCode::PermissionDenied) => {
                let unknown = Mirrors { time, ..Mirrors::default() };
                (unknown.clone(), unknown)
            }
            (latest, Some(time)) => (latest?, backup.mirrors(Some(time)).await?),
            (latest, None) => {
                let latest = latest?;
                // The present status may lack a change from just before its time.
                let then = backup.mirrors(Some(latest.time)).await?;
                (latest, then)
            }
        };
        Ok(Self {
            backup,
            as_of: then.time,
            then: statuses(&then),
            latest: statuses(&latest),
            latest_time: latest.time,
            history_start: latest.history_start,
            topics: Mutex::default(),
        })
    }

    pub(super) async fn topics(&self, mirror: &MirrorName, time: HybridTime) -> Result<Rc<Topics>> {
        let mut known = self.topics.lock().await;
        let key = (mirror.clone(), time);
        if let Some(topics) = known.get(&key) {
            return Ok(Rc::clone(topics));
        }
        let topics = Rc::new(self.backup.topics(mirror, time).await?);
        known.insert(key, Rc::clone(&topics));
        Ok(topics)
    }
}

fn statuses(mirrors: &Mirrors) -> Statuses {
    mirrors.statuses.keys().filter_map(|name| Some((name.clone(), mirrors.status(name)?))).collect()
}
