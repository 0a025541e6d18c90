//! The `read` command, which prints records as lines.

mod by_search;
mod found;

use std::collections::VecDeque;
use std::io::{self, IsTerminal as _, Write as _};
use std::ops::Range;

use duramen_client::{Client, Error, ErrorCode, ReadFrom, ReadOptions, Reader, jsonl, when};
use duramen_types::{Clock as _, CursorName, HybridTime, Offset, ReadView, StreamName, SystemClock, counted};

pub use self::found::print_found;
use crate::catalog::DESCRIBE_TIMEOUT;
use crate::cli::{ReadArgs, ReadFormat};
use crate::error::CommandError;
use crate::wait::{AwaitedResponse, ResponseWaiter};
use crate::{output, topic};

/// The possible reasons for a slow read, as shown to the user.
pub const SLOW_READ_REASONS: &str = "the node may be busy, fetching old records from the archive, rate-limiting the tenant, \
                                 or without a leader for the shard";

const FROM_ADVICE: &str = "use an offset, earliest, latest (or tail), -10 for the last 10 records, cursor:NAME, or a time such as -15m";

/// How often a read of the last N records starts again because a concurrent trim deleted its first record.
const MAX_RESTARTS_AFTER_TRIM: usize = 3;

/// The value of `--from`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    At(ReadFrom),
    /// This many records before the tail, or the first readable record if there are fewer.
    Last(u64),
}

impl Start {
    pub fn parse(text: &str, now: HybridTime) -> Result<Self, CommandError> {
        let invalid =
            |error: &dyn std::fmt::Display| CommandError::usage(format!("--from: {error}"), FROM_ADVICE);
        let from = match text {
            "earliest" => ReadFrom::Earliest,
            "latest" | "tail" => ReadFrom::Tail,
            _ => {
                if let Some(name) = text.strip_prefix("cursor:") {
                    ReadFrom::Cursor(CursorName::parse(name).map_err(|error| invalid(&error))?)
                } else if let Ok(offset) = text.parse::<Offset>() {
                    ReadFrom::Offset(offset)
                } else if let Ok(count @ ..=-1) = text.parse::<i64>() {
                    // `-0` doesn't match. It is the only duration that needs no unit, and means now.
                    return Ok(Self::Last(count.unsigned_abs()));
                } else {
                    // Explain a malformed time only if the text starts like one.
                    let is_time = text.starts_with(|c: char| c == '-' || c.is_ascii_digit());
                    let time = when::parse(text, now).map_err(|error| match is_time {
                        true => invalid(&error),
                        false => invalid(&format!("{text:?} is not a position")),
                    })?;
                    // Round up to a whole millisecond.
                    ReadFrom::Timestamp(i64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(i64::MAX))
                }
            }
        };
        Ok(Self::At(from))
    }
}

/// The validated arguments of `read`.
#[derive(Debug)]
pub struct Request {
    stream: StreamName,
    /// Whether `--partition` has selected the stream.
    has_partition: bool,
    all_partitions: bool,
    decode: bool,
    view: ReadView,
    start: Start,
    /// The other options. Their `from` is unused.
    options: ReadOptions,
    format: ReadFormat,
}

impl Request {
    pub fn new(args: &ReadArgs, as_json: bool) -> Result<Self, CommandError> {
        let format = choose_format(args.format, as_json)?;
        let start = Start::parse(&args.from, SystemClock::new().now())?;
        let as_of = args.as_of.as_deref().map(parse_as_of).transpose()?;
        let options =
            ReadOptions { limit_records: args.limit, follow: args.follow, as_of, ..ReadOptions::default() };
        if args.partition.is_some() || args.all_partitions {
            topic::require_topic(
                if args.all_partitions { "--all-partitions" } else { "--partition" },
                &args.stream,
            )?;
        }
        let stream = args.stream.partition(args.partition.unwrap_or(0));
        Ok(Self {
            stream,
            has_partition: args.partition.is_some(),
            all_partitions: args.all_partitions,
            decode: args.decode,
            view: ReadView::compacted_if(args.compacted),
            start,
            options,
            format,
        })
    }
}

