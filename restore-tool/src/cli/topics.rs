//! Adds the topics whose shards disagree to the output of a restore.

use duramen_archive::{BranchView, Store};
use duramen_restore::{Plan, Target, TopicDisagreement};
use serde::Serialize;

/// A report with the result of [`check`].
#[derive(Debug, Serialize)]
pub(super) struct WithTopics<'a, T> {
    #[serde(flatten)]
    pub(super) report: &'a T,
    pub(super) topic_disagreements: Option<Vec<TopicDisagreement>>,
}

/// Prints a warning for each disagreement. Returns `None` if the comparison fails, which must not fail a restore that has succeeded.
pub(super) async fn check(store: &Store, plan: &Plan) -> Option<Vec<TopicDisagreement>> {
    if plan.consistent {
        return Some(Vec::new());
    }
    if matches!(plan.target, Target::Time(_) | Target::Name(_) | Target::Latest) {
        eprintln!(
            "warning: some shards may lack their last writes before this time, because `duramenctl cluster recover` has given them up"
        );
    }
    let found = Box::pin(async {
        duramen_restore::topic_disagreements(&BranchView::open(store, &plan.branch).await?, plan).await
    })
    .await;
    match &found {
        Ok(found) => found.iter().for_each(|topic| eprintln!("warning: {}", topic.message)),
        Err(error) => eprintln!("warning: failed to check whether the restored topics are whole: {error}"),
    }
    found.ok()
}
