//! The `append` command, which appends each input line as a record and reports progress.

mod fates;
mod plan;
mod progress;
mod targets;

use std::collections::VecDeque;

use bytesize::ByteSize;
use duramen_client::{AckFuture, Appended, Client, Error};
use duramen_types::access::is_reserved;
use duramen_types::batch::Record;
use duramen_types::{Acknowledgement, Clock as _, SystemClock, counted};
use futures::{FutureExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio::sync::mpsc::{self, error::TryRecvError};

use self::fates::{Fate, Fates};
pub use self::plan::Plan;
use self::progress::Progress;
use self::targets::{Place, Targets};
use crate::catalogue::{ensure_stream, ensure_tenant};
use crate::failure::Failure;
use crate::input::{Chunk, Input, Lines};
use crate::output;
use crate::wait::{Awaited, Patience, Silence};

/// The limit on the total input size of unacknowledged records, in bytes.
const HELD: u64 = 64 << 20;

/// The maximum number of streams that are created concurrently.
const CREATED_AT_ONCE: usize = 64;

/// The possible reasons for a late response, as shown to the user.
const BUSY: &str = "the node is busy, holds the tenant to a limit, waits for its disk, for other nodes or for `token \
                    accept-restored`, or can't be reached";

/// A record that was handed to an appender and is not acknowledged yet.
#[derive(Debug)]
struct Waiting {
    line: u64,
    bytes: u64,
    /// The index of the record's stream in [`Targets`].
    target: usize,
    ack: AckFuture,
}

/// A record that was parsed from a line, and its destination.
struct Next {
    bytes: u64,
    /// `None` means the stream that was named on the command line.
    to: Option<Place>,
    record: Record,
}

/// The run stopped after a failure. No more input is read, and the outcome of every in-flight record has been recorded.
struct Stopped;

struct Run<'a> {
    client: &'a Client,
    plan: &'a Plan,
    input: String,
    clock: SystemClock,
    targets: Targets,
    waiting: VecDeque<Waiting>,
    /// The total input size of the records in `waiting`, in bytes.
    held: u64,
    patience: Patience,
    /// The time since the last response, or since a response became due.
    silence: Silence,
    progress: Progress,
    fates: Fates,
    /// The number of the last line that was processed: appended, in flight, skipped or failed.
    line: u64,
    /// The number of the last line that was read.
    read: u64,
    /// Whether the first plain line contains a carriage return. If it is the only line, the file probably uses CR as its line ending.
    has_inner_cr: bool,
    /// The number of plain lines whose record ends with a carriage return.
    ends_in_cr: usize,
    /// The number of lines that were skipped because they belong to reserved streams.
    reserved: u64,
    records: u64,
    bytes: u64,
}

/// Appends every input line and prints a summary.
pub async fn run(client: &Client, plan: Plan, patience: Patience, as_json: bool) -> Result<(), Failure> {
    let input = Input::open(plan.file.as_deref(), plan.shape.lines())?;
    let mut run = Run {
        client,
        plan: &plan,
        input: input.name,
        clock: SystemClock::new(),
        targets: Targets::default(),
        waiting: VecDeque::new(),
        held: 0,
        patience,
        silence: Silence::begin(),
        progress: Progress::new(input.size, as_json),
        fates: Fates::default(),
        line: 0,
        read: 0,
        has_inner_cr: false,
        ends_in_cr: 0,
        reserved: 0,
        records: 0,
        bytes: 0,
    };
    // The result of `work` can be ignored, because the cause of a stop is recorded in `fates`.
    let mut chunks = input.chunks;
    let _ = run.work(&mut chunks).await;
    let is_end = run.line == run.read && matches!(chunks.try_recv(), Err(TryRecvError::Disconnected));
    run.progress.finish();
    if is_end && run.line == 1 && run.has_inner_cr && !as_json {
        eprintln!(
            "note: {} has carriage returns and no line feed, so it is one record; `tr '\\r' '\\n'` makes lines of it",
            run.input
        );
    } else if run.ends_in_cr > 0 && !as_json {
        eprintln!(
            "note: the carriage return at the end of a line stays in its record ({} times in {}); `tr -d '\\r'` removes them all",
            run.ends_in_cr, run.input
        );
    }
    if run.reserved > 0 && !as_json {
        eprintln!("note: tokens and the audit trail are not imported ({} of the lines)", run.reserved);
    }
    run.summarise(as_json)?;
    run.fates.verdict((!is_end).then_some(run.line + 1))
}

