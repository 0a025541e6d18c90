//! Input that no well-behaved client sends.

use std::io::{ErrorKind, Write as _};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use duramen_proto::error_of;
use duramen_proto::v1::{self, log_client::LogClient};
use duramen_types::batch::{BatchBuilder, Codec, Limits, Options, Record};
use futures::future::join_all;

use super::{Target, read_until_closed};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// An empty SETTINGS frame.
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

/// Returns an HTTP/2 frame header (RFC 9113, 4.1). `length` need not match the payload that follows.
fn frame(length: u32, kind: u8, flags: u8, stream: u32) -> Vec<u8> {
    let [_, length @ ..] = length.to_be_bytes();
    [&length[..], &[kind, flags], &stream.to_be_bytes()].concat()
}

#[test]
fn endless_headers_close_the_connection() -> Result<()> {
    let target = Target::start(|settings| settings)?;
    const MAX_SENT_BYTES: usize = 100 << 20;
    // HTTP/1: one header of 100 MB, and many small ones.
    for line in [vec![b'a'; 64 << 10], b"x-header: value\r\n".repeat(4096)] {
        let mut stream = target.connect()?;
        stream.write_all(b"GET /v1/tenants HTTP/1.1\r\nhost: x\r\nx-first: ")?;
        let mut sent = 0;
        while sent < MAX_SENT_BYTES && stream.write_all(&line).is_ok() {
            sent += line.len();
        }
        ensure!(sent < MAX_SENT_BYTES, "all of it was taken");
        // The response may be lost if the connection is reset.
        let response = read_until_closed(&mut stream)?;
        ensure!(response.is_empty() || response.starts_with("HTTP/1.1 431 "), "{response}");
    }
    // HTTP/2: a header block with endless CONTINUATION frames.
    let mut stream = target.connect()?;
    stream.write_all(&[PREFACE, SETTINGS, &frame(16_384, 1, 0, 1), &vec![0; 16_384]].concat())?;
    let mut sent = 0;
    let more = [frame(16_384, 9, 0, 1), vec![0; 16_384]].concat();
    while sent < MAX_SENT_BYTES && stream.write_all(&more).is_ok() {
        sent += more.len();
    }
    ensure!(sent < MAX_SENT_BYTES, "all of it was taken");
    read_until_closed(&mut stream)?;
    target.check_survival(200)
}

/// Returns the head of an append request that declares a body of `length` bytes, with an extra `header`.
fn append_head(length: u64, header: &str) -> String {
    format!(
        "POST /v1/tenants/default/streams/x/records HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         content-length: {length}\r\n{header}\r\n"
    )
}

#[test]
fn oversized_content_length_is_rejected_before_the_body() -> Result<()> {
    let target = Target::start(|settings| settings.set("listen.header_timeout", "10m"))?;
    for header in ["", "expect: 100-continue\r\n"] {
        let mut stream = target.connect()?;
        stream.write_all(append_head(99_999_999_999, header).as_bytes())?;
        let response = read_until_closed(&mut stream)?;
        // A client that sends `expect: 100-continue` gets no `100 Continue` first.
        ensure!(response.starts_with("HTTP/1.1 413 ") && response.contains("batch_too_large"), "{response}");
    }
    target.check_survival(200)
}

/// Closing a connection with unread bytes resets it, and the response may then be lost.
#[test]
fn clients_that_send_a_whole_oversized_body_get_the_error() -> Result<()> {
    const LENGTH: usize = 50 << 20;
    let target = Target::start(|settings| settings)?;
    let body = vec![b'x'; LENGTH];
    let send = || {
        let mut stream = target.connect()?;
        stream.write_all(append_head(LENGTH as u64, "").as_bytes())?;
        stream.write_all(&body)?;
        let response = read_until_closed(&mut stream)?;
        ensure!(response.starts_with("HTTP/1.1 413 ") && response.contains("batch_too_large"), "{response}");
        anyhow::Ok(())
    };
    std::thread::scope(|scope| {
        let sending: Vec<_> = (0..6).map(|_| scope.spawn(send)).collect();
        sending.into_iter().try_for_each(|each| each.join().unwrap_or_else(|_| bail!("it panicked")))
    })?;
    target.check_survival(200)
}

