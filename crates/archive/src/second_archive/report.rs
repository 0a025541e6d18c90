//! `verdicts/copies/{name}/{number}.json`: what a copy service tells its source. Reports are only displayed, and decide nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use duramen_types::{BranchName, HybridTime};
use futures::TryStreamExt as _;
use serde::{Deserialize, Serialize};

use crate::document::Document;
use crate::paths::{COPY_REPORTS, DocumentKey};
use crate::{Error, FormatError, Result, Store};

const DOCUMENT: Document = Document { format: "duramen-copy-report", oldest: 1, version: 1 };
const MAX_REPORT_BYTES: u64 = 64 << 10;
/// The second account may write reports, and must not be able to flood the nodes' status.
const MAX_NAMES: usize = 16;
const MAX_TEXT_CHARS: usize = 1000;

/// The name under which a copy reports. It has the syntax of a branch name.
pub type ReportName = BranchName;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SecondArchiveReport {
    /// The service's wall clock.
    pub written: HybridTime,
    /// The copy's URL, without its options.
    pub url: String,
    pub recovery_point: HybridTime,
    /// The time since the last complete pass began.
    pub lag_seconds: u64,
    /// The first thing that needs an operator.
    pub problem: Option<String>,
    /// Whether this is the last report, because the copy no longer follows.
    pub is_detached: bool,
}

impl SecondArchiveReport {
    /// A service reports at least this often.
    pub const INTERVAL: Duration = Duration::from_secs(3600);

    /// Returns the newest report of each copy with its number. Only the reports after those in `known` are listed, and a corrupt one is
    /// skipped.
    pub async fn newest(
        store: &Store,
        known: &BTreeMap<ReportName, (u64, Self)>,
    ) -> Result<BTreeMap<ReportName, (u64, Self)>> {
        let mut folders = store.folders(COPY_REPORTS).await?;
        folders.sort();
        let names = folders.iter().filter_map(|folder| folder.strip_prefix(COPY_REPORTS)?.parse().ok());
        let mut newest = BTreeMap::new();
        for name in Vec::<ReportName>::from_iter(names.take(MAX_NAMES)) {
            let mut report = known.get(&name).cloned();
            if let Some(number) =
                last_number(store, &name, report.as_ref().map(|(number, _)| *number)).await?
            {
                let key = DocumentKey::CopyReport { name: name.clone(), number };
                match store.read_document(&key, MAX_REPORT_BYTES, Self::decode).await {
                    Ok(Some(found)) => report = Some((number, found.printable())),
                    Err(error) if !error.is_unreadable() => return Err(error),
                    Ok(None) | Err(_) => {}
                }
            }
            newest.extend(report.map(|report| (name, report)));
        }
        Ok(newest)
    }

    /// Stores the report as the newest one, and returns its number. `previous` is the number that the last call has returned.
    pub async fn write(&self, store: &Store, name: &ReportName, previous: Option<u64>) -> Result<u64> {
        let bytes = self.clone().printable().encode();
        loop {
            let last = last_number(store, name, previous).await?.or(previous);
            let number = last.unwrap_or(0).saturating_add(1);
            match store
                .create_document(&DocumentKey::CopyReport { name: name.clone(), number }, bytes.clone())
                .await
            {
                Err(Error::Exists(_)) if number < u64::MAX => {}
                written => return written.map(|()| number),
            }
        }
    }

    fn printable(self) -> Self {
        let clean = |text: &str| text.chars().filter(|c| !c.is_control()).take(MAX_TEXT_CHARS).collect();
        Self { url: clean(&self.url), problem: self.problem.as_deref().map(clean), ..self }
    }

    pub(crate) fn encode(&self) -> Bytes {
        DOCUMENT.encode(self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(DOCUMENT.decode(bytes)?)
    }
}

/// The number of the copy's last report, unless that is `after` or less.
async fn last_number(store: &Store, name: &ReportName, after: Option<u64>) -> Result<Option<u64>> {
    let after = after.map(|number| DocumentKey::CopyReport { name: name.clone(), number }.to_string());
    let listed = store.list(&format!("{COPY_REPORTS}{name}/"), after.as_deref());
    listed
        .try_fold(None, async |last, object| match DocumentKey::parse(&object.path) {
            Some(DocumentKey::CopyReport { number, .. }) => Ok(Some(number)),
            _ => Ok(last),
        })
        .await
}
