//! Tests of the client against a fake node with fault injection.

pub(crate) mod fake;
mod released_api;

use std::sync::Arc;
use std::time::Duration;

use duramen_proto::ErrorCode;
use duramen_types::batch::Record;
use duramen_types::{HybridTime, Offset, Producer, StreamName};
use parking_lot::Mutex;
use tracing_subscriber::layer::SubscriberExt as _;

use self::fake::{Fault, Node};
use crate::{AppendOptions, AppenderOptions, Client, ConnectOptions, Error, ReadFrom, ReadOptions};

fn stream() -> StreamName {
    StreamName::parse("orders").unwrap()
}

fn record(n: u64) -> Record {
    Record {
        value: Some(n.to_string().into()),
        timestamp: 1000 + i64::try_from(n).unwrap(),
        ..Record::default()
    }
}

async fn client(node: &Node) -> Client {
    let options = ConnectOptions { retry_for: Duration::from_secs(20), ..ConnectOptions::default() };
    Client::connect_with(&node.url(), options).await.unwrap()
}

/// Options for one record per batch, so that a fault hits a specific record.
fn single(idempotent: bool) -> AppenderOptions {
    AppenderOptions { idempotent, batch_records: 1, ..AppenderOptions::default() }
}

async fn append_all(client: &Client, options: AppenderOptions, count: u64) -> Vec<Result<Offset, Error>> {
    let appender = client.appender(&stream(), options);
    let mut acks = Vec::new();
    for n in 0..count {
        acks.push(appender.append(&record(n)).await.unwrap());
    }
    let mut offsets = Vec::new();
    for ack in acks {
        offsets.push(ack.await.map(|appended| appended.offsets.start));
    }
    appender.close().await;
    offsets
}

fn in_order(count: u64) -> Vec<u64> {
    (0..count).collect()
}

/// The reset races with the client's handshake, so the test repeats the connection with varying delays.
#[tokio::test]
async fn connect_skips_a_node_that_resets_the_handshake() {
    let node = Node::start().await;
    let exiting = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let urls = format!("http://{},{}", exiting.local_addr().unwrap(), node.url());
    let exiting = exiting.into_std().unwrap();
    exiting.set_nonblocking(false).unwrap();
    std::thread::spawn(move || {
        for (number, connection) in exiting.incoming().take(400).enumerate() {
            (0..number * 20).for_each(|_| std::hint::spin_loop());
            tokio::net::TcpSocket::from_std_stream(connection.unwrap()).set_zero_linger().unwrap();
        }
    });
    for _ in 0..400 {
        Client::connect(&urls).await.unwrap();
    }
}

#[tokio::test]
async fn appender_assigns_offsets_in_call_order() {
    for idempotent in [true, false] {
        let node = Node::start().await;
        let options = AppenderOptions { idempotent, ..AppenderOptions::default() };
        let offsets = append_all(&client(&node).await, options, 1000).await;
        let offsets: Vec<u64> = offsets.into_iter().map(|offset| offset.unwrap().get()).collect();
        assert_eq!(offsets, in_order(1000));
        assert_eq!(node.values(), in_order(1000));
        assert!(node.batches() < 1000, "records that wait together go together");
    }
}

#[tokio::test]
async fn linger_groups_records_and_explicit_batches_stay_separate() {
    let node = Node::start().await;
    let client = client(&node).await;
    let options = AppenderOptions { linger: Duration::from_secs(3600), ..AppenderOptions::default() };
    let appender = client.appender(&stream(), options);
    let first = appender.append(&record(0)).await.unwrap();
    let second = appender.append(&record(1)).await.unwrap();
    let batch = appender.append_batch(&[record(2), record(3)]).await.unwrap();
    let last = appender.append(&record(4)).await.unwrap();
    appender.flush().await;
    assert_eq!(first.await.unwrap().offsets, Offset::new(0)..Offset::new(1));
    assert_eq!(second.await.unwrap().offsets, Offset::new(1)..Offset::new(2));
    assert_eq!(batch.await.unwrap().offsets, Offset::new(2)..Offset::new(4));
    assert_eq!(last.await.unwrap().offsets, Offset::new(4)..Offset::new(5));
    assert_eq!((node.values(), node.batches()), (in_order(5), 3));
}