#[test]
fn malformed_protocol_input_closes_the_connection() -> Result<()> {
    let target = Target::start(|settings| settings.set("listen.header_timeout", "1s"))?;
    let huge_chunk: &[u8] = b"POST /v1/tenants/default/streams/x/records HTTP/1.1\r\nhost: x\r\n\
        content-type: application/octet-stream\r\ntransfer-encoding: chunked\r\n\r\nFFFFFFFFFFFFFFFF\r\nabc";
    let two_lengths: &[u8] = b"POST /v1/tenants/default/streams/x/records HTTP/1.1\r\nhost: x\r\n\
        content-length: 3\r\ncontent-length: 30\r\n\r\nabc";
    let largest = frame(0x00ff_ffff, 0, 0, 1);
    let truncated = [&frame(100, 1, 4, 1)[..], b"abc"].concat();
    let on_stream_zero = [frame(4, 0, 1, 0), vec![0; 4]].concat();
    let bad_header_block = [frame(4, 1, 5, 1), vec![0xff; 4]].concat();
    for (what, bytes) in [
        ("noise", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".repeat(100)),
        ("a chunk of 16 EiB", huge_chunk.to_vec()),
        ("two lengths", two_lengths.to_vec()),
        ("noise after the preface", [PREFACE, &[0xff; 64]].concat()),
        ("a frame of 16 MiB", [PREFACE, SETTINGS, &largest, &[0; 64]].concat()),
        ("a truncated frame", [PREFACE, SETTINGS, &truncated].concat()),
        ("data without a stream", [PREFACE, SETTINGS, &on_stream_zero].concat()),
        ("a header block that is none", [PREFACE, SETTINGS, &bad_header_block].concat()),
        ("half a preface", PREFACE.get(..9).unwrap_or_default().to_vec()),
    ] {
        let mut stream = target.connect()?;
        stream.write_all(&bytes)?;
        match stream.shutdown(std::net::Shutdown::Write) {
            // The node may have closed the connection already.
            Err(error) if error.kind() != ErrorKind::NotConnected => return Err(error.into()),
            _ => {}
        }
        let response = read_until_closed(&mut stream)?;
        let is_http_1 = bytes.starts_with(b"POST ");
        ensure!(
            !response.contains(" 200 ") && (!is_http_1 || response.starts_with("HTTP/1.1 400 ")),
            "{what}: {response}"
        );
    }
    target.check_survival(200)
}

/// A batch of a few kilobytes that decompresses to 240 MB.
fn bomb(codec: Codec) -> Result<Bytes> {
    let limits =
        Limits { max_batch_bytes: 64 << 20, max_uncompressed_bytes: usize::MAX, ..Limits::default() };
    let mut builder = BatchBuilder::new(limits);
    for _ in 0..240 {
        builder.push_record(&Record { value: Some(vec![0; 1_000_000].into()), ..Record::default() })?;
    }
    Ok(builder.finish(Options { compression: codec, ..Options::default() })?.into_bytes())
}

fn encoded(batch: Bytes) -> v1::AppendRequest {
    v1::AppendRequest {
        stream: "bombs".to_owned(),
        payload: Some(v1::append_request::Payload::EncodedBatch(batch)),
        ..v1::AppendRequest::default()
    }
}

#[test]
fn decompression_bombs_are_rejected_in_bounded_memory() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let target = Target::start(|settings| settings)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let batches = [bomb(Codec::Zstd)?, bomb(Codec::Gzip)?];
    runtime.block_on(async {
        let log = LogClient::connect(target.node.client_url()).await?;
        for batch in batches {
            let calls = (0..8).map(|_| {
                let mut log = log.clone();
                let batch = batch.clone();
                async move { log.append(encoded(batch)).await }
            });
            for response in join_all(calls).await {
                let rejected = response.err().and_then(|status| error_of(&status));
                let code = rejected.as_ref().map(|error| error.code.as_str());
                ensure!(code == Some("batch_too_large"), "{rejected:?}");
            }
        }
        anyhow::Ok(())
    })?;
    // Checking a batch may take three times the 64 MiB limit (`Limits` in crates/types). Allow that for each of two threads.
    target.check_survival(200 + 2 * 3 * 64)
}
