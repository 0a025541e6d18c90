//! Restores the ACLs that concern the restored topics and groups. It deletes none.

use duramen_types::HybridTime;
use duramen_types::mirror::{MirrorName, acl_topic};

use super::catalog::Catalog;
use super::job::TopicRestore;
use super::preflight::only_denial;
use super::request::Request;
use crate::acls::{self, ALLOW, Binding, Bindings, CLUSTER, GROUP, LITERAL, TOPIC};
use crate::error::retry;
use crate::kafka::{self, Kafka};
use crate::{Error, Result};

const DESCRIBE: i8 = 8;
const BINDINGS_PER_REQUEST: usize = 1000;

#[derive(Debug)]
pub(super) struct AclRestore {
    /// The number of selected bindings, including those that Kafka has already.
    pub(super) selected: usize,
    pub(super) missing: Bindings,
    /// The missing bindings that the source has lost since the restored time.
    pub(super) revoked: Bindings,
    pub(super) warnings: Vec<String>,
}

impl AclRestore {
    /// `mirrors` has the mirror of each topic.
    pub(super) async fn plan(
        catalog: &Catalog<'_>,
        kafka: &Kafka,
        request: &Request,
        mirrors: &[Option<MirrorName>],
        topics: &[TopicRestore],
    ) -> Result<Self> {
        let mirror = match &mirrors[0] {
            Some(mirror) if mirrors.iter().all(|other| *other == mirrors[0]) => mirror,
            _ => {
                return Err(Error::rejected(
                    "--acls needs the topics of one mirror",
                    "restore the others separately",
                ));
            }
        };
        let status = catalog.then[mirror].stored.cycles.acls.clone().unwrap_or_default();
        let mut selected = read(catalog, mirror, catalog.as_of).await?;
        if selected.is_empty() {
            let cause =
                if status.problem.is_empty() { String::new() } else { format!(" ({})", status.problem) };
            let what = format!("mirror {mirror} has no ACLs at that time{cause}");
            return Err(Error::rejected(what, "choose another time with --as-of, or omit --acls"));
        }
        let mut warnings = Vec::new();
        if !status.problem.is_empty() {
            warnings.push(format!("the copy of the ACLs may be outdated: {}", status.problem));
        }
        if !request.selects_everything() {
            selected.retain(|binding| {
                topics.iter().any(|topic| {
                    binding.applies_to(TOPIC, topic.plan.topic.as_str())
                        || topic.plan.groups.iter().any(|group| binding.applies_to(GROUP, group))
                })
            });
        }

        let missing = &selected - &describe(kafka).await?;
        if !missing.is_empty() {
            check_may_create(kafka).await?;
        }
        let revoked = &missing - &read(catalog, mirror, catalog.latest_time).await?;
        Ok(Self { selected: selected.len(), missing, revoked, warnings })
    }

    /// Denials come first, so that nobody gets more than the result allows. The cluster's own bindings may lock this user out.
    pub(super) async fn create(&self, kafka: &Kafka) -> Result {
        let mut bindings = Vec::from_iter(self.missing.iter().cloned());
        bindings.sort_by_key(|binding| (!binding.is_denial(), binding.resource_type == CLUSTER));
        for some in bindings.chunks(BINDINGS_PER_REQUEST) {
            retry(async || kafka::acls::create(kafka, &any_broker(kafka).await?, some).await).await?;
        }
        retry(async || match describe(kafka).await {
            Ok(found) if !self.missing.is_subset(&found) => {
                Err(Error::NotReady("Kafka doesn't report the new ACLs".to_owned()))
            }
            // Kafka has acknowledged them, and they evidently apply.
            Err(error) if error.is_denied() => Ok(()),
            result => result.map(drop),
        })
        .await
    }
}

async fn read(catalog: &Catalog<'_>, mirror: &MirrorName, time: HybridTime) -> Result<Bindings> {
    let topic = acl_topic(mirror);
    match catalog.topics(mirror, time).await?.get(&topic) {
        Some(copy) => acls::read(catalog.backup, &topic, copy, time).await,
        None => Ok(Bindings::new()),
    }
}

async fn any_broker(kafka: &Kafka) -> Result<String> {
    Ok(kafka.metadata(Some(&[])).await?.origin)
}

async fn describe(kafka: &Kafka) -> Result<Bindings> {
    retry(async || kafka::acls::describe(kafka, &any_broker(kafka).await?).await).await
}

/// Kafka checks the permission before it rejects a binding without a name.
async fn check_may_create(kafka: &Kafka) -> Result {
    let invalid = Binding {
        principal: "User:".to_owned(),
        resource_type: TOPIC,
        resource_name: String::new(),
        pattern_type: LITERAL,
        host: "*".to_owned(),
        operation: DESCRIBE,
        permission_type: ALLOW,
    };
    let broker = retry(async || any_broker(kafka).await).await?;
    only_denial(kafka::acls::create(kafka, &broker, &[invalid]).await).map_err(|error| match error {
        Error::Kafka { code, reason, .. } => {
            Error::Kafka { what: "the creation of ACLs".to_owned(), code, reason }
        }
        error => error,
    })
}
