//! Idle calls must not keep the memory of the data that they transferred earlier.

use anyhow::{Result, ensure};
use bytes::Bytes;
use duramen_proto::v1::{self, log_client::LogClient};
use duramen_types::batch::{BatchBuilder, Limits, MAX_BATCH_BYTES, Options};
use futures::{StreamExt as _, stream};
use tokio::runtime::{Builder, Runtime};

use super::{Target, WAIT_TIMEOUT};

const CALLS: usize = 50;

fn runtime() -> Result<Runtime> {
    Ok(Builder::new_multi_thread().worker_threads(1).enable_all().build()?)
}

/// An append of 9 MB.
fn large() -> Result<v1::AppendRequest> {
    let mut batch = BatchBuilder::new(Limits::default());
    for _ in 0..90 {
        batch.push(0, None, Some(&[b'x'; 100_000]), [])?;
    }
    let batch: Bytes = batch.finish(Options::default())?.into_bytes();
    Ok(v1::AppendRequest {
        stream: "large".to_owned(),
        payload: Some(v1::append_request::Payload::EncodedBatch(batch)),
        ..v1::AppendRequest::default()
    })
}

#[test]
fn caught_up_tailing_readers_release_their_buffers() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    // Serve few readers at once, so that in-flight data is small compared with what all readers could retain.
    let mut target = Target::start(|settings| settings.set("listen.readers", "3"))?;
    let runtime = runtime()?;
    let mut log = runtime
        .block_on(LogClient::connect(target.node.client_url()))?
        .max_decoding_message_size(MAX_BATCH_BYTES);
    runtime.block_on(log.append(large()?))?;
    let before = target.peak_memory()?;
    let read = v1::ReadRequest { stream: "large".to_owned(), follow: true, ..v1::ReadRequest::default() };
    let mut followers = Vec::new();
    for _ in 0..CALLS {
        let mut follower = runtime.block_on(log.read(read.clone()))?.into_inner();
        runtime.block_on(async {
            while let Some(message) = tokio::time::timeout(WAIT_TIMEOUT, follower.message()).await?? {
                if message.next_offset == 90 {
                    return Ok(());
                }
            }
            anyhow::bail!("a follower's call ended")
        })?;
        followers.push(follower);
    }
    let after = target.peak_memory()?;
    ensure!(after < before + 150, "{CALLS} followers took {before} to {after} MiB");
    target.check_survival(before + 150)
}

#[test]
fn idle_append_sessions_release_their_buffers() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut target = Target::start(|settings| settings)?;
    let runtime = runtime()?;
    let mut log = runtime.block_on(LogClient::connect(target.node.client_url()))?;
    let append = large()?;
    // The newest part of the log is always cached in memory, so fill that cache before measuring.
    for _ in 0..CALLS {
        runtime.block_on(log.append(append.clone()))?;
    }
    let before = target.peak_memory()?;
    let mut sessions = Vec::new();
    for request in 0..CALLS {
        let one = v1::AppendSessionRequest { request: request.try_into()?, append: Some(append.clone()) };
        let requests = stream::iter([one]).chain(stream::pending());
        let mut session = runtime.block_on(log.append_session(requests))?.into_inner();
        let response =
            runtime.block_on(async { tokio::time::timeout(WAIT_TIMEOUT, session.message()).await })??;
        ensure!(matches!(
            response.and_then(|response| response.outcome),
            Some(v1::append_session_response::Outcome::Ack(_))
        ));
        sessions.push(session);
    }
    let after = target.peak_memory()?;
    ensure!(after < before + 150, "{CALLS} sessions took {before} to {after} MiB");
    target.check_survival(before + 150)
}
