//! The `transaction` commands.

use std::collections::BTreeSet;
use std::time::Duration;

use duramen_client::{Client, ErrorCode, SearchOptions, SearchPage, TransactionInfo, when};
use duramen_types::{HybridTime, StreamName, counted};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::catalog::{PAGE_SIZE, all_pages};
use crate::cli::TransactionCommand;
use crate::confirm::confirm;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output::{self, visible};
use crate::request;

const NOTE_TIMEOUT: Duration = Duration::from_secs(1);
const LIST_ADVICE: &str = "see the open ones with `duramenctl transaction list`";

pub async fn run(client: &Client, command: &TransactionCommand, to: &Connection) -> Result<(), CommandError> {
    let result = match command {
        TransactionCommand::List => fetch(client, to).await.and_then(|open| show(&open, to)),
        TransactionCommand::Abort { id, yes } => abort(client, id, *yes, to).await,
    };
    result.map_err(|error| {
        error
            .with_advice_for(ErrorCode::Unimplemented, "upgrade all nodes to release 0.4.0")
            .with_advice_for(ErrorCode::InvalidArgument, LIST_ADVICE)
    })
}

/// Warns if an open transaction has ended a read of the topic early. The read has succeeded, so failures are ignored.
pub async fn warn_of_held_records(client: &Client, stream: &StreamName) {
    let topic = stream.topic();
    let mut options = SearchOptions::default();
    options.limit = Some(0);
    let Ok(Ok(page)) = timeout(NOTE_TIMEOUT, client.search(&topic, &options)).await else { return };
    if let Some(held) = HeldRecords::of(client, &topic, &page).await {
        eprintln!("warning: {}", held.describe(&topic));
    }
}

/// The records of a topic that open transactions hold back.
pub struct HeldRecords {
    pub count: u64,
    /// A lower bound for the log times of these records, or zero if none is known.
    pub since: HybridTime,
}

impl HeldRecords {
    /// The records that the search of this page omits, if there are any.
    pub async fn of(client: &Client, topic: &StreamName, page: &SearchPage) -> Option<Self> {
        let count = match page.held_records {
            Some(count) => count,
            None => count_in_listing(client, &topic.topic()).await?,
        };
        (count > 0).then_some(Self { count, since: page.held_since.unwrap_or_default() })
    }

    pub fn describe(&self, topic: &StreamName) -> String {
        let records = counted(self.count, "record");
        format!("an open transaction holds back {records} of {topic}; see `duramenctl transaction list`")
    }
}

/// A lower bound for the held records, for a node of release 0.4.0. The listing omits the transactions that the token doesn't cover.
async fn count_in_listing(client: &Client, topic: &StreamName) -> Option<u64> {
    let page = timeout(NOTE_TIMEOUT, client.list_transactions(PAGE_SIZE, None)).await.ok()?.ok()?;
    let held = |open: &TransactionInfo| -> u64 {
        let own = open.partitions.iter().filter(|partition| partition.topic == topic.as_str());
        own.map(|partition| partition.held_records).sum()
    };
    page.items.iter().map(held).max()
}

/// Lists the open transactions, the oldest first.
async fn fetch(client: &Client, to: &Connection) -> Result<Vec<TransactionInfo>, CommandError> {
    let pages =
        all_pages(async |page: Option<String>| client.list_transactions(PAGE_SIZE, page.as_deref()).await);
    let mut open = request(to, false, pages).await?;
    open.sort_by_key(|transaction| transaction.started);
    Ok(open)
}

fn show(open: &[TransactionInfo], to: &Connection) -> Result<(), CommandError> {
    if to.as_json {
        return open.iter().try_for_each(|transaction| output::json(&to_json(transaction)));
    }
    if open.is_empty() {
        eprintln!("no open transactions");
        return Ok(());
    }
    output::table(
        &["transactional id", "state", "started", "timeout", "holds back", "topics", "groups"],
        open.iter().map(row).collect(),
    )
}

async fn abort(client: &Client, id: &str, is_confirmed: bool, to: &Connection) -> Result<(), CommandError> {
    if !is_confirmed {
        let mut open = fetch(client, to).await?;
        open.retain(|transaction| transaction.transactional_id == id);
        if open.is_empty() {
            return Err(CommandError::failed(
                "invalid_argument",
                format!("{} has no open transaction", visible(id)),
                LIST_ADVICE,
            ));
        }
        show(&open, to)?;
        confirm(
            "abort",
            &format!("Abort the open transaction of {}, and discard its records?", visible(id)),
        )?;
    }
    let aborted = request(to, true, client.abort_transaction(id)).await?;
    if to.as_json {
        return output::json(&to_json(&aborted));
    }
    output::line(&format!(
        "aborted the transaction of {} in {}",
        visible(id),
        counted(aborted.partitions.len() as u64, "partition")
    ))
}

fn row(transaction: &TransactionInfo) -> Vec<String> {
    let TransactionInfo { transactional_id, state, started, timeout_ms, partitions, groups, .. } =
        transaction;
    let topics = BTreeSet::from_iter(partitions.iter().map(|partition| partition.topic.as_str()));
    vec![
        visible(transactional_id),
        state.clone(),
        when::format(*started),
        humantime::format_duration(Duration::from_millis((*timeout_ms).into())).to_string(),
        counted(partitions.iter().map(|partition| partition.held_records).sum::<u64>(), "record"),
        Vec::from_iter(topics).join(", "),
        visible(&groups.join(", ")),
    ]
}

fn to_json(transaction: &TransactionInfo) -> Value {
    let mut document = json!(transaction);
    document["started"] = json!(when::format(transaction.started));
    document
}