/// Combines `--format` and `--json`.
pub fn choose_format(format: Option<ReadFormat>, as_json: bool) -> Result<ReadFormat, CommandError> {
    match format {
        None | Some(ReadFormat::Json) if as_json => Ok(ReadFormat::Json),
        Some(_) if as_json => {
            Err(CommandError::usage("--json conflicts with this --format", "use only one of them"))
        }
        format => Ok(format.unwrap_or(ReadFormat::Table)),
    }
}

/// Parses the value of `--as-of`.
pub fn parse_as_of(as_of: &str) -> Result<HybridTime, CommandError> {
    when::parse(as_of, SystemClock::new().now())
        .map_err(|error| CommandError::usage(format!("--as-of: {error}"), "give a point in time in the past"))
}

/// Opens a reader at `start`, which replaces `options.from`, and waits for the node's first response.
pub async fn open(
    client: &Client,
    stream: &StreamName,
    start: &Start,
    options: &ReadOptions,
    view: ReadView,
) -> Result<Reader, Error> {
    let reader = |options| client.reader(stream, options).with_view(view);
    let count = match start {
        Start::At(from) => {
            let mut reader = reader(ReadOptions { from: from.clone(), ..options.clone() });
            return reader.start().await.map(|_| reader);
        }
        Start::Last(count) => *count,
    };
    let mut restarts = 0;
    loop {
        // An empty read at the tail reports both ends of the stream, and needs no other rights than the read itself.
        let at_tail = ReadOptions { from: ReadFrom::Tail, as_of: options.as_of, ..ReadOptions::default() };
        let mut ends = reader(at_tail);
        let tail = ends.start().await?;
        let mut count = count.min(tail.since(ends.first_readable()));
        let mut first = Offset::new(tail.get() - count);
        if count > 0 && first < ends.gaps_end() {
            let from = |offset| {
                reader(ReadOptions {
                    from: ReadFrom::Offset(offset),
                    as_of: options.as_of,
                    ..ReadOptions::default()
                })
            };
            (first, count) = last_records(from, ends.first_readable()..tail, count).await?;
        }
        let limit_records = match options.follow {
            true => options.limit_records,
            false if count == 0 => return Ok(ends),
            // Records that are appended in the meantime must not make the output longer than `count`.
            false => Some(options.limit_records.map_or(count, |limit| limit.min(count))),
        };
        let from = ReadFrom::Offset(first);
        let mut reader = reader(ReadOptions { from, limit_records, ..options.clone() });
        match reader.start().await {
            Err(error) if error.code() == ErrorCode::OutOfRange && restarts < MAX_RESTARTS_AFTER_TRIM => {
                restarts += 1
            }
            started => return started.map(|_| reader),
        }
    }
}

/// The first offset and the number of the last `count` records of a stream with gaps. Each round starts further back.
async fn last_records(
    read_from: impl Fn(Offset) -> Reader,
    offsets: Range<Offset>,
    count: u64,
) -> Result<(Offset, u64), Error> {
    let mut distance = count;
    loop {
        let start = Offset::new(offsets.end.get().saturating_sub(distance)).max(offsets.start);
        let mut reader = read_from(start);
        let mut last = VecDeque::new();
        while let Some(record) = reader.next().await?.filter(|record| record.offset < offsets.end) {
            if last.len() as u64 == count {
                last.pop_front();
            }
            last.push_back(record.offset);
        }
        if last.len() as u64 == count || start == offsets.start {
            return Ok((last.front().copied().unwrap_or(start), last.len() as u64));
        }
        distance = distance.saturating_mul(4);
    }
}

/// Prints the records.
pub async fn run(client: &Client, request: &Request, waiter: ResponseWaiter) -> Result<(), CommandError> {
    let advice = match request.options.as_of {
        None => {
            "check the name with `duramenctl stream list` or `stream history`; to read a deleted stream, add --as-of TIME"
        }
        Some(_) => "check the name and the time with `duramenctl stream list --as-of TIME`",
    };
    let printed = match request.all_partitions || request.decode {
        true => by_search::print(client, request, &waiter).await,
        false => print(client, request, waiter.allowing_throttling(client)).await,
    };
    printed.map_err(|error| error.with_advice_for(ErrorCode::UnknownStream, advice))
}

