//! The requests of a group's member that depend on its connection: joining, syncing and committing. The caller has authorised them.

use duramen_streams::topics::lookup::Items;
use duramen_streams::topics::past::View;

use super::commit_epochs::CommitEpochs;
use super::connection::Requester;
use super::coordinator::OpenGroup;
use super::position_reset::{EMPTY_ASSIGNMENT, PositionReset};
use super::restart_watch::Sender;
use super::{Assigned, JoinOutcome, JoinRequest, Kafka, KafkaResult, MemberRef, OffsetCommit, SyncRequest};

/// Fills in the member's client id and host, and waits until the group's next generation begins.
pub async fn join(
    requester: Requester<'_>,
    group: &OpenGroup<'_>,
    mut request: JoinRequest,
) -> KafkaResult<JoinOutcome> {
    Sender { client_id: request.member.client_id, host: request.member.host } = requester.sender();
    observe(requester, group.join(request).await)
}

/// Waits until the generation's assignments are stored. A consumer whose position reset is due leaves, and gets an empty assignment.
pub async fn sync(
    requester: Requester<'_>,
    group: &OpenGroup<'_>,
    member: MemberRef<'_>,
    request: SyncRequest,
) -> KafkaResult<Assigned> {
    let position_reset = &requester.connection.position_reset;
    let mut assigned = observe(requester, group.sync(member, request).await)?;
    if assigned.protocol_type == "consumer" && *position_reset.lock() == PositionReset::Due {
        group.step(|group, now| group.leave(member.id, member.instance, now)).await??;
        assigned.assignment = EMPTY_ASSIGNMENT;
    }
    position_reset.lock().assigned();
    Ok(assigned)
}

/// Commits offsets. A position from a history that was lost in a restart drops the group's members first.
pub async fn commit(
    requester: Requester<'_>,
    view: &View,
    group: &OpenGroup<'_>,
    member: MemberRef<'_>,
    items: Items<OffsetCommit>,
) -> KafkaResult<Vec<KafkaResult<()>>> {
    let Kafka { offsets, restart_watch, .. } = requester.kafka;
    if view.is_live() && restart_watch.is_active() {
        let claims = Vec::from_iter(
            items.iter().flatten().map(|(partition, commit)| (&partition.stream, commit.offset)),
        );
        let member = (group.key.id.clone(), member.id.to_owned());
        Box::pin(restart_watch.check_commit(&requester.sender(), member, &claims)).await?;
    }
    let epochs = CommitEpochs::of(&requester.connection.quirks);
    observe(requester, offsets.commit(view, group, member, items, epochs).await)
}

/// Returns `result` after noting whether it tells the client that it is no longer a member.
fn observe<T>(requester: Requester<'_>, result: KafkaResult<T>) -> KafkaResult<T> {
    requester.connection.position_reset.lock().observe(&result);
    result
}
