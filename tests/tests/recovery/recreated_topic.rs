//! A topic that is created again while its deletion has not reached every partition.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, ensure};
use duramen::api::StreamRef;
use duramen::config::Config;
use duramen_node::Node;
use duramen_node::access::{Caller, Entrance};
use duramen_node::kafka::{Listener, NewTopic, TopicChange};
use duramen_simulation::stream_ref;

/// More than a node changes at once.
const PARTITIONS: u32 = 256;

/// Abandons a request as soon as it `has_effect`, as a crash of its node would.
async fn interrupt(request: impl Future, has_effect: impl AsyncFn() -> bool) {
    let mut request = pin!(request);
    while futures::poll!(&mut request).is_pending() && !has_effect().await {
        tokio::task::yield_now().await;
    }
}

/// Such a partition would acknowledge native appends, and then be deleted with them.
#[tokio::test(flavor = "multi_thread")]
async fn new_topic_never_has_a_partition_of_the_deleted_one() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let mut config = Config::default();
    config.node.data = directory.path().to_owned();
    let node = Node::start(&config).await?;
    let caller = Caller {
        from: ([127, 0, 0, 1], 1).into(),
        request_id: String::new(),
        entrance: Entrance::Clients,
        lacks_tls: false,
    };
    let session =
        node.enter(caller, None).await?.kafka_session(stream_ref("any").tenant, Listener::default()).await?;
    let client = session.client("");
    let wide = NewTopic { partitions: Some(PARTITIONS), ..NewTopic::default() };
    for name in ["created", "grown"] {
        let topic = stream_ref(name);
        let last = StreamRef { name: topic.name.partition(PARTITIONS - 1), ..topic.clone() };
        let partitions =
            async || Some(client.describe_topics(&[name]).await.ok()?.remove(0).ok()?.partitions);
        let is_wide = async || partitions().await == Some(PARTITIONS);
        client.create_topic(name, &wide).await?;
        let deleted = node.describe_stream(&last).await?.created;
        interrupt(node.delete_stream(&topic), async || partitions().await.is_none()).await;
        if name == "created" {
            interrupt(client.create_topic(name, &wide), is_wide).await;
        } else {
            interrupt(client.create_topic(name, &NewTopic::default()), async || partitions().await.is_some())
                .await;
            let growth = TopicChange { partitions: Some(PARTITIONS), ..TopicChange::default() };
            interrupt(client.alter_topic(name, &growth), is_wide).await;
        }
        ensure!(is_wide().await, "topic {name} lacks its partitions");
        let found = node.describe_stream(&last).await;
        ensure!(!found.is_ok_and(|found| found.created == deleted), "topic {name} has an old partition");
    }
    Ok(node.shutdown(Duration::from_secs(20)).await?)
}