#[tokio::test]
async fn idempotent_appender_is_exactly_once_despite_lost_acks() {
    use Fault::{ApplyThenBreak, Break, Reject};
    let node = Node::start().await;
    let unavailable = Reject(ErrorCode::Unavailable);
    node.fail(&[
        (2, ApplyThenBreak),
        (4, Break),
        (7, unavailable),
        (9, ApplyThenBreak),
        (13, ApplyThenBreak),
    ]);
    let offsets = append_all(&client(&node).await, single(true), 30).await;
    let offsets: Vec<u64> = offsets.into_iter().map(|offset| offset.unwrap().get()).collect();
    assert_eq!(offsets, in_order(30));
    assert_eq!(node.values(), in_order(30));
    assert!(node.sessions() >= 4, "sessions broke");
}

#[tokio::test]
async fn producer_id_is_shared_across_streams_but_not_within_one() {
    let node = Node::start().await;
    let client = client(&node).await;
    let id = async |name: &str| {
        let stream = StreamName::parse(name).unwrap();
        client.producers().id_for(&client, &stream).await.unwrap().get()
    };
    assert_eq!([id("a").await, id("b").await, id("c").await], [1, 1, 1]);
    assert_eq!([id("b").await, id("b").await, id("a").await], [2, 3, 3]);
}

#[tokio::test]
async fn permanently_rejected_record_does_not_fail_others() {
    for idempotent in [true, false] {
        let node = Node::start().await;
        node.fail(&[(3, Fault::Reject(ErrorCode::BatchTooLarge))]);
        let offsets = append_all(&client(&node).await, single(idempotent), 10).await;
        let failed: Vec<_> = offsets.iter().enumerate().filter(|(_, offset)| offset.is_err()).collect();
        assert_eq!(failed.len(), 1);
        let error = failed[0].1.as_ref().unwrap_err();
        assert_eq!(
            (failed[0].0, error.code(), error.may_have_had_effect()),
            (3, ErrorCode::BatchTooLarge, false)
        );
        let expected: Vec<u64> = (0..10).filter(|n| *n != 3).collect();
        assert_eq!(node.values(), expected);
    }
}

#[tokio::test]
async fn non_idempotent_lost_ack_is_unknown_and_not_retried() {
    let node = Node::start().await;
    node.fail(&[(0, Fault::ApplyThenBreak)]);
    let client = client(&node).await;
    let appender = client.appender(&stream(), single(false));
    let error = appender.append(&record(0)).await.unwrap().await.unwrap_err();
    assert_eq!((error.code(), error.may_have_had_effect()), (ErrorCode::UnknownOutcome, true));
    let next = appender.append(&record(1)).await.unwrap().await.unwrap();
    assert_eq!(next.offsets.start, Offset::new(1), "the appender continues");
    assert_eq!(node.values(), in_order(2));
}

#[tokio::test]
async fn unary_append_is_retried_only_if_safe() {
    let node = Node::start().await;
    let client = client(&node).await;
    let plain = AppendOptions::default();
    node.fail(&[(0, Fault::Reject(ErrorCode::Unavailable)), (2, Fault::ApplyThenBreak)]);
    let appended = client.append(&stream(), &[record(0)], &plain).await.unwrap();
    assert_eq!(appended.offsets, Offset::ZERO..Offset::new(1), "refused without effect, so repeated");
    let error = client.append(&stream(), &[record(1)], &plain).await.unwrap_err();
    assert!(error.may_have_had_effect(), "{error}");
    assert_eq!(node.values(), in_order(2), "appended once, not repeated");

    let id = client.allocate_producer().await.unwrap();
    let stamped =
        AppendOptions { producer: Some(Producer { id, epoch: 0, sequence: 0 }), ..AppendOptions::default() };
    node.fail(&[(0, Fault::ApplyThenBreak)]);
    let appended = client.append(&stream(), &[record(2)], &stamped).await.unwrap();
    assert_eq!((appended.offsets.start, appended.duplicate), (Offset::new(2), true));
    assert_eq!(node.values(), in_order(3));
}

/// Collects the `code` field of every warning.
#[derive(Clone, Default)]
struct WarningCodes(Arc<Mutex<Vec<String>>>);

impl<S: tracing::Subscriber> tracing_subscriber::Layer<S> for WarningCodes {
    fn on_event(&self, event: &tracing::Event<'_>, _: tracing_subscriber::layer::Context<'_, S>) {
        if *event.metadata().level() == tracing::Level::WARN {
            event.record(&mut |field: &tracing::field::Field, value: &dyn std::fmt::Debug| {
                if field.name() == "code" {
                    self.0.lock().push(format!("{value:?}"));
                }
            });
        }
    }
}

