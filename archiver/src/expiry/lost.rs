//! Losses that an operator has accepted, so that they stop expiry no longer.

use std::collections::BTreeSet;

use duramen_archive::{Floor, ObjectKey};

use super::{Error, Result};

/// Keys, which floors remember; and folders of segments, for one run.
#[derive(Clone)]
pub(super) struct Lost(BTreeSet<String>);

impl Lost {
    pub(super) fn new(last: Option<&Floor>, typed: &[String]) -> Result<Self> {
        let is_known = |text: &String| {
            let key = ObjectKey::parse(text);
            text.ends_with("/segments/")
                || matches!(
                    key,
                    Some(ObjectKey::Segment { .. } | ObjectKey::Snapshot { .. } | ObjectKey::Branch(_))
                )
        };
        match typed.iter().find(|text| !is_known(text)) {
            Some(text) => Err(Error::Usage(format!(
                "--lost {text:?}: give the key of a segment, a snapshot or a branch file, or a folder like main/shard-0001/segments/"
            ))),
            None => Ok(Self(last.into_iter().flat_map(|last| &last.lost).chain(typed).cloned().collect())),
        }
    }

    pub(super) fn has(&self, key: &impl ToString) -> bool {
        self.0.iter().any(|lost| key.to_string().starts_with(lost))
    }

    pub(super) fn keys(&self) -> BTreeSet<String> {
        self.0.iter().filter(|lost| !lost.ends_with('/')).cloned().collect()
    }

    /// Whether a message names one of them.
    pub(super) fn is_in(&self, message: &str) -> bool {
        message.split([' ', '"']).any(|word| self.has(&word))
    }
}
