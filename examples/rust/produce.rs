//! Appends each line of orders.txt to the stream `orders` exactly once.
//!
//! It is safe to kill this producer and run it again. It keeps its id and its next sequence number in the
//! file `producer`, and the node discards any batch that it already has.

use std::io::ErrorKind;

use duramen_client::types::batch::Record;
use duramen_client::types::{Producer, ProducerId, StreamName};
use duramen_client::{AppendOptions, Client, ErrorCode};
use tokio::fs;
use tokio::io::AsyncWriteExt as _;

/// Replaces the state file atomically.
async fn save(producer: ProducerId, sent: usize) -> std::io::Result<()> {
    let mut file = fs::File::create("producer.new").await?;
    file.write_all(format!("{producer} {sent}").as_bytes()).await?;
    file.sync_all().await?;
    fs::rename("producer.new", "producer").await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::var("DURAMEN_ENDPOINT").unwrap_or_else(|_| "http://127.0.0.1:7700".to_owned());
    let client = Client::connect(&node).await?;
    let orders = StreamName::parse("orders")?;
    let (id, mut sent) = match fs::read_to_string("producer").await {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let id = client.allocate_producer().await?;
            save(id, 0).await?;
            (id, 0)
        }
        saved => {
            let saved = saved?;
            let (id, sent) = saved.split_once(' ').ok_or("the file `producer` is malformed")?;
            (id.parse()?, sent.parse()?)
        }
    };

    let file = fs::read_to_string("orders.txt").await?;
    let lines: Vec<&str> = file.lines().collect();
    while sent < lines.len() {
        let batch: Vec<Record> = lines[sent..]
            .iter()
            .take(100)
            // With a timestamp of -1, the node uses the arrival time.
            .map(|line| Record { value: Some((*line).to_owned().into()), timestamp: -1, ..Record::default() })
            .collect();
        // With a producer, the client retries the append automatically, for up to a minute by default.
        let producer = Some(Producer { id, epoch: 0, sequence: sent.try_into()? });
        match client.append(&orders, &batch, &AppendOptions { producer, ..AppendOptions::default() }).await {
            Ok(_) => sent += batch.len(),
            // The saved sequence number is stale, because the last run stopped before saving it.
            Err(error) if error.code() == ErrorCode::OutOfOrderSequence => {
                let expected = error.node().and_then(|node| node.expected_sequence);
                sent = expected.ok_or(error)?.try_into()?;
            }
            Err(error) => return Err(error.into()),
        }
        save(id, sent).await?;
    }
    println!("the stream has {sent} lines");
    Ok(())
}