#[tokio::test]
async fn forgotten_producer_warns_once_and_continues() {
    let codes = WarningCodes::default();
    let _guard = tracing::subscriber::set_default(tracing_subscriber::registry().with(codes.clone()));
    let node = Node::start().await;
    let appender = client(&node).await.appender(&stream(), single(true));
    appender.append(&record(0)).await.unwrap().await.unwrap();
    node.forget_producers();
    let mut acks = Vec::new();
    for n in 1..4 {
        acks.push(appender.append(&record(n)).await.unwrap());
    }
    for ack in acks {
        ack.await.unwrap();
    }
    assert_eq!(node.values(), in_order(4));
    assert_eq!(*codes.0.lock(), ["unknown_producer"]);
}

#[tokio::test]
async fn unreachable_node_gives_an_error_without_effect() {
    let node = Node::start().await;
    let options = ConnectOptions { retry_for: Duration::ZERO, ..ConnectOptions::default() };
    let url = node.url();
    let client = Client::connect_with(&url, options.clone()).await.unwrap();
    client.append(&stream(), &[record(0)], &AppendOptions::default()).await.unwrap();
    node.stop().await;
    let error = Client::connect_with(&url, options).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }) && error.is_retryable(), "{error:?}");
    // The first call may use the old connection while it is closing. Later calls find no connection.
    let _ = client.describe_stream(&stream()).await;
    let appender = client.appender(&stream(), single(false));
    let error = appender.append(&record(1)).await.unwrap().await.unwrap_err();
    assert!(!error.may_have_had_effect(), "{error:?}");
    assert!(
        Client::connect("grpc://127.0.0.1:1").await.unwrap_err().to_string().contains("http://HOST:PORT")
    );
}

#[tokio::test]
async fn oversized_record_is_rejected_before_sending() {
    let node = Node::start().await;
    let client = client(&node).await;
    let appender = client.appender(&stream(), AppenderOptions::default());
    let small = appender.append(&record(0)).await.unwrap();
    let large = Record { value: Some(vec![0; 2 << 20].into()), ..Record::default() };
    assert_eq!(appender.append(&large).await.unwrap_err().code(), ErrorCode::RecordTooLarge);
    assert_eq!(appender.append_batch(&[]).await.unwrap_err().code(), ErrorCode::EmptyBatch);
    assert_eq!(small.await.unwrap().offsets.start, Offset::ZERO);
}

#[tokio::test]
async fn full_buffer_blocks_appends_until_acks_arrive() {
    let node = Node::start().await;
    let client = client(&node).await;
    let options = AppenderOptions { buffer_bytes: 1000, ..single(true) };
    let appender = client.appender(&stream(), options);
    node.hold();
    let mut acks = Vec::new();
    for n in 0..7 {
        // Each record costs 128 bytes of overhead and one byte of value, so seven fit into 1,000 bytes.
        acks.push(appender.append(&record(n)).await.unwrap());
    }
    let eighth = record(7);
    let mut held = Box::pin(appender.append(&eighth));
    assert!(futures::poll!(&mut held).is_pending(), "the buffer is full");
    node.release();
    acks.push(held.await.unwrap());
    for ack in acks {
        ack.await.unwrap();
    }
    assert_eq!(node.values(), in_order(8));
}

async fn read(client: &Client, options: ReadOptions) -> Vec<u64> {
    let mut reader = client.reader(&stream(), options);
    let mut values = Vec::new();
    while let Some(read) = reader.next().await.unwrap() {
        assert_eq!(reader.position(), Some(read.offset.next()));
        values.push(fake::value(&read.record));
    }
    values
}

/// Starts a node with 20 records in batches of 3.
async fn node_with_records() -> (Node, Client) {
    let node = Node::start().await;
    let client = client(&node).await;
    let records: Vec<Record> = (0..20).map(record).collect();
    for batch in records.chunks(3) {
        client.append(&stream(), batch, &AppendOptions::default()).await.unwrap();
    }
    (node, client)
}

#[tokio::test]
async fn read_honours_start_position_and_limits() {
    let (_node, client) = node_with_records().await;
    let from = |offset| ReadOptions { from: ReadFrom::Offset(Offset::new(offset)), ..ReadOptions::default() };
    assert_eq!(read(&client, ReadOptions::default()).await, in_order(20));
    assert_eq!(read(&client, from(4)).await, (4..20).collect::<Vec<_>>());
    let limited = ReadOptions { limit_records: Some(5), ..from(4) };
    assert_eq!(read(&client, limited).await, (4..9).collect::<Vec<_>>());
    let bytes = ReadOptions { limit_bytes: Some(1), ..from(4) };
    assert_eq!(read(&client, bytes).await, vec![4, 5], "one batch at least");
    let by_time = ReadOptions { from: ReadFrom::Timestamp(1010), ..ReadOptions::default() };
    assert_eq!(read(&client, by_time).await, (10..20).collect::<Vec<_>>());
    let tail = ReadOptions { from: ReadFrom::Tail, ..ReadOptions::default() };
    assert_eq!(read(&client, tail).await, Vec::<u64>::new());
    let beyond = client.reader(&stream(), from(21)).next().await.unwrap_err();
    assert_eq!((beyond.code(), beyond.tail()), (ErrorCode::OutOfRange, Some(Offset::new(20))));
}

