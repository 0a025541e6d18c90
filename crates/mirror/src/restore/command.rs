//! The command line that `duramenctl mirror restore` and `duramen-restore kafka` share.

mod map_file;
mod report;

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;

use clap::Args;
use duramen_client::when;
use duramen_text::progress::CountDisplay;
use duramen_types::{Clock as _, HybridTime, StreamName, SystemClock, counted};
use serde_json::Value;
use wildmatch::WildMatch;

use self::map_file::MapFile;
use super::cancel::{self, Cancellation};
use super::job::{Job, Observer};
use super::progress::Mode;
use super::request::Request;
use super::{MappedRange, RestoreOptions, plan};
use crate::{Backup, Config, Error, Result, TopicPattern};

/// The arguments of a restore, except for its point in time.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Configuration file or client.properties of the Kafka cluster to write to.
    file: PathBuf,
    /// Topics to restore, as names or with the wildcards * and ?.
    #[arg(required = true)]
    topics: Vec<TopicPattern>,
    /// Topics to leave out; repeatable.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<TopicPattern>,
    /// Name of the topic on Kafka [default: the same name].
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<StreamName>,
    /// Also create the missing ACLs of these topics and their groups, or all ACLs for '*'.
    #[arg(long, conflicts_with_all = ["new_name", "groups_only"])]
    acls: bool,
    /// Record timestamp at which each partition ends, for a mirror that was lagging. A number is in milliseconds.
    #[arg(long, value_name = "TIMESTAMP", value_parser = when::parse_millis, conflicts_with = "groups_only")]
    before_timestamp: Option<i64>,
    /// Delete the records that the topic has on Kafka.
    #[arg(long, group = "action")]
    truncate: bool,
    /// End each partition at its original offset, so that the checkpoints of Flink and Spark stay usable.
    #[arg(long, group = "action")]
    keep_offsets: bool,
    /// Add the records that Kafka has lost to a topic that is in use, and change no group.
    #[arg(long, group = "action", conflicts_with = "replication_factor")]
    append: bool,
    /// Write only the offsets of the groups that match, into the topics that the mirror still follows.
    #[arg(long, group = "action", value_name = "PATTERN")]
    #[arg(conflicts_with_all = ["new_name", "no_groups", "replication_factor", "settings", "map"])]
    groups_only: Option<String>,
    /// Abandon the unfinished restores of these topics.
    #[arg(long, conflicts_with = "groups_only")]
    cancel: bool,
    /// Point in time of the group offsets [default: the latest at which groups skip no record].
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = time)]
    #[arg(conflicts_with_all = ["no_groups", "append"])]
    groups_as_of: Option<HybridTime>,
    /// Leave the offsets of all groups unchanged.
    #[arg(long)]
    no_groups: bool,
    /// Restore even an incomplete copy, and let --truncate delete records that were never copied.
    #[arg(long)]
    force: bool,
    /// Number of replicas of a new topic [default: the original number].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..1000))]
    replication_factor: Option<u16>,
    /// Topic setting to change. An empty value omits the setting.
    #[arg(long = "set", value_name = "NAME=VALUE", value_parser = setting)]
    settings: Vec<(String, String)>,
    /// CSV file that gets the new offset of every record.
    #[arg(long, value_name = "FILE")]
    map: Option<PathBuf>,
    /// Check the plan against Kafka and show it, but change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Don't ask for confirmation.
    #[arg(long, short)]
    yes: bool,
}

fn setting(text: &str) -> std::result::Result<(String, String), &'static str> {
    text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).ok_or("expected NAME=VALUE")
}

fn time(text: &str) -> std::result::Result<HybridTime, String> {
    when::parse(text, SystemClock::new().now()).map_err(|error| error.to_string())
}

impl RestoreArgs {
    fn request(&self, as_of: Option<(HybridTime, String)>) -> Request {
        let options = RestoreOptions {
            as_of,
            new_name: self.new_name.clone(),
            before_timestamp: self.before_timestamp,
            truncate: self.truncate,
            skips_groups: self.no_groups,
            force: self.force,
            replication_factor: self.replication_factor,
            settings: self.settings.iter().cloned().collect(),
        };
        let mode = match (self.append, self.keep_offsets) {
            (true, _) => Mode::Append,
            (_, true) => Mode::KeepOffsets,
            _ => Mode::Replace,
        };
        Request {
            excluded: self.exclude.clone(),
            mode,
            only_groups: self.groups_only.as_deref().map(WildMatch::new),
            groups_as_of: self.groups_as_of,
            restores_acls: self.acls,
            ..Request::new(self.topics.clone(), options)
        }
    }
}

#[derive(Debug)]
enum Work {
    Restore(Box<Job>),
    Cancel(Vec<Cancellation>),
}

