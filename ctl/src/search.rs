//! The `search` command. The matches go to standard output, and the progress and summary to standard error.

use std::time::Duration;

use duramen_client::{Client, ErrorCode, FoundRecord, SearchOptions, SearchPage, when};
use duramen_types::{StreamName, counted};
use serde_json::json;

use crate::catalog::{as_of_just_before, suggested};
use crate::cli::{ReadFormat, SearchArgs};
use crate::connection::Connection;
use crate::error::{CommandError, OLD_NODE_ADVICE};
use crate::progress::Progress;
use crate::read::{SLOW_READ_REASONS, choose_format, print_found};
use crate::transaction::{HeldRecords, find_held_records};
use crate::wait::{AwaitedResponse, ResponseWaiter};

/// Requests one page.
pub async fn page(
    client: &Client,
    topic: &StreamName,
    options: &SearchOptions,
    waiter: &ResponseWaiter,
) -> Result<SearchPage, CommandError> {
    let what = || format!("records of {topic}");
    let awaited = AwaitedResponse { what: &what, why: &|| SLOW_READ_REASONS.to_owned(), is_change: false };
    let page = waiter.wait(awaited, client.search(topic, options)).await?;
    page.map_err(|error| CommandError::from(error).with_advice_for(ErrorCode::Internal, OLD_NODE_ADVICE))
}

struct Search<'a> {
    args: &'a SearchArgs,
    to: &'a Connection,
    /// Its `page` continues after the printed records.
    options: SearchOptions,
    first: Option<FoundRecord>,
    is_trimmed: bool,
    /// Why matches may be missing.
    incomplete: Option<String>,
    held: Option<HeldRecords>,
    matches: u64,
    searched: u64,
    total: u64,
}

pub async fn run(
    client: &Client,
    args: &SearchArgs,
    to: &Connection,
    waiter: ResponseWaiter,
) -> Result<(), CommandError> {
    let format = choose_format(args.format, to.as_json)?;
    let mut search = Search {
        args,
        to,
        options: options(args),
        first: None,
        is_trimmed: false,
        incomplete: None,
        held: None,
        matches: 0,
        searched: 0,
        total: 0,
    };
    let result = tokio::select! {
        result = search.print_matches(client, format, &waiter) => result,
        Ok(()) = tokio::signal::ctrl_c() => Err(CommandError::failed("interrupted", "stopped searching", "the results are incomplete")),
    };
    if result.is_ok() && args.as_of.is_none() {
        search.held = find_held_records(client, &args.topic).await;
    }
    if result.is_ok() || search.total > 0 {
        search.summarise();
    }
    let advice = "check the name with `duramenctl stream list`; to search a deleted topic, add --as-of TIME";
    result.map_err(|error| error.with_advice_for(ErrorCode::UnknownStream, advice))?;
    search.incomplete.map_or(Ok(()), |reason| {
        let what = format!("matches may be missing, because {}", crate::output::visible(&reason));
        Err(CommandError::failed(
            "not_decoded",
            what,
            "check the registry, list invalid records with --undecodable, or search the bytes without --decode",
        ))
    })
}

fn options(args: &SearchArgs) -> SearchOptions {
    let mut options = SearchOptions::default();
    options.key = args.key.clone().map(Into::into).or_else(|| args.key_hex.clone());
    options.header = args.header.as_deref().map(|header| match header.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned().into())),
        None => (header.to_owned(), None),
    });
    options.contains = args.contains.clone().map(Into::into);
    options.regex.clone_from(&args.regex);
    options.decode = args.decode;
    options.undecodable = args.undecodable;
    options.compacted = args.compacted;
    options.since = args.since;
    options.before = args.before;
    options.as_of = args.as_of;
    options.page.clone_from(&args.token);
    options
}

impl Search<'_> {
    async fn print_matches(
        &mut self,
        client: &Client,
        format: ReadFormat,
        waiter: &ResponseWaiter,
    ) -> Result<(), CommandError> {
        let progress = Progress::new("searched", "records", self.to.as_json);
        loop {
            self.options.limit = self.args.limit.and_then(|limit| u32::try_from(limit - self.matches).ok());
            let page = page(client, &self.args.topic, &self.options, waiter).await?;
            progress.suspend(|| print_found(&page.records, format, true))?;
            self.matches += page.records.len() as u64;
            self.first = self.first.take().or(page.records.into_iter().next());
            self.is_trimmed |= page.is_trimmed;
            self.incomplete = self.incomplete.take().or(page.incomplete);
            self.searched = page.searched_records;
            self.total = page.total_records;
            self.options.page = page.next;
            if self.options.page.is_none() || Some(self.matches) == self.args.limit {
                return Ok(());
            }
            progress.show(self.searched, self.total);
        }
    }

    fn summarise(&self) {
        let Self { matches, searched, total, .. } = *self;
        let token = &self.options.page;
        // A continued or incomplete search may have had earlier matches.
        let first = self.first.as_ref().filter(|_| self.args.token.is_none() && self.incomplete.is_none());
        if self.to.as_json {
            let original = first.filter(|first| !first.is_restored && !self.args.compacted);
            let just_before = original.map(|first| when::format(first.time.before(Duration::from_micros(1))));
            let summary = json!({
                "matches": matches,
                "searched_records": searched,
                "total_records": total,
                "just_before": just_before,
                "restored": first.is_some_and(|first| first.is_restored),
                "trimmed": self.is_trimmed,
                "held_records": self.held.as_ref().map(|held| held.count),
                "continue": token,
            });
            return eprintln!("{summary}");
        }
        eprintln!("found {} after searching {searched} of {total}", counted(matches, "record"));
        self.held
            .iter()
            .for_each(|held| eprintln!("warning: the search ends early, because {}", held.message));
        token.iter().for_each(|token| eprintln!("To search the rest, add: --continue {token}"));
        match first {
            Some(first) if first.is_restored => eprintln!(
                "note: a restore has copied the first match, so the times and the order are those of the copy. For the original \
                 ones, add --as-of with a time before that restore"
            ),
            Some(_) if self.args.compacted => eprintln!(
                "note: compacted records have lost their log times. To plan a rollback, search without --compacted"
            ),
            // Other partitions may have earlier matches.
            Some(_) if self.args.topic.is_system() => {}
            Some(first) => {
                let options = format!("{} --replace --dry-run", as_of_just_before(first.time));
                let command = suggested("stream restore", &self.args.topic, &options, self.to);
                eprintln!("To plan a rollback to just before the first of them:\n  {command}");
                eprintln!("With --revert instead of --replace, Kafka clients can keep running.");
                let since = format!("--topic={} --since {}", self.args.topic, when::format(first.time));
                eprintln!(
                    "To see who has consumed records from then on:\n  duramenctl group list {since}{}",
                    self.to.repeated_flags
                );
                if self.is_trimmed {
                    eprintln!(
                        "warning: that rollback also undoes later trims, whose records were not searched. First check that this \
                         search finds nothing with {}",
                        as_of_just_before(first.time)
                    );
                }
            }
            None if matches == 0 && total > 0 && !self.args.decode && !self.args.undecodable => {
                eprintln!("note: this searched the bytes. For Avro, Protobuf or integer keys, add --decode")
            }
            None => {}
        }
    }
}
