//! Reads a node's contents in a form that can be compared with the model.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use duramen_api::{Code, ReadFrom, ReadRequest, StreamRef};
use duramen_node::{Node, StartError};
use duramen_types::batch::{Limits, normalise, validate};
use duramen_types::{FencingToken, HybridTime, TenantName};

use crate::player::stream_ref;
use crate::{Log, Seen};

/// How many times a request is retried after a retryable error.
const MAX_RETRIES: u32 = 3;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Whether the error is a failed request or start, which faults may cause, rather than a mismatch with the model.
pub fn is_failure(error: &anyhow::Error) -> bool {
    error.downcast_ref::<duramen_api::Error>().is_some() || error.downcast_ref::<StartError>().is_some()
}

/// Reads the current state of all streams, including cursors, configuration and fencing tokens.
pub async fn now(node: &Node) -> Result<Log> {
    let tenant = TenantName::parse("default")?;
    let page = node.list_streams(&tenant, "", None, 1000).await?;
    let mut log = Log::new();
    let mut fenced = Vec::new();
    for info in page.streams {
        let name = info.stream.name.as_str().to_owned();
        let values = read(node, &name, None).await.with_context(|| format!("reading {name}"))?;
        let cursors = node.cursors(&info.stream).await?;
        let seen = Seen {
            first: info.first.get(),
            next: info.next.get(),
            values,
            retention_bytes: info.config.retention.bytes,
            cursors: cursors.into_iter().map(|c| (c.cursor.as_str().to_owned(), c.offset.get())).collect(),
            token: None,
        };
        log.insert(name, seen);
        if info.fenced {
            fenced.push(info.stream);
        }
    }
    // Read the tokens last, because doing so writes to the Raft log.
    for stream in fenced {
        let token = token(node, &stream).await.with_context(|| format!("the token of {stream}"))?;
        if let Some(seen) = log.get_mut(stream.name.as_str()) {
            seen.token = Some(token);
        }
    }
    Ok(log)
}

/// Discovers a stream's fencing token by trying to replace a wrong one. The rejection contains the current token.
async fn token(node: &Node, stream: &StreamRef) -> Result<String> {
    let other = FencingToken::parse("of nobody")?;
    let replaced =
        with_retries(|| node.set_fencing_token(stream, Some(other.clone()), Some(other.clone()))).await;
    match replaced {
        Err(error) if error.code == Code::Fenced => {
            let token = error.more().fencing_token.context("a stream that is said to be fenced is not")?;
            Ok(token.as_str().to_owned())
        }
        Err(error) => Err(error.into()),
        Ok(_) => bail!("a token was replaced by who does not know it"),
    }
}

/// Retries `ask` after retryable errors, which include unknown outcomes. Use it only for idempotent requests.
pub(crate) async fn with_retries<T, F: Future<Output = duramen_api::Result<T>>>(
    mut ask: impl FnMut() -> F,
) -> duramen_api::Result<T> {
    for _ in 0..MAX_RETRIES {
        match ask().await {
            Err(error) if error.code.is_retryable() => tokio::time::sleep(RETRY_DELAY).await,
            response => return response,
        }
    }
    ask().await
}

/// Reads the values of each stream that existed at `time`.
pub async fn as_of(
    node: &Node,
    time: HybridTime,
    streams: impl IntoIterator<Item = String>,
) -> Result<BTreeMap<String, Vec<String>>> {
    let mut found = BTreeMap::new();
    for name in streams {
        match read(node, &name, Some(time)).await {
            Ok(values) => drop(found.insert(name, values)),
            Err(error) if is_unknown_stream(&error) => {}
            Err(error) => return Err(error.context(format!("reading {name} as of {time}"))),
        }
    }
    Ok(found)
}

/// Reads one stream as it was at `time`, without its fencing token. Returns `None` if it didn't exist.
pub async fn stream_as_of(node: &Node, name: &str, time: HybridTime) -> Result<Option<Seen>> {
    let info = match node.describe_stream_as_of(&stream_ref(name), time).await {
        Err(error) if error.code == Code::UnknownStream => return Ok(None),
        info => info?,
    };
    let cursors = node.cursors_as_of(&info.stream, "", usize::MAX, time).await?;
    Ok(Some(Seen {
        first: info.first.get(),
        next: info.next.get(),
        values: read(node, name, Some(time)).await?,
        retention_bytes: info.config.retention.bytes,
        cursors: cursors.into_iter().map(|cursor| (cursor.cursor.into(), cursor.offset.get())).collect(),
        token: None,
    }))
}

fn is_unknown_stream(error: &anyhow::Error) -> bool {
    error.downcast_ref::<duramen_api::Error>().is_some_and(|error| error.code == Code::UnknownStream)
}

async fn read(node: &Node, name: &str, as_of: Option<HybridTime>) -> Result<Vec<String>> {
    let request = ReadRequest {
        stream: stream_ref(name),
        from: ReadFrom::Earliest,
        max_records: None,
        max_bytes: None,
        follow: false,
        as_of,
        seen: HybridTime::ZERO,
    };
    let mut session = node.read(request).await?;
    let mut values = Vec::new();
    let mut next = session.position();
    while let Some(served) = session.next().await {
        let served = served?;
        anyhow::ensure!(served.from == next, "{name}: offset {next} was expected, {} came", served.from);
        next = served.end;
        let (base, bytes) = normalise(served.batch.clone())?;
        // Validate the checksum, as a client does.
        for record in &validate(bytes, &Limits::default())?.records(base)? {
            let record = record?;
            if record.offset >= served.from && record.offset < served.end {
                values.push(String::from_utf8(record.value.unwrap_or_default().to_vec())?);
            }
        }
    }
    Ok(values)
}