/// The note for a read that covers only the first of many partitions.
async fn partition_note(client: &Client, request: &Request, waiter: &ResponseWaiter) -> Option<String> {
    if request.has_partition || request.all_partitions {
        return None;
    }
    let as_of = request.options.as_of;
    // Describing the past can take as long as opening a read of it.
    let timeout = if as_of.is_some() { waiter.timeout / 4 } else { DESCRIBE_TIMEOUT.min(waiter.timeout / 4) };
    let note = topic::partition_note(client, &request.stream, as_of, timeout).await?;
    Some(format!("{note}. Select a partition with --partition N, or add --all-partitions"))
}

async fn print(client: &Client, request: &Request, waiter: ResponseWaiter) -> Result<(), CommandError> {
    let stream = &request.stream;
    let note = partition_note(client, request, &waiter).await;
    let why = || SLOW_READ_REASONS.to_owned();
    let what = || format!("records of {stream}");
    let opened = open(client, stream, &request.start, &request.options, request.view);
    let mut reader =
        waiter.wait(AwaitedResponse { what: &what, why: &why, is_change: false }, opened).await??;
    if let Some(note) = note {
        eprintln!("{note}");
    }
    warn_of_skipped(reader.skipped_records());
    if let Some(offset) = reader.first_undecided() {
        eprintln!(
            "note: this omits transactions that were undecided at that time. To continue in the present, read again from offset {offset}"
        );
    }
    let is_terminal = io::stdout().is_terminal();
    let mut out = io::BufWriter::with_capacity(64 << 10, io::stdout());
    loop {
        // A tailing reader that has caught up may wait indefinitely, so no timeout applies.
        let at = reader.position().unwrap_or(Offset::ZERO);
        let batch = if request.options.follow && at >= reader.tail() {
            reader.next_batch().await?
        } else {
            let what = || format!("records of {stream} from offset {at}");
            waiter
                .wait(AwaitedResponse { what: &what, why: &why, is_change: false }, reader.next_batch())
                .await??
        };
        let Some(batch) = batch else { break };
        for record in &batch.decode()? {
            let record = record.map_err(Error::from)?;
            if !batch.wanted().contains(&record.offset) {
                continue;
            }
            let written = match request.format {
                ReadFormat::Table => write_line(
                    &mut out,
                    (record.offset, record.timestamp),
                    [record.key, record.value],
                    record.headers(),
                    is_terminal,
                ),
                ReadFormat::Value => write_value(&mut out, record.value, is_terminal),
                ReadFormat::Json => jsonl::write_ref(&mut out, &record),
            };
            written.map_err(|error| CommandError::record_output(&error))?;
        }
        out.flush().map_err(|error| CommandError::record_output(&error))?;
    }
    Ok(())
}

fn warn_of_skipped(records: u64) {
    if records > 0 {
        eprintln!(
            "warning: skipped {} that a trim or the retention has deleted after the cursor; to bring trimmed \
             records back, use `duramenctl stream restore --untrim`",
            counted(records, "record")
        );
    }
}

/// Writes a value and a newline. A null value is an empty line. The bytes are unchanged, unless they could control a terminal.
pub fn write_value(out: &mut impl io::Write, value: Option<&[u8]>, is_terminal: bool) -> io::Result<()> {
    let value = value.unwrap_or_default();
    if is_terminal {
        out.write_all(output::escaped(&String::from_utf8_lossy(value)).as_bytes())
    } else {
        out.write_all(value)
    }?;
    out.write_all(b"\n")
}

/// Writes the offset, timestamp, key, value and headers, separated by tabs.
fn write_line<'a>(
    out: &mut impl io::Write,
    (offset, timestamp): (Offset, i64),
    [key, value]: [Option<&[u8]>; 2],
    headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>,
    is_terminal: bool,
) -> io::Result<()> {
    write!(out, "{offset}\t{}\t", when::format_millis(timestamp))?;
    write_field(out, key, is_terminal)?;
    out.write_all(b"\t")?;
    write_field(out, value, is_terminal)?;
    for (name, value) in headers {
        out.write_all(b"\t")?;
        if is_terminal {
            out.write_all(output::escaped(&name.replace('\\', r"\\")).replace('=', r"\=").as_bytes())?;
        } else {
            out.write_all(output::escaped_codes(name).as_bytes())?;
        }
        out.write_all(b"=")?;
        write_field(out, value, is_terminal)?;
    }
    out.write_all(b"\n")
}

