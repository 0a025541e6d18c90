//! The outcome of provisional acknowledgements after their leader failed: possibly lost, rescued, or given up.

use std::collections::BTreeSet;
use std::sync::Arc;

use duramen_api::status::{RescuedStream, WindowFate, WindowStatus};
use duramen_api::{Code, Error, Result};
use duramen_replication::peers::ReplicaId;
use duramen_replication::shard::Shard;
use duramen_state::{Selection, Window, WindowState};
use duramen_types::{ShardId, Term, WindowOp};
use futures::future::join_all;

use super::{Cluster, Member, StateRef};
use crate::local::LocalNode;
use crate::router::{Method, OpenWindow, ShardCall};
use crate::shard_map::ShardRef;

impl Cluster {
    pub(super) async fn rescue_windows(&self, member: &Member) {
        let failures = self.local.shards.replicas().iter().map(async |shard| {
            shard.close_unused_window().await;
            let error = shard.rescue().await.err()?;
            Some(format!("shard {}: failed to rescue displaced records, and will retry: {error}", shard.id))
        });
        let mut news: BTreeSet<String> = join_all(failures).await.into_iter().flatten().collect();
        for WindowStatus { shard, term, node, time, most_bytes, .. } in self.possibly_lost() {
            let what = format!(
                "records that node {node} acknowledged provisionally in term {term} after time {time}"
            );
            news.insert(format!(
                "shard {shard}: {what} (at most {most_bytes} bytes) are possibly lost until that node is back"
            ));
        }
        let mut logged = member.window_warnings.lock();
        news.difference(&logged).for_each(|line| tracing::warn!("{line}"));
        *logged = news;
    }

    pub async fn rescued(&self) -> Result<Vec<WindowStatus>> {
        self.read_barrier(self.local.shards.meta()).await?;
        Ok(windows_in(&self.local, &self.states().latest_of_all(Selection::Header).await?, |_| true))
    }

    /// The possibly lost windows that this node's replicas know, or that the leaders of the other shards have announced.
    pub(super) fn possibly_lost(&self) -> Vec<WindowStatus> {
        let mut all = Vec::new();
        for id in self.local.shards.data_shard_ids() {
            if let Some(shard) = self.local.shards.serving(id) {
                all.extend(possibly_lost_in(&self.local, shard));
            } else if let Some(report) = self.router.report_of(id) {
                all.extend(report.possibly_lost.iter().map(|window| status_of_announced(id, window)));
            }
        }
        all.sort_by_key(|window| window.time);
        all
    }

    pub async fn give_up_on(&self, node: u64) -> Result<Vec<WindowStatus>> {
        let mut windows = self.rescued().await?;
        windows.retain(|window| window.node == node && window.fate != WindowFate::Rescued);
        if windows.is_empty() {
            let reason =
                format!("node {node} has no possibly lost records; see `duramenctl cluster rescued`");
            return Err(Error::new(Code::InvalidArgument, reason));
        }
        for window in windows.iter().filter(|window| window.fate == WindowFate::PossiblyLost) {
            match self.local.shards.route(ShardId::new(window.shard)) {
                ShardRef::Local(shard) => give_up(&shard, window.term).await?,
                ShardRef::Remote(id) => {
                    self.call(id, &GiveUpWindow { term: window.term }).await.map_err(interrupted)?
                }
            }
        }
        // The change is committed. A further read barrier could only fail and hide that.
        Ok(windows_in(
            &self.local,
            &self.states().known_of_all(Selection::Header).await.map_err(interrupted)?,
            |_| true,
        ))
    }
}

fn windows_in(
    local: &LocalNode,
    states: &[StateRef],
    is_wanted: impl Fn(WindowFate) -> bool,
) -> Vec<WindowStatus> {
    let mut all = Vec::new();
    for state in states.iter().map(StateRef::get) {
        for (term, window) in state.windows() {
            let fate = match window.state {
                WindowState::Settled => WindowFate::Rescued,
                WindowState::Open if window.scope.cluster == local.description.cluster => {
                    WindowFate::PossiblyLost
                }
                // A node of the cluster before a restore never returns.
                WindowState::Open | WindowState::GivenUp => WindowFate::GivenUp,
            };
            if is_wanted(fate) {
                all.extend(status(state.shard(), *term, window, fate));
            }
        }
    }
    all.sort_by_key(|window| window.time);
    all
}

fn possibly_lost_in(local: &LocalNode, shard: &Arc<Shard>) -> Vec<WindowStatus> {
    windows_in(local, &[StateRef::Replica(shard.clone())], |fate| fate == WindowFate::PossiblyLost)
}

pub(super) fn announced(local: &LocalNode, shard: &Arc<Shard>) -> Vec<OpenWindow> {
    let convert = |WindowStatus { term, node, time, most_bytes, most_seconds, .. }| OpenWindow {
        term,
        node,
        time,
        most_bytes,
        most_seconds,
    };
    possibly_lost_in(local, shard).into_iter().map(convert).collect()
}

fn status_of_announced(shard: ShardId, window: &OpenWindow) -> WindowStatus {
    let OpenWindow { term, node, time, most_bytes, most_seconds } = *window;
    let fate = WindowFate::PossiblyLost;
    WindowStatus {
        shard: shard.get(),
        term,
        node,
        fate,
        time,
        most_bytes,
        most_seconds,
        streams: Vec::new(),
        records_of_deleted_streams: 0,
    }
}

async fn give_up(shard: &Shard, term: u64) -> Result<()> {
    let done = shard.conclude_window(WindowOp::GiveUp(Term::new(term))).await;
    done.map_err(|error| Error::new(Code::UnknownOutcome, format!("shard {}: {error}; try again", shard.id)))
}

/// Turns an error into an unknown outcome, because other shards may have given up their windows already.
fn interrupted(error: Error) -> Error {
    Error::new(Code::UnknownOutcome, error.message)
}

/// The status of a window, or `None` while its term lasts.
fn status(shard: ShardId, term: Term, window: &Window, fate: WindowFate) -> Option<WindowStatus> {
    let streams = window.rescued.values().map(|rescued| RescuedStream {
        tenant: rescued.tenant.to_string(),
        stream: rescued.name.to_string(),
        first_offset: rescued.first.get(),
        records: rescued.records,
    });
    Some(WindowStatus {
        shard: shard.get(),
        term: term.get(),
        node: ReplicaId::from(window.scope.node).number(),
        fate,
        time: window.ended?.as_micros(),
        most_bytes: window.scope.bytes,
        most_seconds: window.scope.age.as_secs_f64(),
        streams: streams.collect(),
        records_of_deleted_streams: window.refused,
    })
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct GiveUpWindow {
    #[prost(uint64, tag = "1")]
    term: u64,
}

impl ShardCall for GiveUpWindow {
    const METHOD: Method = Method::GiveUpWindow;
    type Response = ();
}

pub(super) async fn serve_give_up(_: Arc<Cluster>, shard: Arc<Shard>, call: GiveUpWindow) -> Result<()> {
    give_up(&shard, call.term).await
}