/// A planned command. The caller shows the plan, asks any question, runs the command, and shows the result.
#[derive(Debug)]
pub struct RestoreCommand<'a> {
    args: &'a RestoreArgs,
    work: Work,
    /// The warnings of the plan, which the result doesn't repeat.
    planned_warnings: Vec<String>,
}

impl<'a> RestoreCommand<'a> {
    /// Changes nothing. `as_of` is the point in time with the text that has given it, or `None` for the backup's latest time.
    pub async fn plan(
        args: &'a RestoreArgs,
        backup: Rc<dyn Backup>,
        as_of: Option<(HybridTime, String)>,
    ) -> Result<Self> {
        let config = Config::read(&args.file)?;
        let request = args.request(as_of);
        if args.cancel {
            let work = Work::Cancel(Box::pin(cancel::plan(&config, &request)).await?);
            return Ok(Self { args, work, planned_warnings: Vec::new() });
        }
        args.map.as_deref().map(MapFile::check).transpose()?;
        let job = Box::pin(plan::prepare(backup, &config, request)).await?;
        Ok(Self { args, planned_warnings: report::warnings(&job), work: Work::Restore(Box::new(job)) })
    }

    pub fn plan_text(&self) -> String {
        report::text(match &self.work {
            Work::Restore(job) => report::plan(job),
            Work::Cancel(cancellations) => report::cancellation(cancellations, false),
        })
    }

    /// What the operator must confirm before the command runs.
    pub fn question(&self) -> Option<String> {
        let job = match &self.work {
            _ if self.args.dry_run || self.args.yes => return None,
            Work::Cancel(_) => return Some("Abandon these restores?".to_owned()),
            Work::Restore(job) => job,
        };
        let mut questions = Vec::new();
        for topic in job.topics.iter().filter(|topic| topic.plan.truncated_offsets > 0) {
            questions.push(format!("Delete the records of {} on Kafka?", topic.plan.topic));
        }
        if job.request.only_groups.is_some() {
            questions.push("Replace the offsets of these groups on Kafka?".to_owned());
        }
        if let Some(acls) = job.acls.as_ref().filter(|acls| !acls.missing.is_empty()) {
            let bindings = counted(acls.missing.len(), "ACL");
            questions
                .push(format!("Do these principals mean the same users on this cluster? Create {bindings}?"));
        }
        Some(questions.join(" ")).filter(|question| !question.is_empty())
    }

    /// After an error, the topics on Kafka may be incomplete. With `is_quiet`, it shows its progress only on a terminal.
    pub async fn run(&mut self, is_quiet: bool) -> Result {
        let job = match &mut self.work {
            _ if self.args.dry_run => return Ok(()),
            Work::Restore(job) => job,
            Work::Cancel(cancellations) => {
                for cancellation in cancellations {
                    Box::pin(cancellation.apply()).await?;
                }
                return Ok(());
            }
        };
        let map = MapFile::create(self.args.map.as_deref(), job.request.single_topic().is_none())?;
        let display = CountDisplay::new("wrote and verified", "offsets", is_quiet);
        let total = job.offsets_to_write() + job.topics.iter().map(|topic| topic.plan.offsets).sum::<u64>();
        let done = Cell::new(0);
        let advance = |offsets| {
            done.update(|done| done + offsets);
            display.show(done.get().min(total), total);
        };
        let verified = |topic: &StreamName, range: MappedRange| {
            advance(range.source.end.since(range.source.start));
            map.write(topic, &range)
        };
        Box::pin(job.run(&Observer { written: &advance, verified: &verified })).await
    }

    /// The advice for an error of [`Self::run`].
    pub fn advice_after(&self, error: &Error) -> String {
        let (_, advice) = error.code_and_advice();
        match (&self.work, error) {
            (Work::Cancel(_), _) => format!("repeat the command to finish it; {advice}"),
            (_, Error::Rejected { .. }) => format!("the restore is incomplete; {advice}"),
            _ => format!("the restore is incomplete, and the same command continues it; {advice}"),
        }
    }

    pub fn result_text(&self) -> String {
        report::text(match &self.work {
            _ if self.args.dry_run => vec!["This was a dry run, so nothing was changed.".to_owned()],
            Work::Restore(job) => report::result(job, &self.planned_warnings),
            Work::Cancel(cancellations) => report::cancellation(cancellations, true),
        })
    }

    /// The output of `--json`: one document for each topic, and one for the ACLs.
    pub fn documents(&self) -> Vec<Value> {
        match &self.work {
            Work::Restore(job) => report::documents(job, self.args.dry_run),
            Work::Cancel(cancellations) => report::cancellation_documents(cancellations, self.args.dry_run),
        }
    }

    /// Fails if the finished restore needs the operator's attention.
    pub fn check_result(&self) -> Result {
        match &self.work {
            Work::Restore(job) if !self.args.dry_run => job.check_no_foreign_records(),
            _ => Ok(()),
        }
    }
}
