//! Copies a part of a shard's state, for a node that has no replica of the shard (ADR 47).
//!
//! An excerpt is itself a [`ShardState`], so the same code reads both. Whatever its selection omits looks absent. No entry may be applied
//! to it.

use std::collections::{BTreeMap, BTreeSet};

use duramen_types::{DecodeError, Index, Reader, StreamId, StreamName, TenantName, Writer};

use crate::{Journal, OpenTransaction, ShardState, Stream};

/// The contents of an excerpt. Each one has the shard's position, feature level and epochs, and none has producers.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Selection {
    /// No stream or event.
    Header,
    /// One name's stream, images, lineage, restore, events and tombstone. It lacks the earlier terms and the provisional windows.
    Stream(TenantName, StreamName),
    /// Everything about the names that equal this one before their first `~`: a topic's partitions and their rescued streams.
    Topic(TenantName, StreamName),
    /// Like [`Self::Topic`], for several names that have no `~`.
    Topics(TenantName, BTreeSet<StreamName>),
    /// Everything about a tenant's names.
    Tenant(TenantName),
    /// Everything about all names.
    AllStreams,
    /// Everything about all names, and all consumer groups.
    AllStreamsAndGroups,
    /// The first `limit` streams of [`ShardState::list`].
    Page { tenant: TenantName, prefix: String, after: Option<StreamName>, limit: usize },
    /// A tenant's events and running restores.
    Events(TenantName),
    /// A tenant's consumer groups.
    Groups(TenantName),
    /// The decisions of one tenant or of all, the open transactions with their streams, and the running restores.
    Transactions(Option<TenantName>),
    /// A tenant's consumer groups, and the links that its transactions have made.
    Links(TenantName),
}

fn stem(name: &StreamName) -> &str {
    name.as_str().split('~').next().unwrap_or_default()
}

fn streams_of_topic(state: &ShardState, tenant: &TenantName, name: &StreamName) -> Vec<StreamId> {
    let first = state.names.get(tenant).and_then(|names| names.get(stem(name))).copied();
    state.list(tenant, &format!("{}~", stem(name)), None).map(|(id, _)| id).chain(first).collect()
}

impl Selection {
    /// Whether an excerpt has the events, the restore and the tombstone of this name.
    pub fn covers(&self, tenant: &TenantName, name: &StreamName) -> bool {
        match self {
            Self::Stream(own, selected) => own == tenant && selected == name,
            Self::Topic(own, selected) => own == tenant && stem(selected) == stem(name),
            Self::Tenant(own) | Self::Events(own) => own == tenant,
            Self::Topics(own, selected) => own == tenant && selected.contains(stem(name)),
            Self::AllStreams | Self::AllStreamsAndGroups => true,
            Self::Header | Self::Page { .. } | Self::Groups(_) | Self::Transactions(_) | Self::Links(_) => {
                false
            }
        }
    }