#[tokio::test]
async fn read_resumes_after_a_broken_connection() {
    for limit in [None, Some(11)] {
        let (node, client) = node_with_records().await;
        node.break_reads(&[0, 1, 2, 2, 1]);
        let from = ReadFrom::Offset(Offset::new(1));
        let options = ReadOptions { from, limit_records: limit, ..ReadOptions::default() };
        let expected: Vec<u64> = (1..limit.map_or(20, |limit| limit + 1)).collect();
        assert_eq!(read(&client, options).await, expected);
        assert!(node.reads() >= 4, "the reads broke");
    }
}

#[tokio::test]
async fn tailing_reader_sees_new_records_across_reconnects() {
    let (node, client) = node_with_records().await;
    let options = ReadOptions { from: ReadFrom::Tail, follow: true, ..ReadOptions::default() };
    let mut follower = client.reader(&stream(), options);
    assert_eq!(follower.start().await.unwrap(), Offset::new(20));
    node.break_reads(&[0, 1, 0, 1]);
    for n in 20..30 {
        client.append(&stream(), &[record(n)], &AppendOptions::default()).await.unwrap();
        if n % 3 == 0 {
            node.break_open_reads();
        }
        let read = follower.next().await.unwrap().unwrap();
        assert_eq!((read.offset.get(), fake::value(&read.record)), (n, n));
    }
}

#[tokio::test]
async fn batch_corrupted_in_transit_is_rejected() {
    let (node, client) = node_with_records().await;
    node.corrupt();
    let error = client.reader(&stream(), ReadOptions::default()).next().await.unwrap_err();
    assert_eq!(error.code(), ErrorCode::Corruption);
}

#[tokio::test]
async fn highest_seen_time_is_sent_with_requests() {
    let (node, client) = node_with_records().await;
    let appended = client.append(&stream(), &[record(20)], &AppendOptions::default()).await.unwrap();
    assert_eq!(client.seen(), appended.time);
    let other = client.with_tenant("other".parse().unwrap());
    other.note_seen(HybridTime::from_micros(9_000_000));
    let _ = client.describe_stream(&stream()).await;
    assert_eq!(node.highest_seen(), 9_000_000, "clones share what they have seen");
    read(&client, ReadOptions::default()).await;
    assert!(client.seen() >= HybridTime::from_micros(9_000_000));
}

#[tokio::test]
async fn open_calls_can_exceed_the_per_connection_limit() {
    let node = Node::start().await;
    let client = client(&node).await;
    let tail = ReadOptions { from: ReadFrom::Tail, follow: true, ..ReadOptions::default() };
    let mut open = Vec::new();
    let all = async {
        for n in 0..150 {
            let appender = client.appender(&stream(), AppenderOptions::default());
            appender.append(&record(n)).await.unwrap().await.unwrap();
            let mut follower = client.reader(&stream(), tail.clone());
            assert_eq!(follower.start().await.unwrap(), Offset::new(n + 1));
            open.push((appender, follower));
        }
    };
    tokio::time::timeout(Duration::from_secs(60), all)
        .await
        .expect("a call waits for a place that never comes");
    assert_eq!(node.values(), in_order(150));
}

#[tokio::test]
async fn halting_appender_stops_at_the_rejected_record() {
    let node = Node::start().await;
    node.fail(&[(1, Fault::Reject(ErrorCode::BatchTooLarge))]);
    let appender = client(&node).await.halting_appender(&stream(), single(true));
    let mut acks = Vec::new();
    for n in 0..4 {
        acks.push(appender.append(&record(n)).await.unwrap());
    }
    let mut codes = Vec::new();
    for ack in acks {
        codes.push(ack.await.err());
    }
    assert!(codes[0].is_none(), "{codes:?}");
    assert_eq!(codes[1].as_ref().map(Error::code), Some(ErrorCode::BatchTooLarge));
    assert_eq!(codes[2..], [Some(Error::Closed), Some(Error::Closed)]);
    assert_eq!(appender.append(&record(4)).await.unwrap_err(), Error::Closed);
    assert_eq!(node.values(), in_order(1));
}
