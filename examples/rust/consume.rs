//! Tails the stream `orders` and commits its progress to the cursor `billing`.
//!
//! Delivery is at least once: after a crash, the records since the last commit are processed again.

use std::time::Duration;

use duramen_client::types::{CursorName, StreamName};
use duramen_client::{Client, ErrorCode, ReadFrom, ReadOptions, ReadRecord};

fn process(read: &ReadRecord) {
    let value = read.record.value.clone().unwrap_or_default();
    println!("billed {} {}", read.offset, String::from_utf8_lossy(&value));
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::var("DURAMEN_ENDPOINT").unwrap_or_else(|_| "http://127.0.0.1:7700".to_owned());
    let client = Client::connect(&node).await?;
    let (orders, billing) = (StreamName::parse("orders")?, CursorName::parse("billing")?);
    let from = |from| ReadOptions { from, follow: true, ..ReadOptions::default() };
    let mut reader = client.reader(&orders, from(ReadFrom::Cursor(billing.clone())));
    if let Err(error) = reader.start().await {
        if error.code() != ErrorCode::UnknownCursor {
            return Err(error.into());
        }
        // The cursor does not exist until the first commit.
        reader = client.reader(&orders, from(ReadFrom::Earliest));
    }

    // The reader reconnects automatically. Each commit is a disk write, so commit at most once a second.
    let mut committed = reader.position();
    let mut second = tokio::time::interval(Duration::from_secs(1));
    loop {
        tokio::select! {
            read = reader.next() => match read? {
                Some(read) => process(&read),
                None => return Ok(()),
            },
            _ = second.tick(), if reader.position() != committed => {
                if let Some(done) = reader.position() {
                    client.commit_cursor(&orders, &billing, done).await?;
                    committed = Some(done);
                }
            }
        }
    }
}