    /// The selected streams that have a name.
    fn streams(&self, state: &ShardState) -> Vec<StreamId> {
        let id = |(id, _)| id;
        match self {
            Self::Stream(tenant, name) => Vec::from_iter(state.stream_id(tenant, name)),
            Self::Topic(tenant, name) => streams_of_topic(state, tenant, name),
            Self::Topics(tenant, names) => {
                names.iter().flat_map(|name| streams_of_topic(state, tenant, name)).collect()
            }
            Self::Tenant(tenant) => state.list(tenant, "", None).map(id).collect(),
            Self::AllStreams | Self::AllStreamsAndGroups => {
                state.names.values().flat_map(|names| names.values().copied()).collect()
            }
            Self::Page { tenant, prefix, after, limit } => {
                state.list(tenant, prefix, after.as_ref()).take(*limit).map(id).collect()
            }
            Self::Transactions(_) => {
                state.transactions.open.all().values().flat_map(OpenTransaction::streams).collect()
            }
            Self::Header | Self::Events(_) | Self::Groups(_) | Self::Links(_) => Vec::new(),
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new();
        match self {
            Self::Header => out.u8(1),
            Self::Stream(tenant, name) => out.u8(2).text(tenant.as_str()).text(name.as_str()),
            Self::Topic(tenant, name) => out.u8(3).text(tenant.as_str()).text(name.as_str()),
            Self::Tenant(tenant) => out.u8(4).text(tenant.as_str()),
            Self::AllStreams => out.u8(5),
            Self::Page { tenant, prefix, after, limit } => {
                // A client's prefix can have any length.
                out.u8(6).text(tenant.as_str()).long_bytes(prefix.as_bytes());
                out.option(after.as_ref(), |out, name| _ = out.text(name.as_str())).u64(*limit as u64)
            }
            Self::Events(tenant) => out.u8(7).text(tenant.as_str()),
            Self::Groups(tenant) => out.u8(8).text(tenant.as_str()),
            Self::Topics(tenant, names) => {
                out.u8(9).text(tenant.as_str()).list(names, |out, name| out.text(name.as_str()))
            }
            Self::AllStreamsAndGroups => out.u8(10),
            Self::Transactions(tenant) => {
                out.u8(11).option(tenant.as_ref(), |out, tenant| _ = out.text(tenant.as_str()))
            }
            Self::Links(tenant) => out.u8(12).text(tenant.as_str()),
        };
        out.into_bytes()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("selection", bytes);
        let selection = match reader.u8()? {
            1 => Self::Header,
            2 => Self::Stream(reader.parsed()?, reader.parsed()?),
            3 => Self::Topic(reader.parsed()?, reader.parsed()?),
            4 => Self::Tenant(reader.parsed()?),
            5 => Self::AllStreams,
            6 => Self::Page {
                tenant: reader.parsed()?,
                prefix: String::from_utf8_lossy(reader.long_bytes()?).into_owned(),
                after: reader.option(Reader::parsed)?,
                limit: reader.u64()?.try_into().unwrap_or(usize::MAX),
            },
            7 => Self::Events(reader.parsed()?),
            8 => Self::Groups(reader.parsed()?),
            9 => Self::Topics(reader.parsed()?, reader.set(Reader::parsed)?),
            10 => Self::AllStreamsAndGroups,
            11 => Self::Transactions(reader.option(Reader::parsed)?),
            12 => Self::Links(reader.parsed()?),
            other => return reader.invalid(format!("unknown kind {other}")),
        };
        reader.finish().map(|()| selection)
    }
}

impl ShardState {
    /// A copy of the selected part. Its cost doesn't depend on the number of other streams.
    #[must_use]
    pub fn excerpt(&self, selection: &Selection) -> Self {
        let events = self.journal.events.iter().filter(|event| selection.covers(&event.tenant, &event.name));
        let mut excerpt = Self {
            level: self.level,
            applied: self.applied,
            time: self.time,
            chain: self.chain,
            user_end: self.user_end,
            terms: Vec::from_iter(self.applied.map(|id| (id.term, Index::ZERO))),
            journal: Journal { events: events.cloned().collect(), ..self.journal },
            downtime: self.downtime.clone(),
            ..Self::new(self.shard)
        };
        if !matches!(selection, Selection::Stream(..)) {
            excerpt.terms.clone_from(&self.terms);
            excerpt.windows.clone_from(&self.windows);
        }

        let mut ids = BTreeSet::from_iter(selection.streams(self));
        for (copy, job) in &self.restores.jobs {
            if selection.covers(&job.spec.tenant, &job.spec.name)
                || matches!(selection, Selection::Transactions(_))
            {
                excerpt.restores.insert(*copy, job.clone());
                ids.insert(*copy);
            }
        }
        excerpt.mirrors = self.mirrors.excerpt(&ids);
        excerpt.references = self.references.excerpt(&ids);
        excerpt.record_ages = self.record_ages.excerpt(&ids);
        excerpt.compaction = self.compaction.excerpt(&ids);
        ids.extend(excerpt.compaction.hidden_streams());
        for (id, stream) in ids.iter().filter_map(|id| self.streams.get_key_value(id)) {
            if !stream.name.is_hidden() {
                excerpt.names.entry(stream.tenant.clone()).or_default().insert(stream.name.clone(), *id);
            }
            excerpt.streams.insert(*id, without_producers(stream));
        }

        // A deleted stream keeps its epochs while the journal has its event.
        ids.extend(excerpt.journal.events().map(|event| event.stream));
        let successors = self.restores.successors.iter().filter(|(_, successor)| ids.contains(successor));
        excerpt.restores.successors.extend(successors);
        let predecessors = excerpt.restores.successors.keys();
        excerpt.origins = self.origins.excerpt(&ids.iter().chain(predecessors).copied().collect());
        excerpt.evicted_facts = self.evicted_facts.excerpt(&ids);
        excerpt.kafka = self.kafka.excerpt(selection, &ids);
        // A job waits for the open transactions of its source.
        ids.extend(excerpt.restores.jobs.values().map(|job| job.spec.source));
        excerpt.transactions = self.transactions.excerpt(selection, &ids);
        if let Selection::Transactions(tenant) = selection {
            excerpt.commit_history = self.commit_history.excerpt(tenant.as_ref());
        }
        excerpt
    }
}

fn without_producers(stream: &Stream) -> Stream {
    Stream {
        tenant: stream.tenant.clone(),
        name: stream.name.clone(),
        config: stream.config.clone(),
        fencing_token: stream.fencing_token.clone(),
        cursors: stream.cursors.clone(),
        producers: Default::default(),
        ..*stream
    }
}

/// The items of these streams.
pub(crate) fn items_of<T: Clone>(
    all: &BTreeMap<StreamId, T>,
    ids: &BTreeSet<StreamId>,
) -> BTreeMap<StreamId, T> {
    ids.iter().filter_map(|id| Some((*id, all.get(id)?.clone()))).collect()
}
