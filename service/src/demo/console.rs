//! `duramen demo --ui`: a node with a short history and some mistakes, for exploring the web console.

use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use duramen_archive::{Depth, Random, Store, StoreOptions};
use duramen_client::{AppendOptions, Client};
use duramen_restore_core::VerifyOptions;
use duramen_types::{Clock, CursorName, HybridTime, Offset, RestorePointName, SystemClock};
use tokio::signal::unix::{SignalKind, signal};

use super::input::Input;
use super::node::DemoNode;
use super::script::{RECORDS_PER_APPEND, main_branch, record, say};
use super::topic::Orders;
use super::{DemoArgs, input};
use crate::Environment;
use crate::config::Tokens;

/// The records are appended in this many rounds, one in each simulated minute.
const ROUNDS: usize = 20;
const HISTORY_MINUTES: u64 = 45;

/// A clock that starts in the past, so that the demo's events are far enough apart to find with the time slider.
#[derive(Debug)]
struct BackdatedClock {
    system: SystemClock,
    minutes_ago: AtomicU64,
}

impl BackdatedClock {
    fn advance(&self, minutes: u64) {
        self.minutes_ago.fetch_sub(minutes, Ordering::Relaxed);
    }
}

impl Clock for BackdatedClock {
    fn now(&self) -> HybridTime {
        self.system.now().before(Duration::from_mins(self.minutes_ago.load(Ordering::Relaxed)))
    }

    fn monotonic(&self) -> Duration {
        self.system.monotonic()
    }
}

/// Runs the node in `directory`, which must be empty, until the process gets SIGINT or SIGTERM.
pub async fn run(args: &DemoArgs, directory: &Path) -> anyhow::Result<()> {
    let input = input::read(args)?;
    let url =
        url::Url::from_file_path(directory.join("archive")).ok().context("the directory is not absolute")?;
    let mut config = DemoNode::config(&directory.join("node"), url.as_str(), None);
    // This keeps an audit log without asking for a token.
    config.access.tokens = Some(Tokens::Accept);

    say(&format!("Simulating the last {HISTORY_MINUTES} minutes:"));
    let clock = Arc::new(BackdatedClock { system: SystemClock::new(), minutes_ago: HISTORY_MINUTES.into() });
    let node =
        DemoNode::start_in(Environment { clock: clock.clone(), ..Environment::machine() }, config.clone())
            .await?;
    let mut orders = Orders::create(&node.client).await?;
    append_gradually(&node.client, &input, &mut orders, &clock).await?;
    make_mistakes(&node.client, &input, &mut orders, &clock).await?;
    node.stop().await?;

    let node = DemoNode::start_in(Environment::machine(), config).await?;
    node.node.archive_flush().await?;
    let store = Store::open(
        url.as_str(),
        &StoreOptions::default(),
        Arc::new(SystemClock::new()),
        Random::from_system(),
    )
    .await?;
    duramen_restore_core::verify(&store, &main_branch()?, &VerifyOptions::new(Depth::Full)).await?;

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    say(&format!("\nThe web console is at http://{}/ui/\n", node.admin()));
    say(
        "Open Streams, drag the time slider to just before a mistake, check the records, and restore the stream.",
    );
    say("For the topic, search it for null, open the first match, and see who has consumed it.");
    say(&format!(
        "For duramenctl: export DURAMEN_ENDPOINT={} DURAMEN_ADMIN={}",
        node.client.endpoint(),
        node.admin()
    ));
    say("Press Ctrl-C to stop the node.");
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    node.stop().await
}

async fn append_gradually(
    client: &Client,
    input: &Input,
    orders: &mut Orders<'_>,
    clock: &BackdatedClock,
) -> anyhow::Result<()> {
    let cursor = CursorName::parse("dashboard")?;
    for round in 0..ROUNDS {
        clock.advance(1);
        orders.append_good().await?;
        for (stream, records) in &input.streams {
            let share = records.chunks(records.len().div_ceil(ROUNDS)).nth(round).unwrap_or_default();
            for batch in share.chunks(RECORDS_PER_APPEND) {
                let appended = client.append(stream, batch, &AppendOptions::default()).await?;
                client.commit_cursor(stream, &cursor, appended.offsets.start).await?;
            }
        }
    }
    say(&format!("  appended {}", duramen_types::counted(input.records(), "record")));
    Ok(())
}

/// Makes one mistake in the topic, and in each of the three largest streams.
async fn make_mistakes(
    client: &Client,
    input: &Input,
    orders: &mut Orders<'_>,
    clock: &BackdatedClock,
) -> anyhow::Result<()> {
    let mut streams: Vec<_> = input.streams.iter().collect();
    streams.sort_by_key(|(_, records)| Reverse(records.len()));
    clock.advance(2);
    client.create_restore_point(&RestorePointName::parse("before-the-deploy")?).await?;
    say("  created the restore point before-the-deploy");
    clock.advance(4);
    orders.append_bad().await?;
    if let Some((stream, _)) = streams.get(1) {
        let records = [1, 2, 3].map(|number| record(&format!("bad record {number}")));
        client.append(stream, &records, &AppendOptions::default()).await?;
        say(&format!("  mistake: appended bad records to {stream}"));
    }
    clock.advance(4);
    if let Some((stream, records)) = streams.get(2) {
        client.trim_stream(stream, Offset::new(records.len().div_ceil(2) as u64)).await?;
        say(&format!("  mistake: trimmed half of {stream}"));
    }
    clock.advance(7);
    let (stream, _) = streams.first().context("no records")?;
    client.delete_stream(stream).await?;
    say(&format!("  mistake: deleted {stream}"));
    Ok(())
}
