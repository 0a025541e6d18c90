//! Checks that a store supports everything that an archive depends on, before any data is written to it.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{TryFutureExt as _, TryStreamExt};
use serde::Serialize;
use uuid::Uuid;

use super::Store;
use crate::{Error, ObjectKey, Result, paths};

/// The results of a store check, with one entry per probe in execution order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CheckReport {
    pub url: String,
    pub probes: Vec<Probe>,
}

/// One step of a store check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Probe {
    /// A short description of the step.
    pub name: &'static str,
    pub outcome: ProbeOutcome,
    #[serde(rename = "duration_seconds", serialize_with = "seconds")]
    pub duration: Duration,
}

fn seconds<S: serde::Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(duration.as_secs_f64())
}

/// The result of a probe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ProbeOutcome {
    Passed,
    /// An informational result that cannot fail the check, such as whether the credentials may delete.
    Noted(String),
    Failed(String),
    /// The probe did not run, because an earlier probe failed.
    Skipped,
}

impl CheckReport {
    /// Returns whether the store is suitable for an archive.
    pub fn passed(&self) -> bool {
        self.probes.iter().all(|probe| matches!(probe.outcome, ProbeOutcome::Passed | ProbeOutcome::Noted(_)))
    }
}

const DELETE_PROBE_NAME: &str = "remove it";
const PROBE_CONTENT: &[u8] =
    b"duramen writes, reads and removes this object to check the store; it may be deleted";

pub(super) fn check(store: &Store) -> BoxFuture<'_, CheckReport> {
    Box::pin(async move {
        let id = || Uuid::from_bytes(store.inner.random.bytes16());
        let key = ObjectKey::Check { id: id() };
        let content = Bytes::from([PROBE_CONTENT, format!(" ({})\n", id()).as_bytes()].concat());
        let mut run = Prober { store, probes: Vec::new(), failed: false };
        run.probe("create an object", store.create(&key, content.clone())).await;
        let was_created = !run.failed;
        let other = Bytes::from_static(b"another writer's object");
        run.probe(
            "refuse to create it a second time (If-None-Match: *)",
            rejects_overwrite(store, &key, other),
        )
        .await;
        run.probe("read it", reads_back(store.get(&key, 4096), &content)).await;
        run.probe("read a range of it", reads_back(store.get_range(&key, 8..14), &content.slice(8..14)))
            .await;
        run.probe("list it", appears_in_listing(store, &key)).await;
        if was_created {
            run.probe_delete(&key).await;
        } else {
            run.skip(DELETE_PROBE_NAME);
        }
        if store.key().is_some() {
            run.probe("use the encryption key", crate::encryption::check_key(store).map_ok(drop)).await;
        }
        CheckReport { url: store.url().to_string(), probes: run.probes }
    })
}

struct Prober<'a> {
    store: &'a Store,
    probes: Vec<Probe>,
    failed: bool,
}

impl Prober<'_> {
    async fn probe<E: ToString>(&mut self, name: &'static str, probe: impl Future<Output = Result<(), E>>) {
        if self.failed {
            return self.skip(name);
        }
        let start = self.store.inner.clock.monotonic();
        let outcome = match probe.await {
            Ok(()) => ProbeOutcome::Passed,
            Err(reason) => {
                self.failed = true;
                ProbeOutcome::Failed(reason.to_string())
            }
        };
        let duration = self.store.inner.clock.monotonic().saturating_sub(start);
        self.probes.push(Probe { name, outcome, duration });
    }

    fn skip(&mut self, name: &'static str) {
        self.probes.push(Probe { name, outcome: ProbeOutcome::Skipped, duration: Duration::ZERO });
    }

    /// Tries to delete the test object. A denial is not a failure, because a node should not have delete permission.
    async fn probe_delete(&mut self, key: &ObjectKey) {
        let start = self.store.inner.clock.monotonic();
        let outcome = match self.store.delete(key).await {
            Ok(()) => "these credentials may delete objects; a node doesn't need that permission".to_owned(),
            Err(Error::Denied { .. }) => {
                format!(
                    "these credentials may not delete objects, which is correct for a node; {key} was left in place"
                )
            }
            Err(error) => format!("{key} could not be removed: {error}"),
        };
        let duration = self.store.inner.clock.monotonic().saturating_sub(start);
        self.probes.push(Probe { name: DELETE_PROBE_NAME, outcome: ProbeOutcome::Noted(outcome), duration });
    }
}

async fn rejects_overwrite(store: &Store, key: &ObjectKey, other: Bytes) -> Result<(), String> {
    match store.create(key, other).await {
        Err(Error::Exists(_)) => {
            if let Some(check) = &store.inner.create_only {
                check.note_passed();
            }
            Ok(())
        }
        Err(error) => Err(error.to_string()),
        Ok(()) => Err(
            "a second create overwrote the object. The store ignores If-None-Match, so two writers could destroy each other's history; \
             use a store that supports conditional PUT"
                .to_owned(),
        ),
    }
}

async fn reads_back(read: impl Future<Output = Result<Bytes>>, expected: &Bytes) -> Result<(), String> {
    match read.await {
        Ok(found) if found == *expected => Ok(()),
        Ok(found) => {
            Err(format!("the {} bytes that were read differ from those that were written", found.len()))
        }
        Err(error) => Err(error.to_string()),
    }
}

async fn appears_in_listing(store: &Store, key: &ObjectKey) -> Result<(), String> {
    let mut found = store.list(paths::CHECKS, None);
    while let Some(object) = found.try_next().await.map_err(|error| error.to_string())? {
        if object.key.as_ref() == Some(key) {
            return Ok(());
        }
    }
    Err("the object exists, but is missing from the listing; an archive needs strongly consistent listings"
        .to_owned())
}
