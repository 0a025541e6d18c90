//! The `read` command, which prints records as lines.

use std::io::{self, Write as _};

use duramen_client::{Client, ReadFrom, ReadOptions, jsonl, when};
use duramen_types::batch::RecordRef;
use duramen_types::{Clock as _, CursorName, HybridTime, Offset, StreamName, SystemClock};

use crate::cli::ReadArgs;
use crate::error::CommandError;
use crate::output;
use crate::wait::{AwaitedResponse, ResponseWaiter};

/// The possible reasons for a slow read, as shown to the user.
const SLOW_READ_REASONS: &str = "the node fetches what is no longer on its disk from the archive, which does not answer so far, or is \
                    busy, or holds the tenant to a limit; in a cluster, the shard may have no leader";

/// Converts the arguments to read options.
pub fn options(args: &ReadArgs) -> Result<ReadOptions, CommandError> {
    let now = SystemClock::new().now();
    let as_of = args.as_of.as_deref().map(parse_as_of).transpose()?;
    Ok(ReadOptions {
        from: from(&args.from, now)?,
        limit_records: args.limit,
        limit_bytes: None,
        follow: args.follow,
        as_of,
    })
}

/// Parses the value of `--as-of`.
pub fn parse_as_of(as_of: &str) -> Result<HybridTime, CommandError> {
    when::parse(as_of, SystemClock::new().now())
        .map_err(|error| CommandError::usage(format!("--as-of: {error}"), "name an instant of the past"))
}

pub fn from(text: &str, now: HybridTime) -> Result<ReadFrom, CommandError> {
    match text {
        "earliest" => return Ok(ReadFrom::Earliest),
        "tail" => return Ok(ReadFrom::Tail),
        _ => {}
    }
    if let Some(name) = text.strip_prefix("cursor:") {
        return Ok(ReadFrom::Cursor(CursorName::parse(name).map_err(|error| usage_error("--from", error))?));
    }
    if let Ok(offset) = text.parse::<Offset>() {
        return Ok(ReadFrom::Offset(offset));
    }
    let time = when::parse(text, now).map_err(|error| usage_error("--from", error))?;
    // Round up to a whole millisecond.
    Ok(ReadFrom::Timestamp(i64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(i64::MAX)))
}

fn usage_error(option: &str, error: impl std::fmt::Display) -> CommandError {
    CommandError::usage(format!("{option}: {error}"), "see `duramenctl read --help` for what it takes")
}

/// Prints the records.
pub async fn run(
    client: &Client,
    stream: &StreamName,
    options: ReadOptions,
    waiter: ResponseWaiter,
    as_json: bool,
) -> Result<(), CommandError> {
    let follows = options.follow;
    let mut reader = client.reader(stream, options);
    if follows {
        // The first response says whether the reader is already at the tail.
        let what = || format!("records of {stream}");
        let awaited =
            AwaitedResponse { what: &what, why: &|| SLOW_READ_REASONS.to_owned(), is_change: false };
        waiter.wait(awaited, reader.start()).await??;
    }
    let mut out = io::BufWriter::with_capacity(64 << 10, io::stdout());
    loop {
        // A tailing reader that has caught up may wait indefinitely, so no timeout applies.
        let at = reader.position();
        let batch = if follows && at.is_some_and(|at| at >= reader.tail()) {
            reader.next_batch().await?
        } else {
            let what = || match at {
                Some(at) => format!("records of {stream} from offset {at}"),
                None => format!("records of {stream}"),
            };
            let awaited =
                AwaitedResponse { what: &what, why: &|| SLOW_READ_REASONS.to_owned(), is_change: false };
            waiter.wait(awaited, reader.next_batch()).await??
        };
        let Some(batch) = batch else { break };
        for record in &batch.decode()? {
            let record = record.map_err(duramen_client::Error::from)?;
            if !batch.wanted().contains(&record.offset) {
                continue;
            }
            let written =
                if as_json { jsonl::write_ref(&mut out, &record) } else { write_line(&mut out, &record) };
            written.map_err(|error| CommandError::output(&error))?;
        }
        out.flush().map_err(|error| CommandError::output(&error))?;
    }
    Ok(())
}

/// Writes the offset, timestamp, key, value and headers, separated by tabs.
fn write_line(out: &mut impl io::Write, record: &RecordRef<'_>) -> io::Result<()> {
    let timestamp = when::format_millis(record.timestamp);
    write!(out, "{}\t{timestamp}\t", record.offset)?;
    write_bytes(out, record.key)?;
    out.write_all(b"\t")?;
    write_bytes(out, record.value)?;
    for (name, value) in record.headers() {
        write!(out, "\t{}=", output::escaped(name))?;
        write_bytes(out, value)?;
    }
    out.write_all(b"\n")
}

fn write_bytes(out: &mut impl io::Write, bytes: Option<&[u8]>) -> io::Result<()> {
    let text = bytes.map_or("-".into(), String::from_utf8_lossy);
    out.write_all(output::escaped(&text).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn from_option_parses_every_kind_of_position() {
        let now = HybridTime::from_micros(1_000_000_000_000_001);
        let cases = [
            ("earliest", ReadFrom::Earliest),
            ("tail", ReadFrom::Tail),
            ("0", ReadFrom::Offset(Offset::ZERO)),
            ("42", ReadFrom::Offset(Offset::new(42))),
            ("cursor:c 1", ReadFrom::Cursor(CursorName::parse("c 1").unwrap())),
            ("-1s", ReadFrom::Timestamp(999_999_999_001)),
            ("1970-01-01T00:00:01Z", ReadFrom::Timestamp(1000)),
        ];
        for (text, expected) in cases {
            assert_eq!(from(text, now).unwrap(), expected, "{text}");
        }
        for text in ["", "cursor:", "head", "-1", "1.5"] {
            assert_eq!(from(text, now).unwrap_err().exit, crate::error::USAGE, "{text}");
        }
    }
}
