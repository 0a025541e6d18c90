//! Measures one compaction pass, and what it does to the appends of another producer.

use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use duramen_client::{AppendOptions, Client, TopicChange};
use duramen_types::StreamName;
use duramen_types::batch::{Codec, Record};
use tokio::time::Instant;

use super::{Bench, Workload};
use crate::latency::{From, Latencies};
use crate::report::{Measurement, Meter, Totals};

const LOAD_BATCH_RECORDS: usize = 8_000;
/// Each key gets both values. The first one is larger, so that the pass pays even without a retention window.
const VALUES: [&[u8]; 2] = [&[0; 80], b"1"];
const DISK_BYTES_PER_KEY: u64 = 100;
const APPEND_PAUSE: Duration = Duration::from_millis(2);
const APPENDS_PER_CHECK: usize = 100;

pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let keys = bench.table_keys;
    bench.factory.ensure_free_space(keys * DISK_BYTES_PER_KEY)?;
    let (node, _archive) = bench.fresh(&[])?;
    let target = node.target()?;
    let client = target.connect().await?;
    let stream = StreamName::parse("bench-compaction")?;
    load(&client, &stream, keys).await?;

    let meter = Meter::begin(Some(&target));
    let started = Instant::now();
    let totals = append_until(&client, &stream, async || Ok(started.elapsed() >= bench.seconds)).await?;
    let idle_p99 = totals.latency.map(|latency| latency.p99);
    let before = meter.end(&workload.name(), "appends before the pass".to_owned(), totals);

    let mut change = TopicChange::default();
    change.settings = [("cleanup.policy", "compact"), ("segment.ms", "1")]
        .map(|(name, value)| (name.to_owned(), Some(value.to_owned())))
        .into();
    client.configure_topic(&stream, &change).await?;
    let meter = Meter::begin(Some(&target));
    let is_compacted = async || {
        let status = client.describe_compaction(&stream, None).await?.remove(0);
        ensure!(
            status.error.is_none() && status.postponed_until.is_none(),
            "the pass has ended without an image: {status:?}"
        );
        ensure!(
            status.last_pass.is_none() || status.removed_records == keys,
            "the image is wrong: {status:?}"
        );
        Ok(status.last_pass.is_some())
    };
    let totals = append_until(&client, &stream, is_compacted).await?;
    let p99 = totals.latency.map_or(0.0, |latency| latency.p99);
    let during = meter.end(&workload.name(), format!("appends during a pass over {keys} keys"), totals);
    let seconds = during.seconds;
    Ok(vec![before, during.with("pass seconds", seconds).share("p99 of that before", p99, idle_p99)])
}

async fn load(client: &Client, stream: &StreamName, keys: u64) -> Result<()> {
    let options = AppendOptions { compression: Codec::Lz4, ..AppendOptions::default() };
    for value in VALUES {
        let record = |key: u64| Record {
            key: Some(Bytes::copy_from_slice(&key.to_le_bytes())),
            value: Some(value.into()),
            ..Record::default()
        };
        for start in (0..keys).step_by(LOAD_BATCH_RECORDS) {
            client
                .append(stream, &Vec::from_iter((start..keys).take(LOAD_BATCH_RECORDS).map(record)), &options)
                .await?;
        }
    }
    Ok(())
}

/// Appends single records without a key, which a pass keeps.
async fn append_until(
    client: &Client,
    stream: &StreamName,
    is_done: impl AsyncFn() -> Result<bool>,
) -> Result<Totals> {
    let records = [Record { value: Some(VALUES[1].into()), ..Record::default() }];
    let mut latencies = Latencies::new()?;
    while !is_done().await? {
        for _ in 0..APPENDS_PER_CHECK {
            let sent = Instant::now();
            client.append(stream, &records, &AppendOptions::default()).await?;
            latencies.record(sent.elapsed());
            tokio::time::sleep(APPEND_PAUSE).await;
        }
    }
    Ok(Totals {
        records: latencies.count(),
        bytes: latencies.count(),
        latency: Some(latencies.summary(From::Call)),
    })
}
