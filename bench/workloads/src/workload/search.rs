//! Searches of a topic, beside a Kafka consumer of the same records.

use anyhow::Result;
use duramen_client::SearchOptions;
use duramen_types::StreamName;

use super::kafka::{Broker, History, PARTITIONS, TOPIC};
use super::{Bench, Workload};
use crate::report::{Measurement, Meter, Totals};

/// Only the last one matches any records.
fn conditions() -> [(&'static str, SearchOptions); 4] {
    let [mut key, mut contains, mut regex, all] = <[SearchOptions; 4]>::default();
    key.key = Some("absent".into());
    contains.contains = Some(r#""total":null"#.into());
    regex.regex = Some(r#""total": *-\d+"#.into());
    [("key", key), ("substring", contains), ("regex", regex), ("everything", all)]
}

pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let mut all = Vec::new();
    let mut measure = async |broker: &Broker, setting: String, options, read_speed| {
        let running = Meter::begin(Some(&broker.target));
        let records = search(broker, options).await?;
        let totals = Totals { records, bytes: records * bench.record_bytes as u64, latency: None };
        let measured = running.end(&workload.name(), setting, totals);
        let speed = measured.mib_per_second;
        all.push(measured.share("of a consumer", speed, Some(read_speed)));
        anyhow::Ok(())
    };
    let locally = async |history: &History, broker: &Broker| {
        for (name, options) in conditions() {
            measure(broker, format!("{name}, local"), options, history.read_speed(bench, broker)?).await?;
        }
        Ok(())
    };
    let history = History::write_and_inspect(bench, PARTITIONS, locally).await?;
    for (name, options) in conditions() {
        let read_speed = history.read_speed(bench, &history.restore(bench, &format!("read-{name}"))?)?;
        measure(&history.restore(bench, name)?, format!("{name}, archived"), options, read_speed).await?;
    }
    Ok(all)
}

/// Returns the number of searched records.
async fn search(broker: &Broker, mut options: SearchOptions) -> Result<u64> {
    let client = broker.target.connect().await?;
    let topic = StreamName::parse(TOPIC)?;
    loop {
        let page = client.search(&topic, &options).await?;
        options.page = page.next;
        if options.page.is_none() {
            return Ok(page.searched_records);
        }
    }
}
