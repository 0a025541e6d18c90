//! The topic of `duramen demo --ui`: made-up orders, two consumer groups, and a producer that starts to write bad records.

use duramen_client::{AppendOptions, Client, NewTopic, ResetOptions, ResetTarget};
use duramen_types::batch::Record;
use duramen_types::{CursorName, StreamName};

use super::script::{record, say};

const PARTITIONS: u32 = 12;

#[derive(Debug)]
pub struct Orders<'a> {
    client: &'a Client,
    topic: StreamName,
    count: u32,
}

impl<'a> Orders<'a> {
    pub async fn create(client: &'a Client) -> anyhow::Result<Self> {
        let topic = StreamName::parse("shop-orders")?;
        let mut new = NewTopic::default();
        new.partitions = Some(PARTITIONS);
        client.create_topic(&topic, &new).await?;
        Ok(Self { client, topic, count: 0 })
    }

    /// Appends a few orders, which both groups consume.
    pub async fn append_good(&mut self) -> anyhow::Result<()> {
        for _ in 0..4 + self.count % 7 {
            self.append(Some(5 + self.count * 37 % 90)).await?;
        }
        self.consume("billing").await?;
        self.consume("reports").await
    }

    /// Appends a burst of orders without a total, which only one group consumes.
    pub async fn append_bad(&mut self) -> anyhow::Result<()> {
        for _ in 0..30 {
            self.append(None).await?;
        }
        say(&format!(
            "  mistake: appended orders with \"total\":null to the topic {}, and the group billing consumed them",
            self.topic
        ));
        self.consume("billing").await
    }

    async fn append(&mut self, total: Option<u32>) -> anyhow::Result<()> {
        self.count += 1;
        let key = Some(u64::from(self.count).to_be_bytes().to_vec().into());
        let order =
            Record { key, ..record(&serde_json::json!({ "order": self.count, "total": total }).to_string()) };
        self.client
            .append(&self.topic.partition(self.count * 5 % PARTITIONS), &[order], &AppendOptions::default())
            .await?;
        Ok(())
    }

    /// Moves the group's offsets to the end of the topic, because the demo has no Kafka client that could consume it.
    async fn consume(&self, group: &str) -> anyhow::Result<()> {
        let mut options = ResetOptions::default();
        options.topics.push(self.topic.clone());
        self.client.reset_group(&CursorName::parse(group)?, ResetTarget::End, &options).await?;
        Ok(())
    }
}
