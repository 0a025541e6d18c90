//! The destination streams of `append` and their appenders. The number of open appenders is bounded, however many streams there are.

use std::collections::{BTreeMap, HashMap, HashSet};

use duramen_client::{Appended, Appender};
use duramen_types::{HybridTime, Offset, StreamName, TenantName};
use serde_json::{Value, json};

/// The maximum number of open appenders. Each has its own session with the node.
const MAX_OPEN_APPENDERS: usize = 1024;

/// A stream name with its tenant. The streams of one run may belong to different tenants.
pub type QualifiedStream = (TenantName, StreamName);

/// A destination stream, with statistics about the records that were appended to it.
#[derive(Debug)]
pub struct Target {
    pub destination: QualifiedStream,
    appender: Option<Appender>,
    /// The number of unacknowledged records.
    in_flight: u64,
    /// The number of the last line that was sent to this stream. The least recently used appenders are closed first.
    last_used_line: u64,
    pub records: u64,
    /// How many of `records` were acknowledged before they were committed.
    pub provisional: u64,
    offsets: Option<(Offset, Offset)>,
    time: HybridTime,
}

#[derive(Debug, Default)]
pub struct Targets {
    all: Vec<Target>,
    numbers: HashMap<QualifiedStream, usize>,
    tenants: HashSet<TenantName>,
    /// The indexes of the targets that have an open appender.
    open: Vec<usize>,
}

impl Targets {
    /// Registers a destination stream.
    pub fn add(&mut self, destination: QualifiedStream) {
        if !self.tenants.contains(&destination.0) {
            self.tenants.insert(destination.0.clone());
        }
        self.numbers.entry(destination.clone()).or_insert_with(|| {
            self.all.push(Target {
                destination,
                appender: None,
                in_flight: 0,
                last_used_line: 0,
                records: 0,
                provisional: 0,
                offsets: None,
                time: HybridTime::ZERO,
            });
            self.all.len() - 1
        });
    }

    pub fn has_tenant(&self, tenant: &TenantName) -> bool {
        self.tenants.contains(tenant)
    }

    pub fn number(&self, destination: &QualifiedStream) -> Option<usize> {
        self.numbers.get(destination).copied()
    }

    /// Returns the streams that are not registered yet, each with the first line that names it.
    pub fn unknown<'a>(
        &self,
        named: impl Iterator<Item = (u64, &'a QualifiedStream)>,
    ) -> Vec<(u64, QualifiedStream)> {
        let mut seen = HashSet::new();
        let new = named
            .filter(|(_, destination)| !self.numbers.contains_key(*destination) && seen.insert(*destination));
        new.map(|(line, destination)| (line, destination.clone())).collect()
    }

    /// Ensures that the target can have an appender, closing idle appenders if the limit is reached. Returns `false` if the limit is
    /// reached and every appender has records in flight.
    pub fn reserve_appender(&mut self, number: usize) -> bool {
        if self.open.len() < MAX_OPEN_APPENDERS
            || self.all.get(number).is_some_and(|target| target.appender.is_some())
        {
            return true;
        }
        let all = &mut self.all;
        self.open.sort_unstable_by_key(|number| (all[*number].in_flight > 0, all[*number].last_used_line));
        let idle = self.open.partition_point(|number| all[*number].in_flight == 0);
        for number in self.open.drain(..idle.min(MAX_OPEN_APPENDERS / 2)) {
            all[number].appender = None;
        }
        idle > 0
    }

    /// Returns the target's appender, creating it with `open` if necessary, and marks it as used by `line`.
    pub fn appender(
        &mut self,
        number: usize,
        line: u64,
        open: impl FnOnce(&QualifiedStream) -> Appender,
    ) -> &Appender {
        let target = &mut self.all[number];
        target.last_used_line = line;
        target.appender.get_or_insert_with(|| {
            self.open.push(number);
            open(&target.destination)
        })
    }

    /// Returns the error that is delaying the target's records, if its appender has one.
    pub fn last_error(&self, number: usize) -> Option<duramen_client::Error> {
        self.all.get(number)?.appender.as_ref()?.trouble()
    }

    /// Counts a record as in flight to the target.
    pub fn sent(&mut self, number: usize) {
        self.all[number].in_flight += 1;
    }

    /// Counts an in-flight record as finished. `appended` is `None` if it failed.
    pub fn completed(&mut self, number: usize, appended: Option<&Appended>) {
        let target = &mut self.all[number];
        target.in_flight -= 1;
        let Some(appended) = appended else { return };
        let (first, next) = target.offsets.unwrap_or((appended.offsets.start, appended.offsets.end));
        target.offsets = Some((first.min(appended.offsets.start), next.max(appended.offsets.end)));
        target.records += 1;
        target.provisional += u64::from(appended.provisional);
        target.time = target.time.max(appended.time);
    }

    /// Returns all targets, keyed by their display name.
    pub fn by_name(&self, name: impl Fn(&QualifiedStream) -> String) -> BTreeMap<String, &Target> {
        self.all.iter().map(|target| (name(&target.destination), target)).collect()
    }
}

impl Target {
    /// Formats the offset of the first appended record and the offset after the last one.
    pub fn offsets(&self) -> (String, String) {
        let text = |offset: Option<Offset>| offset.map_or("-".to_owned(), |offset| offset.to_string());
        (text(self.offsets.map(|(first, _)| first)), text(self.offsets.map(|(_, next)| next)))
    }

    pub fn document(&self) -> Value {
        json!({
            "records": self.records,
            "provisional": self.provisional,
            "first_offset": self.offsets.map(|(first, _)| first.get()),
            "next_offset": self.offsets.map(|(_, next)| next.get()),
            "time": (self.records > 0).then(|| duramen_client::when::format(self.time)),
        })
    }
}
