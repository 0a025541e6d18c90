//! Measures `duramenctl table follow`: the first build, lookups, and the lag under a steady rate of updates.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use duramen_client::{AppendOptions, Client};
use duramen_table::Table;
use duramen_tests::{Deadline, Process};
use duramen_types::batch::Record;
use duramen_types::{Clock as _, StreamName, SystemClock};

use super::{Bench, Workload};
use crate::latency::{From, Latencies};
use crate::report::{Measurement, Meter, Totals};
use crate::usage;

const SCHEMA: &str = "columns = [{ name = 'n', type = 'integer' }, { name = 'city', type = 'text' }]";
const VALUE_BYTES: u64 = 100;
const LOAD_BATCH_RECORDS: u64 = 5_000;
const LOOKUPS: u64 = 100_000;
/// Updates are appended in one batch per tick, and each measurement uses one of these batch sizes.
const TICK: Duration = Duration::from_millis(10);
const RECORDS_PER_TICK: [u64; 3] = [10, 50, 500];
const TIMEOUT_SECS: u64 = 1800;

/// The records of the stream: `keys` distinct keys, and then updates of those keys.
#[derive(Debug, Clone, Copy)]
struct Input {
    keys: u64,
    is_random: bool,
}

impl Input {
    fn key(self, offset: u64) -> String {
        let number =
            if self.is_random && offset >= self.keys { scramble(offset) } else { offset } % self.keys;
        format!("{:016x}", if self.is_random { scramble(number) } else { number })
    }

    fn records(self, offsets: Range<u64>) -> Vec<Record> {
        let record = |offset| Record {
            key: Some(self.key(offset).into()),
            value: Some(value(offset).into()),
            ..Record::default()
        };
        offsets.map(record).collect()
    }
}

