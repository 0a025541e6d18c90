//! Requests that declare a large body and send little of it, or that send a lot and never finish.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::{BufMut as _, Bytes, BytesMut};
use duramen_proto::error_of;
use duramen_proto::v1::{self, log_client::LogClient};
use duramen_tests::Deadline;

use super::{Target, WAIT_TIMEOUT, read_until_closed};

#[test]
fn stalled_bodies_time_out_without_blocking_others() -> Result<()> {
    let mut target = Target::start(|settings| settings.set("listen.header_timeout", "1s"))?;
    let mut slow = Vec::new();
    for _ in 0..40 {
        let mut stream = target.connect()?;
        stream.write_all(
            b"POST /v1/tenants/default/streams/slow/records HTTP/1.1\r\nhost: x\r\n\
              content-type: application/octet-stream\r\ncontent-length: 20000000\r\n\r\nthe beginning",
        )?;
        slow.push(stream);
    }
    target.check_neighbour_progress()?;
    // Each slow request gets a timeout response and releases its reservation.
    for stream in &mut slow {
        let response = read_until_closed(stream)?;
        ensure!(response.starts_with("HTTP/1.1 408 ") && response.contains("\"code\""), "{response}");
    }
    target.check_survival(200)
}

#[test]
fn body_sent_byte_by_byte_times_out() -> Result<()> {
    let mut target = Target::start(|settings| settings.set("listen.header_timeout", "1s"))?;
    let mut stream = target.connect()?;
    stream.write_all(
        b"POST /v1/tenants/default/streams/slow/records HTTP/1.1\r\nhost: x\r\ncontent-length: 20000000\r\n\r\n",
    )?;
    stream.set_read_timeout(Some(Duration::from_millis(50)))?;
    let mut response = [0; 12];
    target.node.process().wait_until(Deadline::after(WAIT_TIMEOUT), || {
        // This write fails once the request has been rejected.
        drop(stream.write_all(b"x"));
        Ok(stream.read_exact(&mut response)?)
    })?;
    ensure!(response == *b"HTTP/1.1 408", "{}", response.escape_ascii());
    target.check_neighbour_progress()?;
    target.check_survival(200)
}

/// Opens `calls` calls on one connection. Each sends the first `bytes` of a 10 MiB message, as far as the node accepts them.
async fn unfinished_messages(stream: TcpStream, calls: usize, bytes: usize) -> Result<()> {
    stream.set_nonblocking(true)?;
    let stream = tokio::net::TcpStream::from_std(stream)?;
    let (mut client, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    let mut sending = tokio::task::JoinSet::new();
    for _ in 0..calls {
        client = client.ready().await?;
        let request = tonic::codegen::http::Request::post("http://node/duramen.v1.Log/Append")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())?;
        let (response, mut body) = client.send_request(request, false)?;
        sending.spawn(async move {
            let mut message = BytesMut::with_capacity(bytes);
            message.put_u8(0);
            message.put_u32(10 << 20);
            message.resize(bytes, 1);
            let message: Bytes = message.freeze();
            body.reserve_capacity(bytes);
            let mut sent = 0;
            while sent < bytes {
                let Some(Ok(capacity)) = std::future::poll_fn(|context| body.poll_capacity(context)).await
                else {
                    break;
                };
                let end = bytes.min(sent + capacity);
                if body.send_data(message.slice(sent..end), false).is_err() {
                    break;
                }
                sent = end;
                body.reserve_capacity(bytes - sent);
            }
            // The call stays open until the node closes it.
            drop(response.await);
            drop(body);
        });
    }
    sending.join_all().await;
    Ok(())
}

#[test]
fn unfinished_messages_stay_within_the_byte_budget() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut target = Target::start(|settings| {
        settings.set("listen.header_timeout", "2s").set("log.byte_budget", "32MiB")
    })?;
    let before = target.peak_memory()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut attacks = Vec::new();
    for _ in 0..4 {
        let stream = target.connect()?;
        attacks.push(runtime.spawn(unfinished_messages(stream, 10, 9 << 20)));
    }
    target.check_neighbour_progress()?;
    // The node closes all calls, a few at a time.
    target.node.process().wait_until(Deadline::after(5 * WAIT_TIMEOUT), || {
        ensure!(attacks.iter().all(tokio::task::JoinHandle::is_finished), "calls are open");
        Ok(())
    })?;
    // The byte budget, plus the excess that flow control permits, plus one frame for each call that waits for a reservation.
    target.check_survival(before + 32 + 96)
}

/// A decoded record takes far more memory than its few encoded bytes.
#[test]
fn bodies_of_tiny_records_are_rejected_in_bounded_memory() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    const BODY: usize = 6 << 20;
    let target = Target::start(|settings| settings)?;
    let records = format!("{}/v1/tenants/default/streams/tiny/records", target.node.client_url());
    let agent = ureq::Agent::config_builder().http_status_as_error(false).build().new_agent();
    let json = format!("{{\"records\":[{}{{}}]}}", "{},".repeat(BODY / 3));
    let headers = format!("{{\"records\":[{{\"headers\":{{{}\"\":null}}}}]}}", "\"\":null,".repeat(BODY / 8));
    for (query, kind, body) in [
        ("", "application/json", json),
        ("", "application/json", headers),
        ("", "application/x-ndjson", "{}\n".repeat(BODY / 3)),
        ("?raw=true", "application/x-ndjson", "x\n".repeat(BODY / 2)),
    ] {
        let response = agent.post(format!("{records}{query}")).header("content-type", kind).send(body)?;
        ensure!([400, 413].contains(&response.status().as_u16()), "{kind}: {response:?}");
    }
    let plain = |records: v1::Records| v1::AppendRequest {
        stream: "tiny".to_owned(),
        payload: Some(v1::append_request::Payload::Records(records)),
        ..v1::AppendRequest::default()
    };
    let many = (0..BODY / 2).map(|_| v1::Record::default()).collect();
    let headers = vec![v1::Header::default(); BODY / 2];
    let one = v1::Records::from_iter([v1::Record { headers, ..v1::Record::default() }]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut log = LogClient::connect(target.node.client_url()).await?;
        for (records, code) in [(many, "batch_too_large"), (one, "record_too_large")] {
            let rejected = log.append(plain(records)).await.err().and_then(|status| error_of(&status));
            ensure!(rejected.as_ref().is_some_and(|error| error.code == code), "{rejected:?}");
        }
        anyhow::Ok(())
    })?;
    target.check_survival(250)
}
