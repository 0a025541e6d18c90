//! The operations of the admin port.

use std::collections::BTreeMap;

use duramen_api::placement::{ClusterRecovery, PlacementStatus};
use duramen_api::status::{
    AcceptedTailLoss, ArchiveStatus, ClusterReport, ClusterStatus, Finalization, Health, Status, WindowStatus,
};
use duramen_api::{ArchiveBranch, ClusterErasure, Code, Encryption, Error, Recovery, Result};
use duramen_shards::cluster::{PlacementChange, erasure};
use duramen_streams::access_control::{LimitChange, NewToken};
use duramen_types::{FeatureLevel, TenantName, TokenName};
use serde_json::{Value, json};

use super::{Entry, Guard, Limit, Right, named};

impl Guard {
    /// Whether the caller may see more of the node's health than its condition.
    pub fn observes(&self) -> bool {
        !self.0.caller.lacks_tls && self.is(|token| token.has_any(&[Right::Observe]))
    }

    fn observe(&self) -> Result<&crate::node::Node> {
        self.check(None, |token| token.has_any(&[Right::Observe]), || named(&[Right::Observe]))?;
        Ok(self.node())
    }

    pub async fn health(&self) -> Health {
        let mut health = self.node().health().await;
        health.checks.retain(|_| self.observes());
        health
    }

    /// Like [`Self::health`], but first looks for new verification reports, drill reports and keys.
    pub async fn refreshed_health(&self) -> Health {
        if let Some(archive) = &self.node().0.local.archive {
            // The checks reuse this probe, so an unresponsive store delays the response only once.
            futures::join!(archive.probe(), archive.refresh_evidence());
        }
        self.health().await
    }

    pub fn metrics(&self) -> Result<String> {
        Ok(self.observe()?.metrics().render())
    }

    pub async fn status(&self) -> Result<Status> {
        Ok(self.observe()?.status().await)
    }

    pub fn cluster(&self) -> Result<ClusterStatus> {
        Ok(self.observe()?.cluster())
    }

    pub fn cluster_report(&self) -> Result<ClusterReport> {
        Ok(self.observe()?.cluster_report())
    }

    pub async fn rescued(&self) -> Result<Vec<WindowStatus>> {
        self.observe()?.rescued().await
    }

    pub async fn archive_status(&self) -> Result<ArchiveStatus> {
        self.observe()?.archive_status().await
    }

    pub async fn archive_maintenance(&self) -> Result<duramen_api::Maintenance> {
        Ok(self.observe()?.0.local.archive()?.maintenance().await)
    }

    /// The second archives as of the last lookup, which [`Self::archive_maintenance`] makes.
    #[doc(hidden)]
    pub fn second_archives(&self) -> Result<Vec<duramen_api::SecondArchive>> {
        Ok(self.observe()?.0.local.archive()?.second_archives())
    }

    pub async fn archive_recovery(&self) -> Result<Recovery> {
        self.observe()?.0.local.archive()?.recovery().await
    }

    pub async fn archive_encryption(&self) -> Result<Encryption> {
        Ok(self.observe()?.0.local.archive()?.encryption().await)
    }

    pub async fn archive_branches(&self) -> Result<Vec<ArchiveBranch>> {
        self.observe()?.0.local.archive()?.branches().await
    }

