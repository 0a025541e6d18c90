//! Finds the topics that a request selects, on Kafka and in the backup.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use duramen_types::mirror::{MirrorName, TopicCopy, acl_topic};
use duramen_types::{StreamName, listed};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use uuid::Uuid;

use super::catalog::Catalog;
use super::job::CONCURRENT_PARTITIONS;
use super::progress::Progress;
use super::request::Request;
use super::target::Target;
use crate::coverage::MAX_LISTED_TOPICS;
use crate::error::retry;
use crate::kafka::Kafka;
use crate::{Config, Error, Result, Status, TopicPattern};

/// A selected topic that Kafka has.
#[derive(Debug)]
pub(super) struct Existing {
    pub(super) id: Uuid,
    pub(super) progress: Option<Progress>,
}

/// The copy that a topic is restored from. It has no mirror if it is an ordinary topic.
pub(super) struct Selected {
    pub(super) mirror: Option<MirrorName>,
    pub(super) copy: TopicCopy,
}

/// The selected topics on Kafka, by their names there.
pub(super) async fn on_kafka(kafka: &Rc<Kafka>, request: &Request) -> Result<BTreeMap<StreamName, Existing>> {
    let named = request.topics.iter().filter_map(TopicPattern::name).filter(|name| request.selects(name));
    let mut names = BTreeSet::from_iter(named.map(|name| request.target_of(name).clone()));
    if request.topics.iter().any(|pattern| pattern.name().is_none()) {
        let metadata = retry(async || kafka.metadata(None).await).await?;
        names.extend(metadata.topics.into_keys().filter(|name| request.selects(name)));
    }
    let describe = async |name: StreamName| -> Result<_> {
        let target = Target::new(kafka, &name);
        let Some(id) = target.find().await? else { return Ok(None) };
        let progress = match target.load(id).await {
            _ if request.only_groups.is_some() => None,
            // No restore of this user can have stored it, and the checks of the plan name the permission if it matters.
            Err(error) if error.is_denied() => None,
            progress => progress?,
        };
        Ok(Some((name, Existing { id, progress })))
    };
    let found: Vec<_> =
        stream::iter(names).map(describe).buffered(CONCURRENT_PARTITIONS).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// The selected topics in the backup.
pub(super) async fn in_backup(
    catalog: &Catalog<'_>,
    config: &Config,
    request: &Request,
) -> Result<BTreeMap<StreamName, Selected>> {
    let mut selected = BTreeMap::new();
    let mut matched_mirrors = Vec::new();
    for (mirror, status) in &catalog.then {
        // A named topic may be another mirror's, which the plan then warns of.
        let is_searched = config.named_mirror().is_none_or(|own| own == mirror);
        let is_wildcard_match = |name: &StreamName| {
            is_searched
                && request.selects(name)
                && request.topics.iter().any(|pattern| pattern.name().is_none() && pattern.matches(name))
        };
        let is_named = |name: &StreamName| {
            request.selects(name) && request.topics.iter().any(|pattern| pattern.name() == Some(name))
        };
        let topics = catalog.topics(mirror, catalog.as_of).await?;
        let copies = topics.iter().filter(|(name, copy)| **name != acl_topic(mirror) && copy.is_complete());
        let copies = BTreeMap::from_iter(copies);
        if copies.keys().any(|name| is_wildcard_match(name)) {
            matched_mirrors.push(mirror);
        }
        if request.only_groups.is_none() {
            check_all_copied(status, |name| is_wildcard_match(name) && !copies.contains_key(name))?;
        }
        for (name, copy) in copies.into_iter().filter(|(name, _)| is_wildcard_match(name) || is_named(name)) {
            selected.insert(name.clone(), Selected { mirror: Some(mirror.clone()), copy: copy.clone() });
        }
    }
    if let [_, _, ..] = matched_mirrors[..] {
        let names = listed(matched_mirrors, MAX_LISTED_TOPICS).unwrap_or_default();
        let what = format!("the patterns match the topics of several mirrors: {names}");
        return Err(Error::rejected(what, "use a TOML file with the mirror's `name`"));
    }

    for pattern in &request.topics {
        match pattern.name() {
            Some(name) if request.selects(name) && !selected.contains_key(name) => {
                selected.insert(name.clone(), ordinary_topic(catalog, name).await?);
            }
            None if !selected.keys().any(|name| pattern.matches(name)) => {
                let what = format!("no mirrored topic matches {pattern} at that time");
                return Err(Error::rejected(
                    what,
                    "check the mirror's name, --tenant, --exclude and --as-of",
                ));
            }
            _ => {}
        }
    }
    if selected.is_empty() {
        return Err(Error::rejected("--exclude leaves no topic", "correct the topics"));
    }
    Ok(selected)
}

/// Fails if the mirror knows such a topic, although it has no copy.
fn check_all_copied(status: &Status, is_missing: impl Fn(&StreamName) -> bool) -> Result {
    let stored = &status.stored;
    let skipped = stored.skipped.keys().filter_map(|what| what.strip_prefix("topic ")?.parse().ok());
    let mut names = BTreeSet::<StreamName>::from_iter(skipped);
    names.extend(stored.cycles.counting().map(|(name, _)| name.clone()));
    names.retain(|name| is_missing(name) && !stored.promoted.contains(name));
    match listed(&names, MAX_LISTED_TOPICS) {
        Some(names) => Err(Error::rejected(
            format!("these topics match, but have no copy at that time: {names}"),
            "leave them out with --exclude, or choose another time with --as-of",
        )),
        None => Ok(()),
    }
}

async fn ordinary_topic(catalog: &Catalog<'_>, name: &StreamName) -> Result<Selected> {
    let Some(client) = catalog.backup.node() else {
        let what = format!("the archive has no mirrored topic {name} at that time");
        return Err(Error::rejected(
            what,
            "check --tenant and --as-of; an ordinary topic needs `duramenctl mirror restore`",
        ));
    };
    let copy = client.topic_copy(name, Some(catalog.as_of)).await?.filter(TopicCopy::is_complete);
    let copy = copy.ok_or_else(|| {
        let what = format!("Duramen has no topic {name} at that time");
        Error::rejected(what, "see `duramenctl stream history`, and use --as-of")
    })?;
    if copy.topic.config.mirror().is_some() {
        // This fails if the token is why the catalog lacks the mirror.
        catalog.backup.mirrors(None).await?;
        return Err(Error::rejected(format!("{name} holds a mirror's ACLs"), "restore them with --acls"));
    }
    Ok(Selected { mirror: None, copy })
}
