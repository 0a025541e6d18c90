//! The least that a durable append costs on this machine: a server receives a record over TCP, has a second thread fsync it, and responds.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use duramen_types::{Clock as _, SystemClock};

use super::{Bench, Workload};
use crate::latency::{From, Latencies};
use crate::report::{Measurement, Meter, Totals};

const BLOCK_BYTES: usize = 4 << 10;
/// The size of the preallocated file. Longer runs wrap around to its start.
const FILE_BYTES: usize = 64 << 20;

pub async fn run(bench: &Bench, workload: Workload) -> Result<Vec<Measurement>> {
    let mut file =
        tempfile::tempfile_in(&bench.factory.directory).context("cannot create a file for the floor")?;
    // Larger writes would create larger page cache entries, each of which takes longer to sync.
    (0..FILE_BYTES / BLOCK_BYTES).try_for_each(|_| file.write_all(&[0; BLOCK_BYTES]))?;
    file.sync_all()?;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let client = TcpStream::connect(listener.local_addr()?)?;
    let server = listener.accept()?.0;
    let bytes = bench.record_bytes;
    let seconds = bench.seconds;
    let running = Meter::begin(None);
    std::thread::spawn(move || serve(server, file, bytes));
    let latencies = tokio::task::spawn_blocking(move || produce(client, bytes, seconds)).await??;
    let records = latencies.count();
    let totals =
        Totals { records, bytes: records * bytes as u64, latency: Some(latencies.summary(From::Call)) };
    Ok(vec![running.end(&workload.name(), format!("no node; {bytes} B records, one in flight"), totals)])
}

fn produce(mut connection: TcpStream, bytes: usize, seconds: Duration) -> Result<Latencies> {
    connection.set_nodelay(true)?;
    let record = vec![b'.'; bytes];
    let mut latencies = Latencies::new()?;
    let clock = SystemClock::new();
    while clock.monotonic() < seconds {
        let sent = clock.monotonic();
        connection.write_all(&record)?;
        connection.read_exact(&mut [0]).context("the floor's server could not write its file")?;
        latencies.record(clock.monotonic().saturating_sub(sent));
    }
    Ok(latencies)
}

/// Runs until the client disconnects or a write fails.
fn serve(mut connection: TcpStream, file: File, bytes: usize) -> Result<()> {
    connection.set_nodelay(true)?;
    let (to_writer, received) = mpsc::channel::<Vec<u8>>();
    let (to_server, synced) = mpsc::channel();
    let padded = bytes.next_multiple_of(BLOCK_BYTES);
    std::thread::spawn(move || {
        for (blocks, position) in received.into_iter().zip((0..FILE_BYTES).step_by(padded).cycle()) {
            file.write_all_at(&blocks, position as u64)?;
            file.sync_data()?;
            to_server.send(blocks)?;
        }
        anyhow::Ok(())
    });
    let mut blocks = vec![0; padded];
    loop {
        connection.read_exact(&mut blocks[..bytes])?;
        to_writer.send(blocks)?;
        blocks = synced.recv()?;
        connection.write_all(&[1])?;
    }
}
