//! The stream or topic that a table is built from.

use std::fmt;

use duramen_client::{Client, ErrorCode, ReadFrom, ReadOptions, StreamInfo, when};
use duramen_types::{HybridTime, Offset, StreamName, TenantName};

use crate::{Error, Position, StaleReason};

/// The source of a table. It never changes after the file is created.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Source {
    pub tenant: TenantName,
    pub stream: StreamName,
    /// The point in time that the table shows. Such a table is built once, and its keys expire relative to this time.
    pub as_of: Option<HybridTime>,
}

/// A partition of the source, and the position from which a table continues.
#[derive(Debug, Clone)]
pub struct Partition {
    pub name: StreamName,
    pub as_of: Option<HybridTime>,
    pub info: StreamInfo,
    pub position: Position,
}

impl Source {
    pub const fn new(tenant: TenantName, stream: StreamName) -> Self {
        Self { tenant, stream, as_of: None }
    }

    /// Describes the partitions, and checks them against a table's stored positions.
    pub(crate) async fn partitions(
        &self,
        client: &Client,
        stored: &[Position],
    ) -> Result<Vec<Partition>, Error> {
        let streams = match self.describe(client).await.map_err(Error::from) {
            Err(error) if error.is_missing_stream() && !stored.is_empty() => Vec::new(),
            streams => streams?,
        };
        let mut partitions: Vec<_> = streams.into_iter().map(|info| self.partition(info)).collect();
        for stored in stored {
            let found = partitions.iter_mut().find(|found| found.position.partition == stored.partition);
            let Partition { info, position, .. } = found.ok_or(StaleReason::Deleted)?;
            stored.check_same_stream(position)?;
            *position = *stored;
            position.observe_bounds(info.first_readable, info.tail)?;
        }
        Ok(partitions)
    }

    fn partition(&self, info: StreamInfo) -> Partition {
        let name = StreamName::parse(&info.name).unwrap_or_else(|_| self.stream.clone());
        let number = name.partition_index();
        Partition { name, as_of: self.as_of, position: Position::at_start(number, &info), info }
    }

    async fn describe(&self, client: &Client) -> Result<Vec<StreamInfo>, duramen_client::Error> {
        if !self.stream.is_system() {
            let topic = match self.as_of {
                Some(time) => client.as_of(time).describe_topic(&self.stream).await,
                None => client.describe_topic(&self.stream).await,
            };
            match topic {
                // A node of release 0.2.0 has no topics.
                Err(duramen_client::Error::Protocol { .. }) => {}
                Err(error) if error.code() == ErrorCode::Unimplemented => {}
                topic => return Ok(topic?.streams),
            }
        }
        Ok(vec![match self.as_of {
            Some(time) => client.as_of(time).describe_stream(&self.stream).await?,
            None => client.describe_stream(&self.stream).await?,
        }])
    }
}

impl Partition {
    /// The number of records that the table has not applied.
    pub fn backlog(&self) -> u64 {
        self.info.tail.since(self.position.next)
    }

    /// Estimates the size of the backlog from the stream's average record size.
    pub fn backlog_bytes(&self) -> u64 {
        let bytes = u128::from(self.info.appended_bytes) * u128::from(self.backlog());
        u64::try_from(bytes / u128::from(self.info.tail.since(Offset::ZERO).max(1))).unwrap_or(u64::MAX)
    }

    /// Whether the table is known to have all records of this history, without a read of any record.
    pub async fn is_current(&self, client: &Client) -> Result<bool, Error> {
        if self.backlog() > 0 || self.position.last_offset().is_none() {
            return Ok(self.backlog() == 0);
        }
        if self.info.last_append != self.position.last_time {
            return Ok(false);
        }
        // The description doesn't show that a restore has discarded a commit.
        let options = ReadOptions { from: ReadFrom::Tail, as_of: self.as_of, ..ReadOptions::default() };
        let mut reader = client.reader(&self.name, options);
        if reader.start().await? < self.position.next {
            return Ok(false);
        }
        self.position.check_commits_survive(reader.restored_at())?;
        Ok(true)
    }

    pub const fn has_retention(&self) -> bool {
        let config = &self.info.effective_config;
        config.retention.age_seconds.is_some() || config.retention.bytes.is_some()
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.tenant, self.stream)?;
        self.as_of.map_or(Ok(()), |time| write!(f, " as of {}", when::format(time)))
    }
}
