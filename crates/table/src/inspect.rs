//! Questions to the cluster that change no rows: a table's lag, and how well a schema fits real records.

use std::time::Duration;

use duramen_client::{Client, ErrorCode, ReadFrom, ReadOptions, TransactionPartition};
use duramen_types::{Clock as _, HybridTime, Offset, StreamName, SystemClock};
use rusqlite::types::Value;
use tokio::time::timeout;

use crate::extract::{self, Change};
use crate::partition_reader::{PartitionReader, ReadEnd};
use crate::source::Partition;
use crate::{Counters, Error, Schema, Source};

const LIST_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_LISTED: u32 = 1000;

/// How far a table is behind its stream.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lag {
    pub records: u64,
    /// The age of the oldest record that is not applied.
    pub time: Duration,
    /// The streams of rescued records, which a table never applies.
    pub rescued: Vec<StreamName>,
}

/// Measures the lag. Fails with [`Error::Stale`] if a partition has another history than the table.
pub async fn compare(client: &Client, partitions: &[Partition]) -> Result<Lag, Error> {
    let mut lag = Lag::default();
    for partition in partitions {
        if partition.is_current(client).await? {
            continue;
        }
        lag.records += partition.backlog();
        let mut reader = PartitionReader::new(client, partition, ReadEnd::FirstRecords);
        while let Some(update) = reader.next().await? {
            if let Some(time) = update.time_at(partition.position.next) {
                lag.time = lag.time.max(SystemClock::new().now().since(time));
            }
        }
    }
    Ok(lag)
}

/// Like [`compare`], but also looks for open transactions and rescued records.
pub async fn lag(client: &Client, partitions: &[Partition]) -> Result<Lag, Error> {
    let mut lag = compare(client, partitions).await?;
    if lag.records > 0
        && let Some(since) = held_since(client, partitions).await
    {
        lag.time = lag.time.max(SystemClock::new().now().since(since));
    }
    for name in partitions.iter().filter_map(|partition| partition.name.rescued()) {
        match client.describe_stream(&name).await {
            Ok(info) if info.tail > info.first_readable => lag.rescued.push(name),
            Err(error) if error.code() != ErrorCode::UnknownStream => return Err(error.into()),
            _ => {}
        }
    }
    Ok(lag)
}

/// The time since which an open transaction has held records back.
async fn held_since(client: &Client, partitions: &[Partition]) -> Option<HybridTime> {
    let behind = || partitions.iter().filter(|partition| partition.backlog() > 0);
    let is_followed = |held: &TransactionPartition| {
        behind()
            .any(|own| own.position.partition == held.partition && own.name.topic().as_str() == held.topic)
    };
    // The list needs all shards, a recent node and a token for all of the transaction's topics. The last append is a bound without them.
    let listed =
        timeout(LIST_TIMEOUT, client.list_transactions(MAX_LISTED, None)).await.ok().and_then(Result::ok);
    let holding =
        listed.into_iter().flat_map(|page| page.items).filter(|open| open.partitions.iter().any(is_followed));
    holding.map(|open| open.started).chain(behind().map(|partition| partition.info.last_append)).min()
}

/// How well a schema fits some records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sample {
    pub counters: Counters,
    /// The columns that are NULL for all of those records, which suggests a wrong path.
    pub empty_columns: Vec<String>,
}

/// Tries a schema on up to `count` of the newest records, which are spread evenly over the partitions.
pub async fn sample(client: &Client, source: &Source, schema: &Schema, count: u64) -> Result<Sample, Error> {
    let client = client.with_tenant(source.tenant.clone());
    let mut partitions = source.partitions(&client, &[]).await?;
    // Longer partitions make up for the records that shorter ones lack.
    partitions.sort_by_key(Partition::backlog);
    let mut counters = Counters::default();
    let mut is_empty = vec![true; schema.columns().len()];
    for (partition, remaining) in partitions.iter().zip((1..=partitions.len() as u64).rev()) {
        let share = (count - counters.records).div_ceil(remaining).min(partition.backlog());
        let from = ReadFrom::Offset(Offset::new(partition.info.tail.get() - share));
        let options =
            ReadOptions { from, limit_records: Some(share), as_of: source.as_of, ..ReadOptions::default() };
        let mut reader = client.reader(&partition.name, options);
        while let Some(batch) = reader.next_batch().await? {
            for record in &batch.decode()? {
                let record = record.map_err(duramen_client::Error::from)?;
                if batch.wanted().contains(&record.offset)
                    && let Change::Put { columns, .. } = extract::change(schema, &record, &mut counters)
                {
                    is_empty
                        .iter_mut()
                        .zip(columns)
                        .for_each(|(is_empty, cell)| *is_empty &= cell == Value::Null);
                }
            }
        }
    }
    let empty = schema.columns().iter().zip(is_empty).filter(|(_, is_empty)| *is_empty);
    Ok(Sample { counters, empty_columns: empty.map(|(column, _)| column.name.clone()).collect() })
}
