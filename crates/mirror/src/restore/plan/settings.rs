//! Chooses the settings that a restored topic gets.

use duramen_client::when;
use duramen_types::mirror::ChangeKind;

use super::Draft;
use crate::kafka::is_same_id;
use crate::restore::topic_settings::{Current, TopicSettings};
use crate::settings::{self, CLEANUP_POLICY, RETENTION_BYTES, RETENTION_MS, Settings};
use crate::{Error, Result};

/// Duramen's defaults, where the target's might delete records.
const DEFAULTS: [(&str, &str); 3] =
    [(CLEANUP_POLICY, "delete"), (RETENTION_MS, "-1"), (RETENTION_BYTES, "-1")];
/// Kafka 4 rejects these, and they have no effect on restored records.
const OBSOLETE: [&str; 2] = ["message.format.version", "message.downconversion.enable"];

pub(super) async fn choose(draft: &mut Draft<'_>) -> Result {
    if draft.plan().is_resumed {
        let stored = draft.progress().topic.settings.clone();
        return add_chosen(draft, stored, None);
    }
    let mut current = None;
    if draft.topic_id.is_some() {
        let mut found = TopicSettings(&draft.restore.target).read().await?;
        // An interrupted restore has replaced the topic's own settings.
        let interrupted = draft.earlier.iter().filter(|earlier| earlier.is_unfinished());
        for (name, value) in interrupted.flat_map(|earlier| &earlier.topic.original) {
            found.own.remove(name);
            found.own.extend(value.clone().map(|value| (name.clone(), value)));
            found.effective.extend(value.clone().map(|value| (name.clone(), value)));
        }
        current = Some(found);
    }
    let mut settings = current.as_ref().map(|current| current.own.clone()).unwrap_or_default();
    settings.extend(DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let mut copied = of_copy(draft, current.as_ref()).await?;
    copied.retain(|name, _| !OBSOLETE.contains(&name.as_str()));
    settings.extend(copied);
    add_chosen(draft, settings, current.as_ref())
}

/// The copy's settings. While a change of them is pending, they are a mixture that the topic never had.
async fn of_copy(draft: &mut Draft<'_>, current: Option<&Current>) -> Result<Settings> {
    let mut settings = settings::of_kafka(&draft.copy.topic.config);
    let name = draft.plan().source.clone();
    let Some((mirror, status)) = draft.mirror.clone() else { return Ok(settings) };
    let Some(change) = status.stored.pending.get(&(name.clone(), ChangeKind::Settings)) else {
        return Ok(settings);
    };

    let source_id = settings::source_id(&draft.copy.topic.config);
    let is_original =
        draft.plan().topic == name && draft.topic_id.is_some_and(|id| is_same_id(id, source_id));
    if is_original && let Some(current) = current {
        let mut present = current.effective.clone();
        present.retain(|name, _| settings.contains_key(name));
        settings.extend(present);
        draft.warn(format!(
            "topic {name} keeps the settings that it has on Kafka, because their change is still pending"
        ));
        return Ok(settings);
    }
    // The mirror raises the change before it stores the mixture.
    let earlier = match draft.context.catalog.topics(&mirror, change.since).await {
        Err(error) if error.is_not_covered() => None,
        topics => topics?.get(&name).map(|copy| settings::of_kafka(&copy.topic.config)),
    };
    draft.warn(match earlier {
        Some(_) => format!("topic {name} gets the settings from before their change at {}", when::format(change.since)),
        None => format!("the settings of {name} combine Kafka's old and new ones, so check its cleanup.policy and retention"),
    });
    Ok(earlier.unwrap_or(settings))
}

/// Applies `--set`, and stores the result. `current` is that of an existing topic, at the first attempt.
pub(super) fn add_chosen(draft: &mut Draft<'_>, mut settings: Settings, current: Option<&Current>) -> Result {
    let chosen = &draft.context.request.options.settings;
    let progress = &mut draft.restore.progress.get_mut().topic;
    for (name, value) in chosen {
        let earlier = if value.is_empty() {
            settings.remove(name)
        } else {
            settings.insert(name.clone(), value.clone())
        };
        if draft.restore.plan.is_resumed {
            progress.original.entry(name.clone()).or_insert(earlier);
        }
    }
    if let Some(current) = current {
        progress.original = current.undo(&settings);
    }
    progress.settings.clone_from(&settings);
    let plan = draft.plan();
    plan.settings = settings;
    match settings::limit(&plan.settings, "min.insync.replicas").zip(plan.replication_factor) {
        Some((required, factor)) if required > factor.into() => Err(Error::rejected(
            format!(
                "min.insync.replicas of {} is {required}, but the replication factor is {factor}",
                plan.topic
            ),
            "lower it with --set",
        )),
        _ => Ok(()),
    }
}
