//! TCP relays on the loopback interface that add a delay, like a network between availability zones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Result;
use duramen_types::{Clock as _, SystemClock};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

use crate::pace::Pacer;

const CHUNK_BYTES: usize = 256 << 10;
/// The chunks that one direction of a connection holds at most.
const MAX_CHUNKS: usize = 256;

/// Relays that share a thread, and stop when this is dropped.
#[derive(Debug)]
pub struct Relays {
    /// The relay for each target, in order.
    pub addresses: Vec<SocketAddr>,
    link: Arc<Link>,
    _stop: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
struct Link {
    one_way: Mutex<Duration>,
    /// The bytes that the targets have sent.
    received: AtomicU64,
}

impl Relays {
    /// Starts one relay to each target, without a delay.
    pub fn start(targets: &[SocketAddr]) -> Result<Self> {
        let listeners = targets
            .iter()
            .map(|_| std::net::TcpListener::bind("127.0.0.1:0"))
            .collect::<Result<Vec<_>, _>>()?;
        let addresses = listeners.iter().map(std::net::TcpListener::local_addr).collect::<Result<_, _>>()?;
        let link = Arc::default();
        let (_stop, stopped) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for (listener, target) in listeners.into_iter().zip(targets) {
            runtime.spawn(accept(listener, *target, Arc::clone(&link)));
        }
        std::thread::spawn(move || runtime.block_on(stopped));
        Ok(Self { addresses, link, _stop })
    }

    /// Sets the time that is added to each round trip, also on open connections.
    pub fn set_round_trip(&self, delay: Duration) {
        *self.link.one_way.lock() = delay / 2;
    }

    /// The bytes that the targets have sent since the last call.
    pub fn take_received(&self) -> u64 {
        self.link.received.swap(0, Ordering::Relaxed)
    }
}

async fn accept(listener: std::net::TcpListener, target: SocketAddr, link: Arc<Link>) -> Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    loop {
        tokio::spawn(relay(listener.accept().await?.0, target, Arc::clone(&link)));
    }
}

async fn relay(mut client: TcpStream, target: SocketAddr, link: Arc<Link>) -> Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = server.split();
    let sent = AtomicU64::default();
    tokio::try_join!(
        forward(from_client, to_server, &link.one_way, &sent),
        forward(from_server, to_client, &link.one_way, &link.received)
    )
    .map(drop)
}

/// Keeps reading while earlier chunks wait, so the delay doesn't limit the bandwidth.
async fn forward(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    delay: &Mutex<Duration>,
    bytes: &AtomicU64,
) -> Result<()> {
    let clock = SystemClock::new();
    let (sender, mut chunks) = mpsc::channel(MAX_CHUNKS);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let length @ 1.. = from.read(&mut buffer).await? {
            bytes.fetch_add(length as u64, Ordering::Relaxed);
            let due = clock.monotonic() + *delay.lock();
            sender.send((due, buffer[..length].to_vec())).await?;
        }
        anyhow::Ok(())
    };
    let write = async {
        let pacer = Pacer::new(clock)?;
        while let Some((due, chunk)) = chunks.recv().await {
            pacer.until(due).await?;
            to.write_all(&chunk).await?;
        }
        Ok(to.shutdown().await?)
    };
    tokio::try_join!(read, write).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn round_trip_takes_at_least_the_delay() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let delay = Duration::from_millis(100);
        let relays = Relays::start(&[listener.local_addr().unwrap()]).unwrap();
        let mut client = TcpStream::connect(relays.addresses[0]).await.unwrap();
        let mut server = listener.accept().await.unwrap().0;
        relays.set_round_trip(delay);
        let clock = SystemClock::new();
        client.write_u8(1).await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), 1);
        server.write_u8(2).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 2);
        assert!(clock.monotonic() >= delay);
    }
}
