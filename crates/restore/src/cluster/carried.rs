//! Checks before the commit that the founder can take over the newest tokens and schemas.

use duramen_archive::cluster_restore::{SchemaError, later_schemas};
use duramen_archive::{BranchView, ClosedTimes, History, last_token_table, token_shard};
use duramen_types::{ShardId, StreamName, shard_of};

use super::{ClusterError, DEFAULT_SCHEMA_TOPIC};
use crate::{Error, Plan, Result, plan};

/// Reads the tokens and schemas at the end of `source`, and returns the number of later schema records. `closed` must be of `source`.
pub(super) async fn check(
    source: &BranchView,
    closed: &ClosedTimes,
    parent: &BranchView,
    plan: &Plan,
    takes_tokens: bool,
    schema_topic: Option<&StreamName>,
) -> Result<u64, ClusterError> {
    let end = SourceEnd { view: source, history: plan::history(source), closed };
    let tokens = async { if takes_tokens { end.check_tokens().await } else { Ok(()) } };
    let schemas = async {
        let Some(topic) = schema_topic else { return Ok(0) };
        end.count_schemas(topic, parent, plan).await
    };
    let (cause, what, options) = match futures::join!(tokens, schemas) {
        (Ok(()), Ok(records)) => return Ok(records),
        (Ok(()), Err(ClusterError::Restore(cause))) => (cause, "schemas", "`--schemas none`"),
        (Err(cause), Ok(_)) => (cause, "tokens", "`--no-tokens`"),
        (Err(cause), Err(ClusterError::Restore(_))) => {
            (cause, "tokens and schemas", "`--no-tokens --schemas none`")
        }
        (_, Err(conflict)) => return Err(conflict),
    };
    if !cause.is_damage() {
        return Err(cause.into());
    }
    Err(ClusterError::EndUnreadable {
        cause: Box::new(cause),
        branch: source.branch().name.clone(),
        what,
        options,
    })
}

struct SourceEnd<'a> {
    view: &'a BranchView,
    history: History,
    closed: &'a ClosedTimes,
}

impl SourceEnd<'_> {
    async fn check_tokens(&self) -> Result<()> {
        last_token_table(&self.history, self.view).await?;
        plan::lost_ends(self.view, self.closed).await?.remove(&token_shard(self.view)).map_or(Ok(()), Err)
    }

    async fn count_schemas(
        &self,
        topic: &StreamName,
        parent: &BranchView,
        plan: &Plan,
    ) -> Result<u64, ClusterError> {
        let mut lost = plan::lost_ends(self.view, self.closed).await?;
        if !lost.is_empty() {
            let rows = self.view.readable(ShardId::META).await?;
            let meta = self.history.state_at(&rows, rows.tip().end).await?;
            let shards =
                meta.tenants().map(|(tenant, _)| shard_of(tenant, topic, self.view.identity().shards));
            if let Some(error) = shards.chain([ShardId::META]).find_map(|shard| lost.remove(&shard)) {
                return Err(error.into());
            }
        }
        match later_schemas(&self.history, self.view, (parent, &plan.cut()), topic).await {
            Ok(later) if later.is_empty() && topic.as_str() != DEFAULT_SCHEMA_TOPIC => {
                Err(ClusterError::NoSchemaTopic(topic.clone()))
            }
            Ok(later) => Ok(later.iter().map(|topic| topic.records.len() as u64).sum()),
            Err(SchemaError::History(error)) => Err(Error::from(error).into()),
            Err(conflict @ SchemaError::Conflict { .. }) => Err(ClusterError::Schemas(conflict)),
        }
    }
}