    pub fn config(&self) -> Result<BTreeMap<&'static str, Option<String>>> {
        self.check_full_admin()?;
        Ok(self.node().access().store.config.load().values())
    }

    pub async fn remove_node(&self, number: u64) -> Result<ClusterStatus> {
        self.administer(
            Entry { to: Some(number), ..Entry::of("remove_node") },
            self.node().remove_node(number),
        )
        .await
    }

    pub async fn change_placement(&self, change: PlacementChange, dry_run: bool) -> Result<PlacementStatus> {
        let (action, to) = change.audited_action();
        let entry = Entry { to, detail: dry_run.then(|| "dry_run=true".to_owned()), ..Entry::of(action) };
        self.administer(entry, self.node().change_placement(change, dry_run)).await
    }

    pub async fn recover_shards(&self, lost: &[u64], dry_run: bool) -> Result<ClusterRecovery> {
        let nodes = Vec::from_iter(lost.iter().take(100).map(u64::to_string)).join(",");
        let entry =
            Entry { detail: Some(format!("lost={nodes} dry_run={dry_run}")), ..Entry::of("recover_shards") };
        self.administer(entry, self.node().recover_shards(lost, dry_run)).await
    }

    pub async fn finalize(&self) -> Result<Finalization> {
        self.administer(Entry::of("finalize"), self.node().finalize()).await
    }

    /// The oldest records that each node may still have on its disk.
    pub async fn erasure(&self) -> Result<ClusterErasure> {
        Box::pin(erasure::of_cluster(&self.observe()?.0.cluster)).await
    }

    pub async fn check_finalize(&self) -> Result<Finalization> {
        self.observe()?.check_finalize().await
    }

    pub async fn accept_tail_loss(&self) -> Result<AcceptedTailLoss> {
        let entry = Entry { to: Some(self.node().number()), ..Entry::of("accept_tail_loss") };
        self.administer(entry, self.node().accept_tail_loss()).await
    }

    pub async fn give_up_on(&self, number: u64) -> Result<Vec<WindowStatus>> {
        self.administer(
            Entry { to: Some(number), ..Entry::of("give_up_on_node") },
            self.node().give_up_on(number),
        )
        .await
    }

    pub async fn snapshot(&self) -> Result<Value> {
        self.administer(Entry::of("snapshot"), self.node().snapshot()).await
    }

    pub async fn archive_flush(&self) -> Result<ArchiveStatus> {
        self.administer(Entry::of("archive_flush"), self.node().archive_flush()).await
    }

    pub async fn archive_check(&self) -> Result<Value> {
        self.administer(Entry::of("archive_check"), self.node().archive_check()).await
    }

    /// Authorises and audits `take`, which profiles the process.
    pub async fn profile(&self, take: impl Future<Output = Result<String>>) -> Result<String> {
        self.administer(Entry::of("profile"), take).await
    }

    /// The caller's own token.
    pub fn whoami(&self) -> Result<Value> {
        let token = self
            .token()
            .ok_or_else(|| Error::new(Code::Unauthenticated, "the request has no valid token"))?;
        Ok(self.node().access().show_token(token))
    }

    pub async fn tokens(&self) -> Result<Value> {
        self.check_full_admin()?;
        Ok(self.node().access().tokens().await)
    }

    /// The requests that `require` would have rejected.
    pub fn missing(&self) -> Result<Value> {
        let node = self.observe()?;
        let row = |(labels, count): (Vec<String>, f64)| json!({ "reason": labels[0], "tenant": labels[1], "host": labels[2], "count": count as u64 });
        let rows: Vec<_> = node.metrics().access().would_be_refused().into_iter().map(row).collect();
        Ok(json!({ "mode": node.access().store.mode, "missing": rows }))
    }

    pub async fn create_token(&self, new: NewToken) -> Result<Value> {
        let node = self.node();
        let now = node.wall_time();
        let entry = new.audit_entry(now);
        let create = async {
            let mut token = new.validate(now)?;
            if token.certificate.is_some() || token.scram.is_some() {
                // Older releases can't decode a table that has either.
                match node
                    .0
                    .cluster
                    .require_level(node.0.local.shards.meta(), FeatureLevel::CREDENTIALS)
                    .await
                {
                    Err(error) if token.certificate.is_none() && !error.code.is_retryable() => {
                        token.scram = None
                    }
                    checked => checked?,
                }
            }
            node.access().create_token(token).await
        };
        self.administer(entry, Box::pin(create)).await
    }

    pub async fn revoke_token(&self, name: &TokenName) -> Result<Value> {
        let entry = Entry { token: Some(name.to_string()), ..Entry::of("revoke_token") };
        self.administer(entry, self.node().access().revoke_token(name)).await
    }

    pub async fn accept_restored(&self) -> Result<Value> {
        let postponed =
            self.administer(Entry::of("accept_restored"), self.node().access().accept_restored()).await?;
        let mut list = self.node().access().tokens().await;
        if !postponed.is_empty() {
            list["postponed"] = json!(postponed);
        }
        Ok(list)
    }

    pub async fn limits(&self, tenant: &TenantName) -> Result<Value> {
        self.observe()?.catalog().check_tenant(tenant).await?;
        Ok(self.node().access().show_limits(tenant))
    }

    pub async fn limit_tenant(
        &self,
        tenant: &TenantName,
        changes: BTreeMap<Limit, LimitChange>,
    ) -> Result<Value> {
        let entry = Entry {
            tenant: Some(tenant.to_string()),
            detail: Some(json!(changes).to_string()),
            ..Entry::of("limit_tenant")
        };
        self.administer(entry, self.node().access().limit_tenant(tenant, changes)).await
    }
}