fn value(offset: u64) -> String {
    format!(r#"{{"n":{offset:12},"city":"city {:04}","note":"{:052}"}}"#, offset % 5000, scramble(offset))
}

/// A permutation of the integers, because the factor is odd.
const fn scramble(number: u64) -> u64 {
    const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
    number.wrapping_mul(FACTOR).rotate_left(32).wrapping_mul(FACTOR)
}

pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let name = workload.name();
    let stream = StreamName::parse("bench-table")?;
    let input = Input { keys: bench.table_keys, is_random: workload == Workload::TableRandom };
    let ctl = std::env::current_exe()?.with_file_name("duramenctl");
    ensure!(ctl.exists(), "{} is missing; run `cargo build --release --workspace --bins`", ctl.display());
    ensure!(bench.factory.secure.is_none(), "the table workloads don't support --secure");
    bench.factory.ensure_free_space(input.keys * VALUE_BYTES * 4)?;
    let directory = tempfile::tempdir_in(&bench.factory.directory)?;
    let sqlite_rate = plain_sqlite_rate(&directory.path().join("plain.db"), input)?;

    let (node, _archive) = bench.fresh(&[])?;
    let client = node.target()?.connect().await?;
    for start in (0..input.keys).step_by(LOAD_BATCH_RECORDS as usize) {
        let records = input.records(start..input.keys.min(start + LOAD_BATCH_RECORDS));
        client.append(&stream, &records, &AppendOptions::default()).await?;
    }
    let file = directory.path().join("table.db");
    let schema = directory.path().join("schema.toml");
    #[expect(clippy::disallowed_methods, reason = "the file is temporary")]
    std::fs::write(&schema, SCHEMA)?;
    let mut command = Command::new(ctl);
    command
        .args(["table", "follow", "--endpoint", client.endpoint(), "--stream", stream.as_str(), "--schema"])
        .args([&schema, &file]);

    let meter = Meter::begin(None);
    let mut follower = Process::start("duramenctl table follow", &mut command)?;
    let deadline = Deadline::after_secs(TIMEOUT_SECS);
    while !Table::open(&file).and_then(|table| table.status()).is_ok_and(|status| status.is_built) {
        ensure!(follower.is_running() && !deadline.has_passed(), "the build failed: {}", follower.output());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let peak_mib = || anyhow::Ok(usage::memory(follower.id())?.peak as f64 / 1_048_576.0);
    let built = meter.end(&name, format!("build of {} keys", input.keys), totals(input.keys, None));
    let rate = built.records_per_second;
    let built =
        built.with("follower peak mib", peak_mib()?).with("file mib", (file.metadata()?.len() >> 20) as f64);
    let mut all = vec![built.share("rate of plain SQLite's", rate, Some(sqlite_rate))];

    let table = Table::open(&file)?;
    ensure!(table.count()? == input.keys, "the table lacks keys");
    all.push(Meter::begin(None).end(&name, "offline get".to_owned(), lookups(&table, input)?));
    for per_tick in RECORDS_PER_TICK {
        let meter = Meter::begin(None);
        let totals = lag(&client, &table, input, per_tick, bench.seconds).await?;
        let setting = format!("lag at {:.0} updates/s", per_tick as f64 / TICK.as_secs_f64());
        all.push(meter.end(&name, setting, totals).with("follower peak mib", peak_mib()?));
    }
    Ok(all)
}

const fn totals(records: u64, latency: Option<crate::latency::Summary>) -> Totals {
    Totals { records, bytes: records * VALUE_BYTES, latency }
}

/// The rate at which SQLite alone inserts the same keys and values, with the same cache, durability and largest transaction.
fn plain_sqlite_rate(file: &Path, input: Input) -> Result<f64> {
    const TRANSACTION_ROWS: u64 = 524_288;
    let mut sql = rusqlite::Connection::open(file)?;
    let clock = SystemClock::new();
    sql.execute_batch("PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA cache_size = -49152;")?;
    sql.execute("CREATE TABLE plain (key TEXT UNIQUE, value TEXT)", [])?;
    for start in (0..input.keys).step_by(TRANSACTION_ROWS as usize) {
        let transaction = sql.transaction()?;
        for offset in start..input.keys.min(start + TRANSACTION_ROWS) {
            transaction
                .prepare_cached("REPLACE INTO plain VALUES (?, ?)")?
                .execute([input.key(offset), value(offset)])?;
        }
        transaction.commit()?;
    }
    let rate = input.keys as f64 / clock.monotonic().as_secs_f64();
    drop(sql);
    std::fs::remove_file(file)?;
    Ok(rate)
}

fn lookups(table: &Table, input: Input) -> Result<Totals> {
    let mut latencies = Latencies::new()?;
    for number in 0..LOOKUPS {
        let key = input.key(scramble(number) % input.keys);
        let clock = SystemClock::new();
        table.get(key)?.context("a key is missing")?;
        latencies.record(clock.monotonic());
    }
    Ok(totals(LOOKUPS, Some(latencies.summary(From::Call))))
}

/// Measures the time from when a batch is due to be appended until another process can read it in the table.
async fn lag(
    client: &Client,
    table: &Table,
    input: Input,
    per_tick: u64,
    duration: Duration,
) -> Result<Totals> {
    let position = || anyhow::Ok(table.status()?.positions.first().context("no position")?.next.get());
    let start = position()?;
    let clock = SystemClock::new();
    let ticks = duration.div_duration_f64(TICK) as u32;
    let offset_at = |tick: u32| start + u64::from(tick) * per_tick;
    let produce = async {
        for tick in 0..ticks {
            tokio::time::sleep((TICK * tick).saturating_sub(clock.monotonic())).await;
            let records = input.records(offset_at(tick)..offset_at(tick + 1));
            client.append(&table.source().stream, &records, &AppendOptions::default()).await?;
        }
        anyhow::Ok(())
    };
    let observe = async {
        let mut latencies = Latencies::new()?;
        let deadline = Deadline::after(duration * 20);
        for tick in 0..ticks {
            while position()? < offset_at(tick + 1) {
                ensure!(!deadline.has_passed(), "the table does not catch up");
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            latencies.record(clock.monotonic().saturating_sub(TICK * tick));
        }
        Ok(latencies)
    };
    let ((), latencies) = tokio::try_join!(produce, observe)?;
    Ok(totals(offset_at(ticks) - start, Some(latencies.summary(From::Schedule))))
}
