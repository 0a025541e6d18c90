//! Detects missing manifests, both between existing ones and at the end, where only other objects can reveal the loss.

use duramen_archive::{Branch, Manifest, uncommitted};
use duramen_types::ManifestNumber;

use super::ShardWalk;
use crate::Result;

/// The limit on missing manifests that are reported individually for one gap.
const MAX_REPORTED_MISSING: u64 = 16;

impl ShardWalk<'_> {
    /// Explains why a manifest stored under a number after `next` is a stray object. Returns `None` if it does indicate missing manifests.
    pub(super) fn stray(
        &self,
        next: ManifestNumber,
        number: ManifestNumber,
        manifest: Option<&Manifest>,
    ) -> Option<String> {
        let manifest = manifest?;
        if manifest.number < next {
            return Some(format!("stray copy of manifest {}; remove it", manifest.number));
        }
        // Each manifest adds a segment or a snapshot, and there is at most one snapshot at an index.
        let between = manifest.previous_end.since(self.tip.end).saturating_add(1).saturating_mul(2);
        (self.whole && number.since(next) > between).then(|| {
            format!(
                "wrong manifest number: the next manifest is {next}, and there can't be {} manifests between the two",
                number.since(next)
            )
        })
    }

    /// Reports the manifests in `next..found` as missing.
    pub(super) fn missing(&mut self, branch: &Branch, next: ManifestNumber, found: ManifestNumber) {
        let count = found.since(next);
        for ahead in 0..count.min(MAX_REPORTED_MISSING) {
            let key = self.manifest_key(branch, next.plus(ahead));
            self.context
                .add_finding(key, format!("missing, although manifest {found} or its checkpoint exists"));
        }
        if count > 0 {
            self.whole = false;
            self.replay.lose();
        }
    }

    /// Detects the loss of the newest manifests. No later manifest reveals it, so this consults earlier reports and closed-timestamp
    /// objects.
    pub(super) async fn check_lost_tail(&mut self, branch: &Branch, next: ManifestNumber) -> Result<()> {
        let context = self.context;
        let key = self.manifest_key(branch, next);
        let verdict = context.verdict_claims.get(&self.shard).filter(|(end, _)| *end > self.tip.end);
        if let Some((end, verdict)) = verdict {
            let reason = format!(
                "missing: {verdict} verified the history up to index {end}, but the history now ends at index {}",
                self.tip.end
            );
            context.add_finding(key, reason);
            return Ok(());
        }
        let Some((end, closed)) =
            context.closed_claims.get(&self.shard).filter(|(end, _)| *end > self.tip.end)
        else {
            return Ok(());
        };
        if let Some(segment) = uncommitted(&context.store, &key, self.tip.end).await? {
            let reason = format!(
                "missing, although {closed} refers to entries up to index {end} and {segment} exists"
            );
            context.add_finding(key, reason);
        } else if self.view.is_claimed_manifest_lost(self.shard, &key).await? {
            context
                .add_finding(key, format!("missing, although {closed} refers to entries up to index {end}"));
        }
        Ok(())
    }
}