/// Writes one field of a record. In a pipe, only control characters and invalid UTF-8 are escaped, so that a JSON value stays valid.
fn write_field(out: &mut impl io::Write, bytes: Option<&[u8]>, is_terminal: bool) -> io::Result<()> {
    match bytes {
        Some(bytes) if !is_terminal => bytes.utf8_chunks().try_for_each(|chunk| {
            out.write_all(output::escaped_codes(chunk.valid()).as_bytes())?;
            write!(out, "{}", chunk.invalid().escape_ascii())
        }),
        _ => write_bytes(out, bytes),
    }
}

/// Writes `-` for null, and otherwise escapes the bytes so that no two values look the same.
pub fn write_bytes(out: &mut impl io::Write, bytes: Option<&[u8]>) -> io::Result<()> {
    match bytes {
        None => out.write_all(b"-"),
        Some(b"-") => out.write_all(br"\-"),
        Some(bytes) => bytes.utf8_chunks().try_for_each(|chunk| {
            out.write_all(output::escaped(&chunk.valid().replace('\\', r"\\")).as_bytes())?;
            write!(out, "{}", chunk.invalid().escape_ascii())
        }),
    }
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
            ("latest", ReadFrom::Tail),
            ("now", ReadFrom::Timestamp(1_000_000_000_001)),
            ("-0", ReadFrom::Timestamp(1_000_000_000_001)),
            ("0", ReadFrom::Offset(Offset::ZERO)),
            ("42", ReadFrom::Offset(Offset::new(42))),
            ("cursor:c 1", ReadFrom::Cursor(CursorName::parse("c 1").unwrap())),
            ("-1s", ReadFrom::Timestamp(999_999_999_001)),
            ("1970-01-01T00:00:01Z", ReadFrom::Timestamp(1000)),
        ];
        for (text, expected) in cases {
            assert_eq!(Start::parse(text, now).unwrap(), Start::At(expected), "{text}");
        }
        assert_eq!(Start::parse("-1", now).unwrap(), Start::Last(1));
        assert_eq!(Start::parse("-250", now).unwrap(), Start::Last(250));
        for text in ["", "cursor:", "head", "-1.5", "--1", "1.5"] {
            assert_eq!(Start::parse(text, now).unwrap_err().exit, crate::error::USAGE, "{text}");
        }
    }

    #[test]
    fn different_values_are_printed_differently() {
        for (value, expected) in [
            (None, "-"),
            (Some(&b"-"[..]), r"\-"),
            (Some(b"-1"), "-1"),
            (Some(b"a\nb"), r"a\nb"),
            (Some(br"a\nb"), r"a\\nb"),
            (Some(b"\xff\xc3\xa9"), r"\xffé"),
            (Some("\u{202e}gpj.exe".as_bytes()), r"\u{202e}gpj.exe"),
        ] {
            let mut out = Vec::new();
            write_bytes(&mut out, value).unwrap();
            assert_eq!(String::from_utf8(out).unwrap(), expected);
        }
    }

    #[test]
    fn json_with_right_to_left_text_stays_valid_in_a_pipe() {
        let json = "\"\u{200f}\u{5d0}\u{2028}\\n\"";
        let mut out = Vec::new();
        write_field(&mut out, Some(format!("{json}\t").as_bytes()), false).unwrap();
        assert_eq!(String::from_utf8(out).unwrap(), format!("{json}\\t"));
    }

    #[test]
    fn values_are_escaped_only_on_a_terminal() {
        let written = |value, is_terminal| {
            let mut out = Vec::new();
            write_value(&mut out, value, is_terminal).unwrap();
            out
        };
        let value = Some(&b"\x1b[2J\xff\n"[..]);
        assert_eq!(written(value, false), b"\x1b[2J\xff\n\n");
        assert_eq!(written(value, true), "\\u{1b}[2J\u{fffd}\\n\n".as_bytes());
        assert_eq!([written(None, false), written(None, true)], [b"\n"; 2]);
    }
}
