//! The workarounds that only some Kafka clients get. [`TABLE`] is the only place that recognises a client.
//!
//! A workaround that applies to every client, or only to the encoding of a protocol version, has no row. It stays in the code that it concerns.

use std::sync::atomic::{AtomicU16, Ordering};

use duramen_types::mirror::COPIER_CLIENT_ID;

use self::Selector::{ClientId, ClientIdPrefix, Software, SoftwarePrefix, UncommittedFetchUpTo};
use super::Isolation;

const JAVA: &[Selector] = &[Software("apache-kafka-java")];
const KAFKA_PYTHON: &[Selector] = &[Software("kafka-python")];
const LIBRDKAFKA: &[Selector] = &[Software("librdkafka"), SoftwarePrefix("confluent-kafka-")];
const SARAMA: &[Selector] = &[Software("sarama")];
const UNNAMED: &[Selector] = &[Software("")];

/// Each workaround with the clients that get it. A row's comment names the client and the reason.
const TABLE: &[(&[Selector], Quirk)] = &[
    // kafka-python 3 forgets the leader epoch of its position after a response without a batch, and then can't detect a restore (ADR 37).
    (KAFKA_PYTHON, Quirk::EpochEcho),
    // kafka-python 3 keeps its positions if it learns only during a rebalance that it has lost its membership (ADR 37).
    (KAFKA_PYTHON, Quirk::PositionReset),
    // kafka-python would wait five minutes for a read replica that has failed.
    (KAFKA_PYTHON, Quirk::IgnoreRack),
    // kafka-python 2.0.2 passes control batches to the application. Only its Fetch requests identify it.
    (&[UncommittedFetchUpTo(4)], Quirk::WaitAtGaps),
    // librdkafka never reads its remaining partitions if its assignment changes while it retries COORDINATOR_LOAD_IN_PROGRESS.
    (LIBRDKAFKA, Quirk::UnstableWhileLoading),
    // Only librdkafka can start some partitions while it asks again for the offsets of the others (ADR 60).
    (LIBRDKAFKA, Quirk::PostponeOffsets),
    // Java, kafka-python and librdkafka commit the epoch of the last record that they have read. Sarama repeats one epoch (ADR 37).
    (JAVA, Quirk::ExactCommitEpochs),
    (KAFKA_PYTHON, Quirk::ExactCommitEpochs),
    (LIBRDKAFKA, Quirk::ExactCommitEpochs),
    // Sarama asks for all topics before it uses any, so it could not start during a shard's outage (ADR 60).
    (SARAMA, Quirk::IncompleteTopicList),
    // kafka-go also asks for all topics first, and doesn't name its software (ADR 60).
    (UNNAMED, Quirk::IncompleteTopicList),
    // A mirror doesn't name its software either, but would take a topic that a list omits for deleted (ADR 60).
    (&[ClientIdPrefix("duramen-mirror")], Quirk::CompleteTopicListOnly),
    // A mirror's copier has no other way to learn that a revert has removed records that it has copied.
    (&[ClientId(COPIER_CLIENT_ID)], Quirk::RejectRevertedPositions),
];

/// A way in which the node treats some clients differently.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Quirk {
    /// A fetched partition without records gets an empty batch, so the client gets no fetch session. See `epoch_echo`.
    EpochEcho,
    /// A member that has lost its membership gets one empty assignment. See `position_reset`.
    PositionReset,
    /// Only leaders serve the client's fetches.
    IgnoreRack,
    /// The consumer stays before a gap until a record follows it, instead of getting an abort marker.
    WaitAtGaps,
    /// A request for stable offsets gets `UNSTABLE_OFFSET_COMMIT` for each partition, instead of `COORDINATOR_LOAD_IN_PROGRESS`.
    UnstableWhileLoading,
    /// From version 9 of OffsetFetch on, a partition whose shard has no majority gets `STALE_MEMBER_EPOCH`, and the others are served.
    PostponeOffsets,
    /// A commit beyond the end of its leader epoch is rejected, even if a restart has ended that epoch. See `commit_epochs`.
    ExactCommitEpochs,
    /// A request for all topics gets a list that is marked as incomplete while a shard is unavailable.
    IncompleteTopicList,
    /// The request is exempt from [`Self::IncompleteTopicList`].
    CompleteTopicListOnly,
    /// A fetch fails at a position within a revert's gap.
    RejectRevertedPositions,
}

impl Quirk {
    const fn bit(self) -> u16 {
        1 << self as u16
    }
}

