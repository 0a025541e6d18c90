//! The Kafka requests that several clients make.

use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::{Buf as _, Bytes};
use duramen_node::Node;
use duramen_node::access::{Caller, Entrance, Guard};
use duramen_node::kafka::{
    Client, ErrorCode, FetchLimits, FetchPosition, KafkaError, Listener, OffsetQuery, Session, TopicPartition,
};
use duramen_simulation::stream_ref;

use super::contents::{TOPIC, decode};
use super::ledger::Inbox;

pub const NO_EPOCH: i32 = -1;
const FETCH_BYTES: usize = 1 << 16;

/// A consumer's next offset, and the leader epoch of the record before it.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    pub offset: u64,
    pub epoch: i32,
}

impl Position {
    pub const START: Self = Self { offset: 0, epoch: NO_EPOCH };
}

pub async fn enter(node: &Node) -> Result<Guard> {
    let caller = Caller {
        from: ([127, 0, 0, 1], 1).into(),
        request_id: String::new(),
        entrance: Entrance::Clients,
        lacks_tls: false,
    };
    Ok(node.enter(caller, None).await?)
}

pub async fn connect(node: &Node) -> Result<Session> {
    let guard = enter(node).await?;
    Ok(guard.kafka_session(stream_ref(TOPIC).tenant, Listener::default()).await?)
}

pub const fn partition(index: u32) -> TopicPartition<'static> {
    TopicPartition { topic: TOPIC, index: index.cast_signed() }
}

pub fn code_of(error: &anyhow::Error) -> Option<ErrorCode> {
    error.downcast_ref::<KafkaError>().map(|error| error.code)
}

pub async fn partition_count(node: &Node, topic: &str) -> Result<u32> {
    let session = connect(node).await?;
    Ok(session.client("").describe_topics(&[topic]).await?.remove(0)?.partitions)
}

/// Fetches once, with `auto.offset.reset=earliest`, and returns the new position.
pub async fn fetch(
    client: &Client<'_>,
    index: u32,
    mut position: Position,
    leader_epoch: i32,
    inbox: Inbox<'_>,
) -> Result<Position> {
    let wanted =
        FetchPosition { offset: position.offset.cast_signed(), leader_epoch, max_bytes: FETCH_BYTES };
    let limits = FetchLimits { max_wait: Duration::ZERO, min_bytes: 1, max_bytes: FETCH_BYTES };
    let fetched = client.fetch(vec![(partition(index), wanted)], limits).await?.partitions.remove(0);
    let mut batches = match fetched {
        Err(error) if error.code == ErrorCode::OffsetOutOfRange => {
            let query = (partition(index), (leader_epoch, OffsetQuery::Earliest));
            let first = client.list_offsets(vec![query]).await?.remove(0)?.context("no first offset")?;
            inbox.told_of_trim(index, 0..first.offset.get());
            return Ok(Position { offset: first.offset.get(), epoch: first.leader_epoch });
        }
        fetched => Bytes::from(fetched?.records.concat()),
    };
    // A batch starts with its offset, the length of the rest, and its leader epoch.
    while let Some(mut header) = batches.get(8..16) {
        let size = 12 + header.get_u32() as usize;
        position.epoch = header.get_i32();
        let records = decode(batches.split_to(size))?.split_off(&position.offset);
        position.offset += records.len() as u64;
        inbox.deliver(&records);
    }
    Ok(position)
}
