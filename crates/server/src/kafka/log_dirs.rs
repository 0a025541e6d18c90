//! DescribeLogDirs, from which consoles and exporters get the sizes of partitions.

use duramen_node::kafka::{Client, TopicPartition};
use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use kafka_protocol::protocol::StrBytes;

use super::Context;

/// What a client sees instead of the path of the data directory, unless it is an administrator.
const HIDDEN_PATH: &str = "/data";

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

pub(super) async fn describe(
    cx: &Context,
    client: &Client<'_>,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let wanted = request.topics.as_ref().map(|topics| {
        let partitions = topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|index| TopicPartition { topic: &topic.topic, index: *index })
        });
        partitions.collect()
    });
    let result = client.describe_log_directory(wanted).await;
    let mut described = DescribeLogDirsResult::default().with_error_code(cx.code(&result));
    let directory = result.unwrap_or_default();
    if let Some(disk) = directory.path.as_ref().and_then(|path| rustix::fs::statvfs(path).ok()) {
        described.total_bytes = signed(disk.f_blocks.saturating_mul(disk.f_frsize));
        described.usable_bytes = signed(disk.f_bavail.saturating_mul(disk.f_frsize));
    }
    let path = directory.path.and_then(|path| std::path::absolute(path).ok());
    described.log_dir = path.map_or_else(|| HIDDEN_PATH.to_owned(), |path| path.display().to_string()).into();
    for (name, sizes) in directory.sizes {
        let partitions = sizes.into_iter().map(|(index, bytes)| {
            DescribeLogDirsPartition::default().with_partition_index(index).with_partition_size(signed(bytes))
        });
        let topic = DescribeLogDirsTopic::default().with_name(StrBytes::from(name).into());
        described.topics.push(topic.with_partitions(partitions.collect()));
    }
    DescribeLogDirsResponse::default().with_results(vec![described])
}
