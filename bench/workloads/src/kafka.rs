//! A minimal, blocking Kafka client for a single node. It skips the records that it fetches, so that the node gets most of the CPU time.

use std::collections::VecDeque;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Result, ensure};
use bytes::{Buf as _, BufMut as _};

/// The API keys and versions.
const PRODUCE: [i16; 2] = [0, 3];
const FETCH: [i16; 2] = [1, 4];
/// The defaults of the Java client and of librdkafka.
const MAX_WAIT_MS: i32 = 500;
const MAX_FETCH_BYTES: i32 = 50 << 20;
const MAX_PARTITION_BYTES: i32 = 1 << 20;
/// A batch's base offset and length, and the fields after them up to its last offset delta.
const BATCH_PREFIX_BYTES: usize = 12;
const BATCH_FIELD_BYTES: usize = 15;

/// A partition and the offset of its next record.
#[derive(Debug, Clone, Copy)]
pub struct Position {
    pub partition: i32,
    pub offset: i64,
}

#[derive(Debug)]
pub struct Connection {
    stream: BufReader<TcpStream>,
    topic: String,
}

impl Connection {
    pub fn open(address: SocketAddr, topic: &str) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::with_capacity(64 << 10, stream), topic: topic.to_owned() })
    }

    /// A handle with which another thread can end this connection.
    pub fn socket(&self) -> io::Result<TcpStream> {
        self.stream.get_ref().try_clone()
    }

    /// Appends one batch to each partition, and waits for all acknowledgements.
    pub fn produce(&mut self, batches: &[(i32, &[u8])]) -> Result<()> {
        // No transaction, `acks=all`, and a timeout.
        let mut fields = vec![0xff; 4];
        fields.put_i32(30_000);
        let mut body = self.topic_list(fields, batches.len());
        for (partition, batch) in batches {
            body.put_i32(*partition);
            body.put_i32(batch.len() as i32);
            body.put_slice(batch);
        }
        self.call(PRODUCE, &body, 0)?;
        for _ in batches {
            let code = (&self.read::<22>()?[4..]).get_i16();
            ensure!(code == 0, "a Produce request has failed with error {code}");
        }
        self.skip(4)
    }

    /// Fetches once, advances the positions, and returns the number of records. Like the Java client, it moves the partitions that had
    /// records to the end. Unless it should `follow` them, it removes those that have reached their tail.
    pub fn fetch(&mut self, positions: &mut VecDeque<Position>, follow: bool) -> Result<u64> {
        let mut fields = Vec::new();
        [-1, MAX_WAIT_MS, 1, MAX_FETCH_BYTES].into_iter().for_each(|field| fields.put_i32(field));
        fields.put_u8(0);
        let mut body = self.topic_list(fields, positions.len());
        for position in &*positions {
            body.put_i32(position.partition);
            body.put_i64(position.offset);
            body.put_i32(MAX_PARTITION_BYTES);
        }
        self.call(FETCH, &body, 4)?;
        let mut records = 0;
        let mut served = Vec::new();
        for position in std::mem::take(positions) {
            let header = self.read::<30>()?;
            let code = (&header[4..]).get_i16();
            ensure!(code == 0, "a Fetch request has failed with error {code}");
            let offset = self.skip_batches(position.offset, (&header[26..]).get_u32() as usize)?;
            records += offset.abs_diff(position.offset);
            match (follow || offset < (&header[6..]).get_i64(), offset == position.offset) {
                (true, true) => positions.push_back(position),
                (true, false) => served.push(Position { offset, ..position }),
                (false, _) => {}
            }
        }
        positions.extend(served);
        Ok(records)
    }

    /// Checks that the batches continue at `next`, and returns the offset after them.
    fn skip_batches(&mut self, mut next: i64, mut bytes: usize) -> Result<i64> {
        while bytes > 0 {
            let header = self.read::<{ BATCH_PREFIX_BYTES + BATCH_FIELD_BYTES }>()?;
            let base = (&header[..]).get_i64();
            let length = (&header[8..]).get_u32() as usize;
            let last = base + i64::from((&header[23..]).get_i32());
            ensure!((base..=last).contains(&next), "expected offset {next}, but got {base} to {last}");
            self.skip(length - BATCH_FIELD_BYTES)?;
            bytes -= BATCH_PREFIX_BYTES + length;
            next = last + 1;
        }
        Ok(next)
    }

    /// Appends a list of one topic, up to its partitions.
    fn topic_list(&self, mut body: Vec<u8>, partitions: usize) -> Vec<u8> {
        body.put_i32(1);
        body.put_i16(self.topic.len() as i16);
        body.put_slice(self.topic.as_bytes());
        body.put_i32(partitions as i32);
        body
    }

    /// Sends a request, and reads its response up to the first partition. `fields` is the size of the fields before the list of topics.
    fn call(&mut self, api: [i16; 2], body: &[u8], fields: usize) -> Result<()> {
        let mut frame = Vec::with_capacity(14 + body.len());
        frame.put_i32(10 + body.len() as i32);
        api.into_iter().for_each(|field| frame.put_i16(field));
        // The correlation id, and an empty client id.
        frame.put_bytes(0, 6);
        frame.put_slice(body);
        self.stream.get_mut().write_all(&frame)?;
        self.skip(8 + fields + 6 + self.topic.len() + 4)
    }

    fn read<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.stream.read_exact(&mut bytes).map(|()| bytes)
    }

    fn skip(&mut self, mut bytes: usize) -> Result<()> {
        while bytes > 0 {
            let skipped = bytes.min(io::BufRead::fill_buf(&mut self.stream)?.len());
            ensure!(skipped > 0, "the node has closed the connection");
            io::BufRead::consume(&mut self.stream, skipped);
            bytes -= skipped;
        }
        Ok(())
    }
}
