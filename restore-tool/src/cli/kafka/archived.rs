//! The mirrors in an archive, as the source of a restore into Kafka.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use async_trait::async_trait;
use duramen_archive::BranchView;
use duramen_client::Client;
use duramen_mirror::{Backup, Batches, Error, Mirrors};
use duramen_restore::Target;
use duramen_restore::past::{PastBranch, PastStream};
use duramen_state::TopicCopies;
use duramen_types::batch::Batch;
use duramen_types::mirror::{MirrorName, TopicCopy};
use duramen_types::{FeatureLevel, HybridTime, Offset, ReadView, StreamName, TenantName};

type Result<T> = std::result::Result<T, Error>;

#[derive(Debug)]
pub(super) struct ArchivedMirrors {
    view: BranchView,
    tenant: TenantName,
    /// The recovery point when it was first needed. It must not advance during one command.
    latest: OnceCell<HybridTime>,
    opened: RefCell<BTreeMap<HybridTime, Rc<PastBranch>>>,
}

impl ArchivedMirrors {
    pub(super) fn new(view: BranchView, tenant: TenantName) -> Self {
        Self { view, tenant, latest: OnceCell::new(), opened: RefCell::default() }
    }

    async fn at(&self, as_of: Option<HybridTime>) -> Result<Rc<PastBranch>> {
        let time = as_of.or(self.latest.get().copied());
        if let Some(branch) = time.and_then(|time| self.opened.borrow().get(&time).cloned()) {
            return Ok(branch);
        }
        let target = time.map_or(Target::Latest, Target::Time);
        let branch = Rc::new(Box::pin(PastBranch::open(&self.view, &target)).await.map_err(of_archive)?);
        if as_of.is_none() {
            self.latest.get_or_init(|| branch.time);
        }
        self.opened.borrow_mut().insert(branch.time, Rc::clone(&branch));
        Ok(branch)
    }
}

#[async_trait(?Send)]
impl Backup for ArchivedMirrors {
    fn tenant(&self) -> &TenantName {
        &self.tenant
    }

    async fn mirrors(&self, as_of: Option<HybridTime>) -> Result<Mirrors> {
        let branch = self.at(as_of).await?;
        let meta = branch.states().next().expect("an archive has a meta shard");
        let own = meta.mirrors().statuses().iter().filter(|((tenant, _), _)| *tenant == self.tenant);
        // A repair keeps its branch, and shows only as a period that the shards have skipped.
        let restores = branch.states().filter_map(|state| state.downtime().end());
        let restores = restores.chain(self.view.branch().cut.as_ref().map(|cut| cut.time));
        let mut history_start = restores.filter(|start| *start < branch.time).max().unwrap_or_default();
        if !branch.is_consistent {
            history_start = branch.time.before(std::time::Duration::from_micros(1));
        }
        Ok(Mirrors {
            statuses: own.map(|((_, name), status)| (name.clone(), status.clone())).collect(),
            time: branch.time,
            history_start,
            has_topic_sync_points: meta.level() >= FeatureLevel::TOPIC_SYNC_POINTS,
        })
    }

    async fn topics(
        &self,
        mirror: &MirrorName,
        as_of: HybridTime,
    ) -> Result<BTreeMap<StreamName, TopicCopy>> {
        let mut copies = TopicCopies::default();
        for state in self.at(Some(as_of)).await?.states() {
            copies.add(state, &self.tenant, "", |_, topic| topic.mirror() == Some(mirror.as_str()));
        }
        Ok(copies.finish().into_iter().map(|(name, (copy, _))| (name, copy)).collect())
    }

    async fn read(
        &self,
        stream: &StreamName,
        as_of: HybridTime,
        from: Offset,
        view: ReadView,
    ) -> Result<Box<dyn Batches>> {
        let branch = self.at(Some(as_of)).await?;
        Ok(Box::new(ArchivedBatches(
            branch.read(&self.tenant, stream, from, view).await.map_err(of_archive)?,
        )))
    }

    fn node(&self) -> Option<&Client> {
        None
    }
}

struct ArchivedBatches(PastStream);

#[async_trait(?Send)]
impl Batches for ArchivedBatches {
    async fn next(&mut self) -> Result<Option<(Offset, Batch)>> {
        self.0.next().await.map_err(of_archive)
    }
}

fn of_archive(error: duramen_restore::Error) -> Error {
    Error::Backup { is_not_covered: error.is_not_covered(), cause: Arc::new(error) }
}
