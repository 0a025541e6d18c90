//! A consumer that follows the manual: it sends the stream's id and epoch with each read and commit, and returns to its cursor after an error.

use std::collections::BTreeMap;

use anyhow::Result;
use async_trait::async_trait;
use duramen_api::{Code, ReadFrom, StreamRef};
use duramen_node::{Node, ReadOrigin, ReadSession};
use duramen_types::Offset;
use parking_lot::Mutex;
use rand::Rng as _;
use rand::rngs::StdRng;

use super::clients::{Pace, Role};
use super::contents::{TOPIC, partition_of, read_request, read_to_end};
use super::ledger::{Inbox, Ledger};

/// Also the name of its cursor.
pub const NAME: &str = "native";

#[derive(Debug, Default)]
pub struct NativeConsumer {
    /// A partition without a position is read from the cursor.
    positions: BTreeMap<u32, (ReadOrigin, Offset)>,
    partition: u32,
    commits: bool,
    sleep: u32,
}

impl NativeConsumer {
    async fn consume(&mut self, node: &Node, inbox: Inbox<'_>) -> Result<()> {
        let stream = partition_of(TOPIC, self.partition);
        let mut session = match self.positions.get(&self.partition) {
            Some(&(origin, offset)) if self.commits => {
                node.commit_cursor_from(&stream, &NAME.parse()?, offset, Some(origin)).await?;
                return Ok(());
            }
            Some(&(origin, offset)) => {
                let session = node.read(read_request(&stream, ReadFrom::Offset(offset))).await?;
                session.check_origin(origin)?;
                session
            }
            None => self.open_at_cursor(node, &stream, inbox).await?,
        };
        let origin = ReadOrigin::new(session.extent().stream_id(), Some(session.stream_epoch()));
        inbox.deliver(&read_to_end(&mut session).await?);
        self.positions.insert(self.partition, (origin, session.position()));
        Ok(())
    }

    async fn open_at_cursor(&self, node: &Node, stream: &StreamRef, inbox: Inbox<'_>) -> Result<ReadSession> {
        match node.read(read_request(stream, ReadFrom::Cursor(NAME.parse()?))).await {
            Err(error) if error.code == Code::UnknownCursor => {
                let session = node.read(read_request(stream, ReadFrom::Earliest)).await?;
                inbox.told_of_trim(self.partition, 0..session.position().get());
                Ok(session)
            }
            session => {
                let session = session?;
                let start = session.position().get();
                inbox.told_of_trim(self.partition, start - session.skipped_records()..start);
                Ok(session)
            }
        }
    }
}

#[async_trait]
impl Role for NativeConsumer {
    fn prepare(&mut self, pace: Pace, partitions: u32, random: &mut StdRng) -> Option<StreamRef> {
        if !pace.consumer_is_due(&mut self.sleep, random) {
            return None;
        }
        let restarts = pace != Pace::CatchUp && random.random_ratio(1, 100);
        if restarts {
            self.positions.clear();
        }
        self.partition = (self.partition + 1) % partitions;
        self.commits = random.random_ratio(1, 4);
        Some(partition_of(TOPIC, self.partition))
    }

    async fn request(&mut self, node: &Node, ledger: &Mutex<Ledger>) -> Result<()> {
        let Err(error) = self.consume(node, Inbox { ledger, consumer: NAME }).await else { return Ok(()) };
        match error.downcast_ref::<duramen_api::Error>().map(|error| error.code) {
            Some(Code::UnknownStream | Code::OutOfRange) => {
                self.positions.remove(&self.partition);
                Ok(())
            }
            _ => Err(error),
        }
    }
}
