//! Accepts the pending changes of the topics in `auto_accept`, and reports the new ones of other topics.

use std::collections::BTreeSet;

use duramen_types::StreamName;
use duramen_types::mirror::ChangeKind;

use super::Session;
use super::restores::Restores;
use crate::{Acceptance, Result, Status};

#[derive(Debug, Default)]
pub(super) struct AutoAccept {
    reported: BTreeSet<(StreamName, ChangeKind)>,
    /// The frozen copies that wait for an operator, because they have unread records.
    kept: BTreeSet<StreamName>,
}

impl AutoAccept {
    pub(super) fn keeps(&self, topic: &StreamName) -> bool {
        self.kept.contains(topic)
    }

    /// Returns the status after the acceptances.
    pub(super) async fn review(&mut self, session: &Session<'_>, restores: &Restores) -> Result<Status> {
        let Session { config, mirror, .. } = session;
        let mut status = mirror.status(None).await?;
        self.kept.retain(|topic| status.stored.freeze_of(topic).is_some());
        let mut due = BTreeSet::from_iter(status.stored.pending.keys().map(|(topic, _)| topic.clone()));
        due.retain(|topic| {
            config.accepts_changes_of(topic.as_str())
                && status.stored.freeze_of(topic) != Some(ChangeKind::Excluded)
                && !self.kept.contains(topic)
                && !restores.is_unfinished(topic)
        });
        for topic in &due {
            let acceptance = Acceptance::plan(mirror, topic, None).await?;
            if acceptance.deletes_unread_records(mirror).await? {
                session.notice(
                    "pending",
                    format!("topic {topic}: its copy stays, because it has unread records"),
                );
                self.kept.insert(topic.clone());
                continue;
            }
            acceptance.apply(mirror).await?;
            for change in acceptance.changes.values() {
                session.notice("accepted", format!("topic {topic}: {}", change.detail));
            }
        }
        if !due.is_empty() {
            status = mirror.status(None).await?;
        }
        let pending = &status.stored.pending;
        for ((topic, _), change) in pending.iter().filter(|(key, _)| !self.reported.contains(key)) {
            session.notice("pending", format!("topic {topic}: {}", change.detail));
        }
        self.reported = pending.keys().cloned().collect();
        Ok(status)
    }
}
