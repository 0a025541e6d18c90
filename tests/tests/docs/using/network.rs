//! A network between a program and a node that loses what it is told to.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;

/// More than any request has that appends nothing.
const LARGE: usize = 2000;

/// Passes on what comes to a port of its own.
#[derive(Debug)]
pub struct Network {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    connections: Mutex<Vec<TcpStream>>,
    /// How many answers to large requests are still to be lost.
    to_lose: AtomicUsize,
}

impl Network {
    /// To the node at `url`.
    pub fn to(url: &str) -> Result<Self> {
        let node: SocketAddr = url.strip_prefix("http://").context("a node's URL is plain")?.parse()?;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared::default());
        let passed = Arc::clone(&shared);
        // Ends with the test's process.
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                // A connection that breaks is the program's business.
                let _ = passed.connect(client, node);
            }
        });
        Ok(Self { address, shared })
    }

    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Breaks every connection.
    pub fn cut(&self) {
        self.shared.connections.lock().drain(..).for_each(|connection| close(&connection));
    }

    /// Breaks the connection in place of the next answer to an append of many records: the node carried it out.
    pub fn lose_an_answer(&self) {
        self.shared.to_lose.fetch_add(1, Ordering::SeqCst);
    }

    /// Whether an answer that was to be lost has not come yet.
    pub fn is_to_lose(&self) -> bool {
        self.shared.to_lose.load(Ordering::SeqCst) > 0
    }
}

impl Shared {
    fn connect(self: &Arc<Self>, mut client: TcpStream, node: SocketAddr) -> Result<()> {
        let mut node = TcpStream::connect(node)?;
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        self.connections.lock().extend([client.try_clone()?, node.try_clone()?]);
        let (mut to_client, mut to_node) = (client.try_clone()?, node.try_clone()?);
        // What was asked since the last answer.
        let asked = Arc::new(AtomicUsize::new(0));
        let answered = Arc::clone(&asked);
        std::thread::spawn(move || {
            pass(&mut client, &mut to_node, |bytes| {
                asked.fetch_add(bytes, Ordering::SeqCst);
                true
            });
        });
        let shared = Arc::clone(self);
        std::thread::spawn(move || {
            pass(&mut node, &mut to_client, |_| {
                answered.swap(0, Ordering::SeqCst) < LARGE
                    || shared
                        .to_lose
                        .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
                        .is_err()
            });
        });
        Ok(())
    }
}

/// Passes on until either side ends, or `may_pass` says no to what came.
fn pass(from: &mut TcpStream, to: &mut TcpStream, mut may_pass: impl FnMut(usize) -> bool) {
    let mut buffer = [0; 1 << 16];
    while let Ok(read @ 1..) = from.read(&mut buffer) {
        if !may_pass(read) || to.write_all(&buffer[..read]).is_err() {
            break;
        }
    }
    close(from);
    close(to);
}

/// Both ways; one that is closed already stays so.
fn close(connection: &TcpStream) {
    let _ = connection.shutdown(Shutdown::Both);
}