impl Run<'_> {
    async fn work(&mut self, chunks: &mut mpsc::Receiver<Chunk>) -> Result<(), Stopped> {
        if let Some(stream) = &self.plan.stream {
            self.targets.add((self.client.tenant().clone(), stream.clone()));
        }
        loop {
            // Process acknowledgements while waiting for input.
            let chunk = tokio::select! {
                biased;
                chunk = chunks.recv() => chunk,
                ack = self.next_ack() => {
                    self.settle(ack).await?;
                    continue;
                }
            };
            match chunk {
                Some(Ok(lines)) => self.append_all(lines).await?,
                Some(Err(error)) => {
                    let failure = Failure::failed("input", error.to_string(), "correct the input");
                    let line = self.line + 1;
                    return self.stop(line, failure.at(&self.place(line))).await;
                }
                None => break,
            }
        }
        while !self.waiting.is_empty() {
            let ack = self.next_ack().await;
            self.settle(ack).await?;
        }
        Ok(())
    }

    /// Appends the lines in order, after concurrently creating the streams that they name.
    async fn append_all(&mut self, lines: Vec<Vec<u8>>) -> Result<(), Stopped> {
        if self.plan.shape.lines() == Lines::Plain {
            self.has_inner_cr |= self.line == 0 && lines.first().is_some_and(|line| line.contains(&b'\r'));
            self.ends_in_cr += lines.iter().filter(|line| line.last() == Some(&b'\r')).count();
        }
        self.read = self.line + lines.len() as u64;
        let (mut records, mut wrong) = (Vec::with_capacity(lines.len()), None);
        for (text, line) in lines.into_iter().zip(self.line + 1..) {
            match self.record(text) {
                Ok(next) => records.push((line, next)),
                Err(failure) => {
                    wrong = Some((line, failure));
                    break;
                }
            }
        }
        let named = records.iter().filter_map(|(line, next)| Some((*line, next.as_ref()?.to.as_ref()?)));
        let new = self.targets.unknown(named);
        // If a stream can't be created, stop at the first line that names it. That line precedes any malformed line.
        let stopped = self.create(new).await.or(wrong);
        let stop_at = stopped.as_ref().map(|(line, _)| *line);
        for (line, next) in records.into_iter().take_while(|(line, _)| Some(*line) != stop_at) {
            if let Some(next) = next {
                self.append(line, next).await?;
            }
            self.line = line;
            while let Some(Some(ack)) = self.waiting.front_mut().map(|front| (&mut front.ack).now_or_never())
            {
                self.settle(Ok(ack)).await?;
            }
        }
        match stopped {
            Some((line, failure)) => self.stop(line, failure.at(&self.place(line))).await,
            None => Ok(()),
        }
    }

    /// Parses a line into a record and its destination. Returns `None` for a blank JSON line and for a line of a reserved stream.
    fn record(&mut self, text: Vec<u8>) -> Result<Option<Next>, Failure> {
        let bytes = text.len() as u64 + 1;
        let now = i64::try_from(self.clock.now().as_micros() / 1000).unwrap_or(i64::MAX);
        let record = self.plan.shape.record(text, now);
        let record = record.map_err(|reason| Failure::failed("input", reason, "correct the line"))?;
        let Some((named, record)) = record else { return Ok(None) };
        let to = self.plan.destination(named, self.client.tenant())?;
        let is_skipped = to.as_ref().is_some_and(|(tenant, stream)| is_reserved(tenant, stream));
        self.reserved += u64::from(is_skipped);
        Ok((!is_skipped).then_some(Next { bytes, to, record }))
    }

    /// Creates the streams that lines name for the first time, and their tenants. On failure, returns the first line whose stream could not
    /// be created.
    async fn create(&mut self, new: Vec<(u64, Place)>) -> Option<(u64, Failure)> {
        let client = self.client;
        let (mut streams, mut failed) = (Vec::new(), None);
        let mut tenants = vec![client.tenant().clone()];
        if self.waiting.is_empty() {
            self.silence.broken();
        }
        for (line, place) in new {
            let tenant = &place.0;
            if !tenants.contains(tenant) && !self.targets.has_tenant(tenant) {
                if let Err(failure) =
                    self.created(&format!("tenant {tenant}"), ensure_tenant(client, tenant)).await
                {
                    failed = Some((line, failure));
                    break;
                }
                tenants.push(tenant.clone());
            }
            streams.push((line, place));
        }
        let lines: Vec<(u64, String)> =
            streams.iter().map(|(line, (_, name))| (*line, format!("stream {name}"))).collect();
        let mut created = futures::stream::iter(streams)
            .map(|(_, place)| async move {
                let created = ensure_stream(&client.with_tenant(place.0.clone()), &place.1).await;
                created.map(|()| place)
            })
            .buffered(CREATED_AT_ONCE);
        for (line, what) in lines {
            let next = async { created.next().await.expect("there is an answer for each") };
            match self.created(&what, next).await {
                Ok(place) => self.targets.add(place),
                Err(failure) => return Some((line, failure)),
            }
        }
        failed
    }

    /// Waits for the creation of a tenant or stream, subject to the timeout.
    async fn created<T>(
        &mut self,
        what: &str,
        created: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Failure> {
        let what = || format!("the creation of {what}");
        let awaited = Awaited { what: &what, why: &|| BUSY.to_owned(), is_change: true };
        let created = self.patience.wait_on(&mut self.silence, awaited, created).await?;
        self.silence.broken();
        Ok(created?)
    }

    async fn append(&mut self, line: u64, next: Next) -> Result<(), Stopped> {
        let target = match &next.to {
            None => 0,
            Some(place) => self.targets.number(place).expect("a stream that a line names was created before"),
        };
        while !self.waiting.is_empty() && (self.held > HELD || !self.targets.make_room(target)) {
            let ack = self.next_ack().await;
            self.settle(ack).await?;
        }
        if self.waiting.is_empty() {
            self.silence.broken();
        }
        let (client, options) = (self.client, &self.plan.options);
        let appender = self.targets.appender(target, line, |(tenant, stream)| {
            let open = if options.idempotent { Client::halting_appender } else { Client::appender };
            open(&client.with_tenant(tenant.clone()), stream, options.clone())
        });
        let what = || format!("room for line {line} of {} among the records without an answer", self.input);
        let why = || match appender.trouble() {
            Some(error) => error.to_string(),
            None => "the node is slow, waits for the archive, or can't be reached".to_owned(),
        };
        let awaited = Awaited { what: &what, why: &why, is_change: true };
        let taken = self.patience.wait_on(&mut self.silence, awaited, appender.append(&next.record)).await;
        let failure = match taken {
            Ok(Ok(ack)) => {
                if self.waiting.is_empty() {
                    self.silence.broken();
                }
                self.targets.sent(target);
                self.held += next.bytes;
                self.waiting.push_back(Waiting { line, bytes: next.bytes, target, ack });
                return Ok(());
            }
            Ok(Err(error)) => Failure::from(error).of_one_record().at(&self.place(line)),
            Err(failure) => failure,
        };
        self.stop(line, failure).await
    }

    /// Waits for the acknowledgement of the oldest in-flight record. Never completes if no record is in flight.
    async fn next_ack(&mut self) -> Result<Result<Appended, Error>, Failure> {
        let count = self.waiting.len();
        let Some(front) = self.waiting.front_mut() else { return std::future::pending().await };
        let (input, line, target) = (&self.input, front.line, front.target);
        let what = || match count {
            1 => format!("the answer to line {line} of {input}"),
            _ => format!("the answer to {count} records, from line {line} of {input} on"),
        };
        let why = || match (self.targets.trouble(target), self.plan.options.acknowledgement) {
            (Some(error), _) => error.to_string(),
            (None, Some(Acknowledgement::Archived)) => {
                "an append is acknowledged once the archive has it, which is not so yet".to_owned()
            }
            _ => BUSY.to_owned(),
        };
        let awaited = Awaited { what: &what, why: &why, is_change: true };
        self.patience.wait_on(&mut self.silence, awaited, &mut front.ack).await
    }

    /// Records the outcome of the oldest in-flight record. After a failure, also waits for all other in-flight records and stops the run.
    async fn settle(&mut self, ack: Result<Result<Appended, Error>, Failure>) -> Result<(), Stopped> {
        self.book(ack);
        if !self.fates.has_failed() {
            return Ok(());
        }
        self.settle_all().await;
        Err(Stopped)
    }

    async fn settle_all(&mut self) {
        while !self.waiting.is_empty() {
            let ack = self.next_ack().await;
            self.book(ack);
        }
    }

    /// Stops the run at a line that can't be appended, once the outcomes of all earlier lines are known.
    async fn stop(&mut self, line: u64, failure: Failure) -> Result<(), Stopped> {
        self.settle_all().await;
        self.fates.failed(line, Fate::Missing, || failure);
        self.line = line;
        Err(Stopped)
    }

    fn book(&mut self, ack: Result<Result<Appended, Error>, Failure>) {
        let ack = match ack {
            Ok(ack) => ack,
            Err(silence) => {
                // The wait timed out, so give up on all in-flight records. Their outcomes are unknown.
                let mut silence = Some(silence);
                for waiting in std::mem::take(&mut self.waiting) {
                    let why = || silence.take().expect("it is the reason of the first one only");
                    self.fates.failed(waiting.line, Fate::Unknown, why);
                }
                return;
            }
        };
        let Some(waiting) = self.waiting.pop_front() else { return };
        self.silence.broken();
        self.held = self.held.saturating_sub(waiting.bytes);
        self.targets.answered(waiting.target, ack.as_ref().ok());
        match ack {
            Ok(_) => {
                self.fates.appended();
                self.records += 1;
                self.bytes += waiting.bytes;
                self.progress.show(self.records, self.bytes, self.clock.monotonic());
            }
            Err(error) => {
                let fate = match error.may_have_had_effect() {
                    _ if error.is_appended() => Fate::NotArchived,
                    true => Fate::Unknown,
                    false => Fate::Missing,
                };
                let place = self.place(waiting.line);
                self.fates.failed(waiting.line, fate, || Failure::from(error).of_one_record().at(&place));
            }
        }
    }

    fn place(&self, line: u64) -> String {
        format!("line {line} of {}", self.input)
    }

    fn summarise(&self, as_json: bool) -> Result<(), Failure> {
        let seconds = self.clock.monotonic().as_secs_f64().max(0.001);
        let (records_per_second, bytes_per_second) = rates(self.records, self.bytes, seconds);
        // With `--all`, lines may name different tenants, so the stream names include the tenant.
        let targets = self.targets.by_name(|(tenant, stream)| {
            if self.plan.all { format!("{tenant}/{stream}") } else { stream.to_string() }
        });
        if as_json {
            let streams: serde_json::Map<String, Value> =
                targets.into_iter().map(|(name, target)| (name, target.document())).collect();
            return output::json(&json!({
                "records": self.records,
                "bytes": self.bytes,
                "seconds": seconds,
                "records_per_second": records_per_second,
                "bytes_per_second": bytes_per_second,
                "streams": streams,
            }));
        }
        let provisional: u64 = targets.values().map(|target| target.provisional).sum();
        let rows = targets.into_iter().map(|(name, target)| {
            let (first, next) = target.offsets();
            vec![name, target.records.to_string(), first, next]
        });
        output::table(&["stream", "records", "first offset", "next offset"], rows.collect())?;
        if provisional > 0 {
            output::line(&format!(
                "provisional: {} answered before replication",
                counted(provisional, "record")
            ))?;
        }
        output::line(&format!(
            "{}, {} in {seconds:.1} s ({records_per_second} records/s, {}/s)",
            counted(self.records, "record"),
            ByteSize(self.bytes),
            ByteSize(bytes_per_second),
        ))
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a rate for people, rounded down"
)]
fn rates(records: u64, bytes: u64, seconds: f64) -> (u64, u64) {
    ((records as f64 / seconds) as u64, (bytes as f64 / seconds) as u64)
}
