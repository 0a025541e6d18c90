//! The temporary settings of a topic that is being restored. Kafka would otherwise delete, reject or restamp old records.
//!
//! Only real changes are sent, because hosted services reject any request that names certain settings.

use kafka_protocol::ResponseError;

use super::progress::TopicProgress;
use super::target::{Target, suggesting_other_settings};
use crate::kafka::{omitted, topics};
use crate::settings::{
    CLEANUP_POLICY, Changes, MAX_DURATION_MS, RETENTION_BYTES, RETENTION_MS, Settings, TIMESTAMP_TYPE,
    UNLIMITED_RETENTION, has_policy,
};
use crate::{Error, Result};

pub(super) const SUSPENDED: [(&str, &str); 4] = [
    (CLEANUP_POLICY, "delete"),
    (RETENTION_MS, UNLIMITED_RETENTION),
    (RETENTION_BYTES, UNLIMITED_RETENTION),
    (TIMESTAMP_TYPE, "CreateTime"),
];
pub(super) const FUTURE_LIMIT: &str = "message.timestamp.after.max.ms";
pub(super) const PAST_LIMIT: &str = "message.timestamp.before.max.ms";
pub(super) const DIFFERENCE_LIMIT: &str = "message.timestamp.difference.max.ms";
/// The limits on timestamps, which are lifted only when Kafka rejects a batch.
pub(super) const TIMESTAMP_LIMITS: [&str; 3] = [FUTURE_LIMIT, PAST_LIMIT, DIFFERENCE_LIMIT];

fn is_temporary(name: &str) -> bool {
    SUSPENDED.iter().any(|(own, _)| *own == name) || TIMESTAMP_LIMITS.contains(&name)
}

/// A topic's settings on Kafka.
#[derive(Debug, Default)]
pub(super) struct Current {
    pub(super) effective: Settings,
    /// Those that override the brokers' defaults.
    pub(super) own: Settings,
}

impl Current {
    fn has(&self, name: &str, value: Option<&String>) -> bool {
        match value {
            Some(value) if name == CLEANUP_POLICY => {
                let wanted = Settings::from([(name.to_owned(), value.clone())]);
                ["compact", "delete"]
                    .iter()
                    .all(|one| has_policy(&self.effective, one) == has_policy(&wanted, one))
            }
            // A broker that doesn't know a temporary setting doesn't need it.
            Some(value) => {
                self.effective.get(name).map_or_else(|| is_temporary(name), |found| found == value)
            }
            None => !self.own.contains_key(name),
        }
    }

    /// The changes that bring these settings back after a restore that sets `wanted`.
    pub(super) fn undo(&self, wanted: &Settings) -> Changes {
        let temporary = SUSPENDED.iter().map(|(name, _)| *name).chain(TIMESTAMP_LIMITS);
        let all = wanted.keys().chain(self.own.keys()).map(String::as_str);
        let changed = all.filter(|name| !self.has(name, wanted.get(*name)));
        temporary.chain(changed).map(|name| (name.to_owned(), self.own.get(name).cloned())).collect()
    }
}

/// The changes that give the topic its final settings.
pub(super) fn at_end(progress: &TopicProgress) -> Changes {
    let names = progress.original.keys().chain(progress.settings.keys());
    names.map(|name| (name.clone(), progress.settings.get(name).cloned())).collect()
}

/// The changes that prepare the topic for the restored records.
pub(super) fn while_writing(progress: &TopicProgress) -> Changes {
    let mut changes = at_end(progress);
    changes.retain(|name, _| !is_temporary(name));
    for (name, value) in SUSPENDED {
        if name != CLEANUP_POLICY || !progress.keeps_compaction {
            changes.insert(name.to_owned(), Some(value.to_owned()));
        }
    }
    changes
}

/// Whether a service has refused a setting, instead of having failed.
pub(super) fn is_refusal(error: &Error) -> bool {
    use ResponseError::{InvalidConfig, InvalidRequest, PolicyViolation};
    [InvalidConfig, InvalidRequest, PolicyViolation].into_iter().any(|code| error.is(code))
}

/// Changes the settings of one topic.
#[derive(Clone, Copy)]
pub(super) struct TopicSettings<'a>(pub(super) &'a Target);

impl TopicSettings<'_> {
    pub(super) async fn read(self) -> Result<Current> {
        self.0.retry(async |metadata| self.read_at(&metadata.origin).await).await
    }

    async fn read_at(self, broker: &str) -> Result<Current> {
        let Target { kafka, name } = self.0;
        let read = async |keep| {
            let mut found = topics::settings(kafka, broker, std::slice::from_ref(name), keep).await?;
            found.remove(name).ok_or_else(|| omitted(name))?
        };
        Ok(Current { effective: read(|_, _| true).await?, own: read(|_, is_own| is_own).await? })
    }

    /// The requests that these changes need, in order.
    async fn requests(self, mut changes: Changes) -> Result<Vec<Changes>> {
        let current = self.read().await?;
        changes.retain(|name, value| !current.has(name, value.as_ref()));
        let mut requests = Vec::new();
        // Confluent Cloud rejects the step from `delete` to both policies.
        if let Some(Some(policy)) = changes.get(CLEANUP_POLICY)
            && policy.contains(',')
            && !has_policy(&current.effective, "compact")
        {
            requests.push([(CLEANUP_POLICY.to_owned(), Some("compact".to_owned()))].into());
        }
        if !changes.is_empty() {
            requests.push(changes);
        }
        Ok(requests)
    }

    async fn send(self, changes: &Changes, dry_run: bool) -> Result {
        let Target { kafka, name } = self.0;
        self.0
            .retry(async |metadata| topics::alter(kafka, &metadata.origin, name, changes, dry_run).await)
            .await
    }

    /// Lets Kafka validate the changes.
    pub(super) async fn validate(self, changes: Changes) -> Result {
        let mut requests = self.requests(changes).await?;
        // The second step of a policy is valid only after the first.
        if let [_, second] = requests.as_mut_slice() {
            second.remove(CLEANUP_POLICY);
        }
        for changes in requests.iter().filter(|changes| !changes.is_empty()) {
            self.send(changes, true).await?;
        }
        Ok(())
    }

    /// Returns once every broker reports the temporary settings among these. It tells whether anything was changed.
    pub(super) async fn apply(self, changes: Changes) -> Result<bool> {
        let requests = self.requests(changes).await?;
        for changes in &requests {
            self.send(changes, false).await?;
            self.wait_for(changes).await?;
        }
        Ok(!requests.is_empty())
    }

    async fn wait_for(self, changes: &Changes) -> Result {
        self.0
            .retry(async |metadata| {
                for broker in &metadata.brokers {
                    let current = self.read_at(broker).await?;
                    let is_missing = |(name, value): &(&String, &Option<String>)| {
                        is_temporary(name) && !current.has(name, value.as_ref())
                    };
                    if let Some((name, _)) = changes.iter().find(is_missing) {
                        return Err(Error::NotReady(format!(
                            "Kafka at {broker} has not applied the new {name}"
                        )));
                    }
                }
                Ok(())
            })
            .await
    }

    pub(super) async fn lift_timestamp_limits(self) -> Result {
        let changes = TIMESTAMP_LIMITS.map(|name| (name.to_owned(), Some(MAX_DURATION_MS.to_owned())));
        self.apply(changes.into()).await.map(drop).map_err(suggesting_other_settings)
    }
}
