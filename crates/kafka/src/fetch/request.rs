//! The steps of a Fetch request before and after the fetch loop: its session, its checks and the client's quirks.

use duramen_streams::topics::lookup::Items;
use duramen_streams::topics::past::View;
use duramen_streams::topics::{ErrorCode, KafkaResult};

use super::routing::Routing;
use super::watchlist::Position;
use super::{FetchLimits, FetchSession, Fetched};
use crate::connection::{Authorize, Requester};
use crate::{Isolation, Kafka, Quirk, TopicPartition, epoch_echo};

#[derive(Debug)]
pub struct FetchRequest<'a> {
    /// The consumer's zone, which is empty if it has named none.
    pub rack: &'a str,
    /// The consumer uses the external listener.
    pub is_external: bool,
    pub isolation: Isolation,
    pub session: &'a FetchSession<'a>,
    pub positions: Vec<(TopicPartition<'a>, Position)>,
    pub limits: FetchLimits,
}

impl FetchRequest<'_> {
    /// Serves the request. If it fails or is cancelled, even while it loads its `view`, the connection's fetch session has ended.
    ///
    /// `quota` waits until the client may read, and returns the most bytes for the response. It is awaited after the request's checks.
    pub async fn serve(
        self,
        requester: Requester<'_>,
        view: impl Future<Output = KafkaResult<View>>,
        authorize: &Authorize<'_>,
        quota: impl Future<Output = usize>,
    ) -> KafkaResult<Fetched> {
        let Self { rack, is_external, isolation, session: request, positions, limits } = self;
        let Kafka { fetching, directory, restart_watch, .. } = requester.kafka;
        let state = &requester.connection.fetches;
        let previous = state.session.lock().take();
        let view = view.await?;
        let rack = if state.quirks.has(Quirk::IgnoreRack) { "" } else { rack };
        let routing = Routing::new(directory, &view, isolation, rack, is_external);
        let needs_epoch_echo = state.quirks.has(Quirk::EpochEcho);
        let mut session = match request {
            _ if view.is_live() && !needs_epoch_echo => {
                let named = positions.iter().map(|(named, position)| (named.topic, named.index, *position));
                fetching.sessions.apply(previous, request, named)?
            }
            FetchSession::Continue { .. } => return Err(ErrorCode::FetchSessionIdNotFound.into()),
            FetchSession::None | FetchSession::Begin => None,
        };
        let resolve = |topic: &str, index| authorize(TopicPartition { topic, index });
        let mut watchlist = session.as_mut().map(|session| &mut session.watchlist);
        let mut items = match &mut watchlist {
            Some(watchlist) => watchlist.select(directory, &routing, &resolve),
            None => {
                positions.into_iter().map(|(named, position)| Ok((authorize(named)?, position))).collect()
            }
        };
        // This node serves the quiet partitions.
        let has_quiet = watchlist.as_ref().is_some_and(|watchlist| watchlist.has_quiet_partitions());
        let is_for_others = !has_quiet && !routing.allows_followers() && requester.have_other_leaders(&items);
        requester.note_destination(is_for_others || routing.may_be_misdirected(&items));
        if view.is_live() && restart_watch.is_active() {
            Box::pin(check_after_restart(requester, &items)).await?;
        }
        let quota_bytes = quota.await;
        let watchlist = watchlist.map(|watchlist| (watchlist, &resolve as _));
        let mut fetched = fetching.fetch(state, routing, &mut items, watchlist, limits, quota_bytes).await;
        if let Some(mut session) = session {
            session.finish(directory, &items, &mut fetched);
            *state.session.lock() = Some(session);
        } else if needs_epoch_echo {
            epoch_echo::add_empty_batches(&mut fetched, &items);
        }
        Ok(fetched)
    }
}

async fn check_after_restart(requester: Requester<'_>, positions: &Items<Position>) -> KafkaResult<()> {
    let claims = Vec::from_iter(
        positions.iter().flatten().map(|(partition, (position, _))| (&partition.stream, position.offset)),
    );
    let checked = &requester.connection.checked_after_restart;
    let result = requester.kafka.restart_watch.check_fetch(&requester.sender(), checked, &claims).await;
    result.map_err(|error| error.recoded(ErrorCode::NotLeaderOrFollower))
}
