use std::sync::Arc;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::peers::RequestHandler;

const LONG: Duration = Duration::from_secs(60);
const HELD: Bytes = Bytes::from_static(b"held");
const OTHER: Bytes = Bytes::from_static(b"other");

/// Echoes each request. A request that starts with [`HELD`] is held until the test releases it.
struct Echo(Arc<Notify>);

impl RequestHandler for Echo {
    fn answer(&self, request: Bytes) -> BoxFuture<'static, Bytes> {
        let release = Arc::clone(&self.0);
        Box::pin(async move {
            if request.starts_with(&HELD) {
                release.notified().await;
            }
            request
        })
    }
}

async fn echo() -> (Tcp, String, Arc<Notify>, CancellationToken) {
    let tcp = Tcp::default();
    let release = Arc::new(Notify::new());
    let stop = CancellationToken::new();
    let port = tcp.bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = port.address();
    tokio::spawn(port.serve(Arc::new(Echo(Arc::clone(&release))), stop.clone()));
    (tcp, address, release, stop)
}

#[tokio::test]
async fn stopping_peer_finishes_accepted_requests_only() {
    let (tcp, address, release, stop) = echo().await;
    let held = tcp.send(&address, HELD, LONG);
    assert_eq!(tcp.send(&address, OTHER, LONG).await, Ok(OTHER));
    stop.cancel();
    assert!(matches!(tcp.send(&address, OTHER, LONG).await, Err(RpcError::Unsent(_))));
    release.notify_one();
    assert_eq!(held.await, Ok(HELD));
}

#[tokio::test]
async fn largest_entry_is_accepted_and_http_is_rejected() {
    let (tcp, address, ..) = echo().await;
    let mut browser = TcpStream::connect(&address).await.unwrap();
    browser.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(browser.read_u8().await.is_err());
    let large = Bytes::from(vec![7; duramen_wal::MAX_PAYLOAD_BYTES]);
    assert!(tcp.send(&address, large.clone(), LONG).await == Ok(large));
}

#[tokio::test]
async fn silent_connection_fails_all_its_requests() {
    let (tcp, address, ..) = echo().await;
    let patient = tcp.send(&address, HELD, LONG);
    let hasty = tcp.send(&address, HELD, Duration::from_millis(1));
    let error = patient.await.unwrap_err();
    let RpcError::Lost(reason) = &error else { panic!("{error:?}") };
    // A request that ran into its own timeout is lost too, but its reason does not mention the connection.
    assert!(reason.contains("connection") && reason.contains(&address), "{reason}");
    assert!(hasty.await.is_err());
    assert_eq!(tcp.send(&address, OTHER, LONG).await, Ok(OTHER));
}

/// A held request that goes over the connection for large requests.
fn large_held() -> Bytes {
    [&HELD[..], &[0; MAX_SMALL_REQUEST_BYTES]].concat().into()
}

#[tokio::test]
async fn dead_connection_takes_its_silent_sibling_along() {
    for (hasty, patient) in [(HELD, large_held()), (large_held(), HELD)] {
        let (tcp, address, ..) = echo().await;
        let patient = tcp.send(&address, patient, 10 * LONG);
        let _hasty = tcp.send(&address, hasty, Duration::from_millis(1));
        let result = tokio::time::timeout(LONG / 2, patient).await.expect("the sibling is still open");
        assert!(matches!(result, Err(RpcError::Lost(_))));
        let large = Bytes::from(vec![7; MAX_SMALL_REQUEST_BYTES + 1]);
        assert!(tcp.send(&address, large.clone(), LONG).await == Ok(large));
        assert_eq!(tcp.send(&address, OTHER, LONG).await, Ok(OTHER));
    }
}

#[tokio::test]
async fn dead_connection_spares_a_sibling_that_gets_responses() {
    let (tcp, address, release, _stop) = echo().await;
    let held = tcp.send(&address, HELD, LONG);
    let mut stuck = tcp.send(&address, large_held(), LONG);
    let _hasty = tcp.send(&address, large_held(), Duration::from_millis(1));
    while (&mut stuck).now_or_never().is_none() {
        assert_eq!(tcp.send(&address, OTHER, LONG).await, Ok(OTHER));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(tcp.send(&address, OTHER, LONG).await, Ok(OTHER));
    release.notify_waiters();
    assert_eq!(held.await, Ok(HELD));
}

/// Responds with the number of requests whose handling began earlier.
#[derive(Default)]
struct Counter(Arc<Mutex<u8>>);

impl RequestHandler for Counter {
    fn answer(&self, _: Bytes) -> BoxFuture<'static, Bytes> {
        let count = Arc::clone(&self.0);
        Box::pin(async move {
            tokio::task::coop::consume_budget().await;
            let mut count = count.lock();
            *count += 1;
            vec![*count - 1].into()
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pipelined_entries_are_handled_in_order() {
    const APPEND_ENTRIES: Bytes = Bytes::from_static(&[2]);
    let tcp = Tcp::default();
    let port = tcp.bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = port.address();
    let responses: Vec<_> =
        (0..250).map(|_| tcp.send_bulk(&address, vec![APPEND_ENTRIES, OTHER], LONG)).collect();
    tokio::spawn(port.serve(Arc::new(Counter::default()), CancellationToken::new()));
    assert_eq!(
        futures::future::try_join_all(responses).await.unwrap().concat(),
        (0..250).collect::<Vec<u8>>()
    );
}

#[tokio::test]
async fn request_in_many_chunks_arrives_whole() {
    let (tcp, address, ..) = echo().await;
    let chunks: Vec<Bytes> = (0..3000).map(|length| vec![length as u8; length].into()).collect();
    assert!(tcp.send_bulk(&address, chunks.clone(), LONG).await.unwrap() == chunks.concat());
}
