//! A minimal reference model of the log's contents.

use std::collections::BTreeMap;

use duramen_types::HybridTime;

use crate::appends::ProducerState;

/// One stream as its users see it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Stream {
    /// The value of every record that was ever appended to this incarnation.
    pub values: Vec<String>,
    pub first: u64,
    pub retention_bytes: Option<u64>,
    pub cursors: BTreeMap<String, u64>,
    pub token: Option<String>,
    /// Deduplication state by producer id. It can only be observed through the response to a retried append.
    pub producers: BTreeMap<u64, ProducerState>,
}

/// The observable state of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    pub first: u64,
    pub next: u64,
    pub values: Vec<String>,
    pub retention_bytes: Option<u64>,
    pub cursors: BTreeMap<String, u64>,
    pub token: Option<String>,
}

/// All streams, by name.
pub type Log = BTreeMap<String, Seen>;

impl Stream {
    /// Returns the values that have not been trimmed.
    pub fn readable(&self) -> &[String] {
        let first = usize::try_from(self.first).expect("offsets of a test fit");
        self.values.get(first..).unwrap_or_default()
    }

    pub fn seen(&self) -> Seen {
        Seen {
            first: self.first,
            next: self.values.len() as u64,
            values: self.readable().to_vec(),
            retention_bytes: self.retention_bytes,
            cursors: self.cursors.clone(),
            token: self.token.clone(),
        }
    }
}

/// The state of a stream after one change.
#[derive(Debug, Clone)]
struct Version {
    /// Exclusive lower bound of the change's time.
    after: HybridTime,
    /// Inclusive upper bound of the change's time.
    by: HybridTime,
    /// The stream after the change. `None` if it doesn't exist.
    stream: Option<Stream>,
}

/// The history of a stream name, across all of its incarnations.
#[derive(Debug, Clone, Default)]
pub struct Past {
    versions: Vec<Version>,
}

impl Past {
    /// Records a change that happened in the interval (`after`, `by`].
    pub fn push(&mut self, after: HybridTime, by: HybridTime, stream: Option<&Stream>) {
        self.versions.push(Version { after, by, stream: stream.cloned() });
    }

    /// Returns the possible states of the stream at `time`. There is only one, unless `time` falls within the interval of a change.
    pub fn at(&self, time: HybridTime) -> Vec<Option<&Stream>> {
        let certain = self.versions.iter().rposition(|version| version.by <= time);
        let later = certain.map_or(0, |at| at + 1);
        let mut possible = vec![certain.and_then(|at| self.versions[at].stream.as_ref())];
        let maybe = self.versions[later..].iter().take_while(|version| version.after < time);
        possible.extend(maybe.map(|version| version.stream.as_ref()));
        possible
    }

    /// Returns the state of the stream after the latest change.
    pub(crate) fn latest_mut(&mut self) -> Option<&mut Stream> {
        self.versions.last_mut()?.stream.as_mut()
    }

    /// Returns, for each change, the time by which it had certainly happened.
    pub fn instants(&self) -> impl Iterator<Item = HybridTime> {
        self.versions.iter().map(|version| version.by)
    }
}