/// The evidence by which a row recognises a client.
#[derive(Debug, Clone, Copy)]
enum Selector {
    /// The library's name in its ApiVersions request, which is empty if it has sent none.
    Software(&'static str),
    SoftwarePrefix(&'static str),
    /// The client id in a request's header.
    ClientId(&'static str),
    ClientIdPrefix(&'static str),
    /// A `read_uncommitted` Fetch request of at most this version.
    UncommittedFetchUpTo(i16),
}

/// A set of quirks.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Quirks(u16);

impl Quirks {
    fn of_software(name: &str) -> Self {
        Self::select(|selector| match selector {
            Software(wanted) => name == wanted,
            SoftwarePrefix(prefix) => name.starts_with(prefix),
            _ => false,
        })
    }

    /// The quirks that a request's client id selects.
    pub fn of_client_id(id: &str) -> Self {
        Self::select(|selector| match selector {
            ClientId(wanted) => id == wanted,
            ClientIdPrefix(prefix) => id.starts_with(prefix),
            _ => false,
        })
    }

    /// The quirks that the version and the isolation level of a Fetch request select.
    pub fn of_fetch(version: i16, isolation: Isolation) -> Self {
        Self::select(|selector| match selector {
            UncommittedFetchUpTo(last) => version <= last && isolation == Isolation::ReadUncommitted,
            _ => false,
        })
    }

    pub const fn has(self, quirk: Quirk) -> bool {
        self.0 & quirk.bit() != 0
    }

    fn select(matches: impl Fn(Selector) -> bool) -> Self {
        let rows = TABLE.iter().filter(|(selectors, _)| selectors.iter().copied().any(&matches));
        Self(rows.fold(0, |bits, (_, quirk)| bits | quirk.bit()))
    }
}

/// The quirks of one connection. A new connection has those of a client that doesn't name its software.
#[derive(Debug)]
pub struct ConnectionQuirks(AtomicU16);

impl Default for ConnectionQuirks {
    fn default() -> Self {
        Self(AtomicU16::new(Quirks::of_software("").0))
    }
}

impl ConnectionQuirks {
    /// The quirks that a connection keeps when it gets a software name.
    const KEPT: u16 = Quirk::EpochEcho.bit()
        | Quirk::PositionReset.bit()
        | Quirk::IgnoreRack.bit()
        | Quirk::WaitAtGaps.bit()
        | Quirk::RejectRevertedPositions.bit();

    pub(crate) fn has(&self, quirk: Quirk) -> bool {
        Quirks(self.0.load(Ordering::Relaxed)).has(quirk)
    }

    pub fn set(&self, quirk: Quirk, applies: bool) {
        if applies {
            self.0.fetch_or(quirk.bit(), Ordering::Relaxed);
        } else {
            self.0.fetch_and(!quirk.bit(), Ordering::Relaxed);
        }
    }

    /// Replaces the quirks, except for [`Self::KEPT`], with those of a library. Returns the library's quirks.
    pub(crate) fn set_software(&self, name: &str) -> Quirks {
        let named = Quirks::of_software(name);
        self.0.fetch_and(Self::KEPT | named.0, Ordering::Relaxed);
        self.0.fetch_or(named.0, Ordering::Relaxed);
        named
    }
}

#[cfg(test)]
mod tests {
    use super::Quirk::*;
    use super::*;

    fn set_of(quirks: &[Quirk]) -> Quirks {
        Quirks(quirks.iter().fold(0, |bits, quirk| bits | quirk.bit()))
    }

    #[test]
    fn software_name_selects_quirks() {
        let librdkafka = &[UnstableWhileLoading, PostponeOffsets, ExactCommitEpochs];
        let table: [(&str, &[Quirk]); 9] = [
            ("apache-kafka-java", &[ExactCommitEpochs]),
            ("kafka-python", &[EpochEcho, PositionReset, IgnoreRack, ExactCommitEpochs]),
            ("librdkafka", librdkafka),
            ("confluent-kafka-python", librdkafka),
            ("sarama", &[IncompleteTopicList]),
            ("", &[IncompleteTopicList]),
            ("kgo", &[]),
            ("kafka-python-ng", &[]),
            (COPIER_CLIENT_ID, &[]),
        ];
        for (name, expected) in table {
            assert_eq!(Quirks::of_software(name), set_of(expected), "{name:?}");
        }
    }

    #[test]
    fn client_id_selects_only_the_quirks_of_mirrors() {
        let table: [(&str, &[Quirk]); 5] = [
            ("duramen-mirror", &[CompleteTopicListOnly]),
            ("duramen-mirror-copier", &[CompleteTopicListOnly, RejectRevertedPositions]),
            ("duramen-mirror-copier-2", &[CompleteTopicListOnly]),
            ("sarama", &[]),
            ("", &[]),
        ];
        for (id, expected) in table {
            assert_eq!(Quirks::of_client_id(id), set_of(expected), "{id:?}");
        }
    }

    #[test]
    fn only_old_uncommitted_fetches_wait_at_gaps() {
        assert_eq!(Quirks::of_fetch(4, Isolation::ReadUncommitted), set_of(&[WaitAtGaps]));
        assert_eq!(Quirks::of_fetch(4, Isolation::ReadCommitted), set_of(&[]));
        assert_eq!(Quirks::of_fetch(5, Isolation::ReadUncommitted), set_of(&[]));
    }

    #[test]
    fn software_name_replaces_the_quirks_of_unnamed_clients() {
        let connection = ConnectionQuirks::default();
        assert!(connection.has(IncompleteTopicList));
        connection.set(WaitAtGaps, true);
        connection.set_software("librdkafka");
        assert!(!connection.has(IncompleteTopicList));
        assert!(connection.has(WaitAtGaps));
        connection.set(WaitAtGaps, false);
        assert!(!connection.has(WaitAtGaps));
        assert!(connection.has(PostponeOffsets));
    }
}
