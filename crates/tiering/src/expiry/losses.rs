//! Losses that an operator has accepted, so that they no longer block expiry.

use std::collections::BTreeSet;

use duramen_archive::{Branch, Floor, ObjectKey, Store};

use super::{Error, Result};

/// The accepted losses: object keys, which are stored in the horizon, and segment folders, which apply to one run only.
#[derive(Clone)]
pub(crate) struct AcceptedLosses(BTreeSet<String>);

impl AcceptedLosses {
    /// Combines the losses in the last horizon with `requested`. Drops branches that exist again, because a second loss has not been
    /// accepted.
    pub(crate) async fn new(store: &Store, last: Option<&Floor>, requested: &[String]) -> Result<Self> {
        let is_known = |text: &String| {
            let key = ObjectKey::parse(text);
            text.ends_with("/segments/")
                || text.ends_with("/merged/")
                || matches!(
                    key,
                    Some(ObjectKey::Segment { .. } | ObjectKey::Snapshot { .. } | ObjectKey::Branch(_))
                )
        };
        if let Some(text) = requested.iter().find(|text| !is_known(text)) {
            return Err(Error::Usage(format!(
                "--lost {text:?}: expected the key of a segment, a snapshot or a branch file, or a folder such as main/shard-0001/segments/"
            )));
        }
        let mut lost = BTreeSet::new();
        for text in last.into_iter().flat_map(|last| &last.lost).chain(requested) {
            let is_there = match ObjectKey::parse(text) {
                Some(ObjectKey::Branch(name)) => Branch::open_if_present(store, &name).await?.is_some(),
                _ => false,
            };
            if !is_there {
                lost.insert(text.clone());
            } else if requested.contains(text) {
                return Err(Error::Usage(format!(
                    "--lost {text}: that branch still exists; remove the option"
                )));
            }
        }
        Ok(Self(lost))
    }

    pub(crate) fn has(&self, key: &impl ToString) -> bool {
        self.0.iter().any(|lost| key.to_string().starts_with(lost))
    }

    pub(super) fn keys(&self) -> BTreeSet<String> {
        self.0.iter().filter(|lost| !lost.ends_with('/')).cloned().collect()
    }

    /// Returns whether `message` names an accepted loss.
    pub(super) fn is_named_in(&self, message: &str) -> bool {
        message.split([' ', '"']).any(|word| self.has(&word))
    }
}
