//! The `search` command. The matches go to standard output, and the progress and summary to standard error.

use std::time::Duration;

use duramen_client::{Client, ErrorCode, FoundRecord, SearchOptions, SearchPage, when};
use duramen_text::progress::CountDisplay;
use duramen_types::{StreamName, counted};
use serde_json::json;

use crate::catalog::{as_of_just_before, suggested};
use crate::cli::{ReadFormat, SearchArgs};
use crate::connection::Connection;
use crate::error::{CommandError, OLD_NODE_ADVICE};
use crate::read::{SLOW_READ_REASONS, choose_format, print_found};
use crate::transaction::HeldRecords;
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
    /// The options of the next request, whose `page` continues after the printed records.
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
    if result.is_ok() || search.total > 0 {
        search.summarise();
    } else if !to.as_json {
        search.warn_of_held_records();
    }
    let advice = "check the name with `duramenctl stream list`; to search a deleted topic, add --as-of TIME";
    // A closed pipe ends the search without an error, but must not hide that the printed matches are incomplete.
    if let Err(error) = result
        && error.exit != 0
    {
        return Err(error.with_advice_for(ErrorCode::UnknownStream, advice));
    }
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
        let progress = CountDisplay::new("searched", "records", self.to.as_json);
        let mut is_first_page = true;
        loop {
            self.options.limit = self.args.limit.and_then(|limit| u32::try_from(limit - self.matches).ok());
            let page = page(client, &self.args.topic, &self.options, waiter).await?;
            if std::mem::take(&mut is_first_page) && self.args.as_of.is_none() {
                self.held = HeldRecords::of(client, &self.args.topic, &page).await;
            }
            self.incomplete = self.incomplete.take().or(page.incomplete);
            progress.suspend(|| print_found(&page.records, format, true))?;
            self.matches += page.records.len() as u64;
            self.first = self.first.take().or(page.records.into_iter().next());
            self.is_trimmed |= page.is_trimmed;
            self.searched = page.searched_records;
            self.total = page.total_records;
            self.options.page = page.next;
            if self.options.page.is_none() || Some(self.matches) == self.args.limit {
                return Ok(());
            }
            progress.show(self.searched, self.total);
        }
    }

    /// The first match, unless the search may have missed an earlier one.
    fn earliest_match(&self) -> Option<&FoundRecord> {
        let first = self.first.as_ref()?;
        let follows_held_records = self.held.as_ref().is_some_and(|held| held.since < first.time);
        if self.args.token.is_some() || self.incomplete.is_some() || follows_held_records {
            return None;
        }
        Some(first)
    }

    fn has_conditions(&self) -> bool {
        let SearchOptions { key, header, contains, regex, undecodable, .. } = &self.options;
        key.is_some() || header.is_some() || contains.is_some() || regex.is_some() || *undecodable
    }

    fn warn_of_held_records(&self) {
        let Some(held) = &self.held else { return };
        eprintln!("warning: the search ends early, because {}", held.describe(&self.args.topic));
        if self.earliest_match().is_none() {
            eprintln!(
                "The held records may have the first match. Search again when the transaction has ended, or add --as-of now"
            );
        }
    }

    fn summarise(&self) {
        let Self { matches, searched, total, .. } = *self;
        let token = &self.options.page;
        let first = self.earliest_match();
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
        self.warn_of_held_records();
        token.iter().for_each(|token| eprintln!("To search the rest, add: --continue {token}"));
        match first {
            Some(first) if first.is_restored => eprintln!(
                "note: a restore has copied the first match, so the times and the order are those of the copy. For the original \
                 ones, add --as-of with a time before that restore"
            ),
            Some(_) if self.args.compacted => eprintln!(
                "note: compacted records have lost their log times. To plan a revert, search without --compacted"
            ),
            // Other partitions may have earlier matches.
            Some(_) if self.args.topic.is_system() => {}
            // It only lists records of the past, such as those that a revert has discarded.
            Some(_) if self.args.as_of.is_some() && !self.has_conditions() => {}
            Some(first) => {
                let options = format!("{} --revert --dry-run", as_of_just_before(first.time));
                let command = suggested("stream restore", &self.args.topic, &options, self.to);
                eprintln!("To plan a revert to just before the first of them:\n  {command}");
                let since = format!("--topic={} --since {}", self.args.topic, when::format(first.time));
                eprintln!(
                    "To see who has consumed records from then on:\n  duramenctl group list {since}{}",
                    self.to.repeated_flags
                );
                if self.is_trimmed {
                    eprintln!(
                        "warning: trimmed records were not searched, and --replace or --linked would undo later trims. Before you use \
                         those, check that this search finds nothing with {}",
                        as_of_just_before(first.time)
                    );
                }
            }
            None if matches == 0 && total > 0 && !self.args.decode && !self.args.undecodable => {
                eprintln!(
                    "note: this searched the bytes. For Avro, Protobuf, integer keys or JSON with \\u escapes, add --decode"
                )
            }
            None => {}
        }
    }
}
