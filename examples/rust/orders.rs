//! Appends two records to the stream `orders`, then prints the records of the last 15 minutes.

use duramen_client::types::batch::Record;
use duramen_client::types::{Clock as _, StreamName, SystemClock};
use duramen_client::{AppendOptions, Client, ReadFrom, ReadOptions, when};

fn record(key: &str, value: &str) -> Record {
    // With a timestamp of -1, the node uses the arrival time.
    let (key, value) = (Some(key.to_owned().into()), Some(value.to_owned().into()));
    Record { key, value, timestamp: -1, ..Record::default() }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::var("DURAMEN_ENDPOINT").unwrap_or_else(|_| "http://127.0.0.1:7700".to_owned());
    let client = Client::connect(&node).await?;
    let orders = StreamName::parse("orders")?;
    let records = [record("ada", "2 books"), record("bob", "1 pen")];
    let appended = client.append(&orders, &records, &AppendOptions::default()).await?;
    println!("appended from offset {}", appended.offsets.start);

    let start = when::parse("-15m", SystemClock::new().now())?;
    let from = ReadFrom::Timestamp((start.as_micros() / 1000).try_into()?);
    let mut reader = client.reader(&orders, ReadOptions { from, ..ReadOptions::default() });
    while let Some(read) = reader.next().await? {
        let (key, value) = (read.record.key.unwrap_or_default(), read.record.value.unwrap_or_default());
        println!("{} {} {}", read.offset, String::from_utf8_lossy(&key), String::from_utf8_lossy(&value));
    }
    Ok(())
}
