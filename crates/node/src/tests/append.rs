use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use duramen_api::{AppendPayload, AppendRequest, Appended, Code, Result, StreamRef};
use duramen_config::Config;
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, Offset, Producer, ProducerId, StreamName, TenantName};
use duramen_wal::sim::SimDisk;

use crate::{Environment, Node};

async fn node_with(disk: &SimDisk, change: impl FnOnce(&mut Config)) -> Node {
    let mut config = Config::default();
    config.node.data = PathBuf::from("/data");
    config.cluster.shards = Some(1);
    config.wal.segment_size = bytesize::ByteSize::mib(1);
    config.wal.reserve = bytesize::ByteSize::mib(1);
    change(&mut config);
    let environment = Environment { disk: Arc::new(disk.clone()), ..Environment::machine() };
    Node::start_in(environment, &config).await.unwrap()
}

fn stream(name: &str) -> StreamRef {
    StreamRef { tenant: TenantName::parse("default").unwrap(), name: StreamName::parse(name).unwrap() }
}

fn one_record(name: &str) -> AppendRequest {
    sized(name, 5)
}

fn sized(name: &str, bytes: usize) -> AppendRequest {
    let record = Record { value: Some(vec![7; bytes].into()), ..Record::default() };
    AppendRequest::new(stream(name), AppendPayload::Records(vec![record]))
}

async fn appended(node: &Node, request: AppendRequest) -> Result<Appended> {
    node.append_and_wait(request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_append_creates_no_stream() {
    let node = node_with(&SimDisk::new(1), |_| {}).await;
    let id = node.allocate_producer().await.unwrap();
    let producer = |sequence| Some(Producer { id, epoch: 0, sequence });
    let never = ProducerId::new(u64::MAX);
    appended(&node, one_record("orders")).await.unwrap();
    node.delete_stream(&stream("orders")).await.unwrap();
    let rejected = [
        (AppendRequest { match_offset: Some(Offset::new(3)), ..one_record("orders") }, Code::OffsetMismatch),
        (AppendRequest { producer: producer(9), ..one_record("orders") }, Code::UnknownProducer),
        (
            AppendRequest {
                producer: Some(Producer { id: never, epoch: 0, sequence: 0 }),
                ..one_record("orders")
            },
            Code::InvalidArgument,
        ),
        (
            AppendRequest { acknowledgement: Some(Acknowledgement::Archived), ..one_record("orders") },
            Code::InvalidArgument,
        ),
        (sized("orders", 9 << 20), Code::RecordTooLarge),
    ];
    for (request, code) in rejected {
        let error = appended(&node, request).await.unwrap_err();
        assert_eq!(error.code, code, "{error}");
        assert!(!error.code.may_have_had_effect());
        let found = node.describe_stream(&stream("orders")).await;
        assert_eq!(found.unwrap_err().code, Code::UnknownStream, "rejected with {error}");
    }
    // Programs rely on a missing stream having a tail of 0.
    let request = AppendRequest { match_offset: Some(Offset::new(3)), ..one_record("orders") };
    let error = appended(&node, request).await.unwrap_err();
    assert_eq!(error.tail, Some(Offset::ZERO));
    assert!(error.message.contains("default/orders") && error.message.contains("exist"), "{error}");

    let first =
        AppendRequest { match_offset: Some(Offset::ZERO), producer: producer(0), ..one_record("orders") };
    assert_eq!(appended(&node, first).await.unwrap().first, Offset::ZERO);
}

#[tokio::test(flavor = "multi_thread")]
async fn append_on_a_full_disk_creates_no_stream() {
    let disk = SimDisk::new(1);
    let node = node_with(&disk, |config| {
        config.log.record_limit = bytesize::ByteSize::mib(10);
        config.log.batch_limit = bytesize::ByteSize::mib(10);
    })
    .await;
    disk.set_capacity(disk.used() + (5 << 20));
    let error = appended(&node, sized("large", 7 << 20)).await.unwrap_err();
    assert_eq!(error.code, Code::DiskFull, "{error}");
    appended(&node, one_record("small")).await.expect("there is space for a small one");
    assert_eq!(node.describe_stream(&stream("large")).await.unwrap_err().code, Code::UnknownStream);
}

#[tokio::test(flavor = "multi_thread")]
async fn unarchived_append_reports_its_offsets() {
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("archive");
    let node = node_with(&SimDisk::new(1), |config| {
        config.archive.url = Some(format!("file://{}", archive.display()));
        config.log.append_timeout = Duration::from_secs(2);
    })
    .await;
    appended(&node, one_record("s")).await.unwrap();
    // Replace the store's directory with a file.
    #[expect(clippy::disallowed_methods, reason = "deleting the files would race with the node's uploads")]
    std::fs::rename(&archive, directory.path().join("lost-archive")).unwrap();
    std::os::unix::fs::symlink("/dev/null", &archive).unwrap();
    let request = AppendRequest { acknowledgement: Some(Acknowledgement::Archived), ..one_record("s") };
    let error = appended(&node, request).await.unwrap_err();
    assert_eq!(
        (error.code, error.more().appended),
        (Code::UnknownOutcome, Some(Offset::new(1)..Offset::new(2)))
    );
    for fact in ["offset 1", "2s", "duramenctl archive status"] {
        assert!(error.message.contains(fact), "{fact}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_append_and_read_keep_their_node_alive() {
    let node = node_with(&SimDisk::new(1), |_| {}).await;
    let components = Arc::downgrade(&node.0);
    let pending = node.admit(one_record("orders")).await.unwrap();
    drop(node);
    let node = Node(components.upgrade().expect("the append holds it"));
    pending.acknowledged().await.unwrap();

    let from = duramen_api::ReadFrom::Earliest;
    let seen = duramen_types::HybridTime::ZERO;
    let request = duramen_api::ReadRequest {
        stream: stream("orders"),
        from,
        max_records: None,
        max_bytes: None,
        follow: true,
        as_of: None,
        seen,
    };
    let session = node.read(request).await.unwrap();
    drop(node);
    assert_eq!(components.strong_count(), 1);
    drop(session);
    assert_eq!(components.strong_count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn producer_that_differs_from_the_encoded_batch_is_rejected() {
    let node = node_with(&SimDisk::new(1), |_| {}).await;
    let producer = Producer { id: node.allocate_producer().await.unwrap(), epoch: 0, sequence: 0 };
    let request = |in_batch, in_request| {
        let mut encoder = node.encoder(stream("s"));
        encoder.push(Record::default()).unwrap();
        let payload = AppendPayload::Encoded(encoder.finish(in_batch).unwrap().into_bytes());
        AppendRequest { producer: in_request, ..AppendRequest::new(stream("s"), payload) }
    };
    for in_batch in [None, Some(Producer { sequence: 1, ..producer })] {
        let error = appended(&node, request(in_batch, Some(producer))).await.unwrap_err();
        assert_eq!(error.code, Code::InvalidArgument, "{error}");
    }
    let first = appended(&node, request(Some(producer), Some(producer))).await.unwrap();
    let retry = appended(&node, request(Some(producer), None)).await.unwrap();
    assert_eq!((first.first, first.duplicate, retry.duplicate), (Offset::ZERO, false, true));
}
