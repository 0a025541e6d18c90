//! Carries the survivors' revocations and tenant limits into the new directory's `access.json`.
//!
//! A revocation takes effect without a majority, so it may be in no log at all. The new node commits what this file restricts, and
//! `token accept-restored` never revives a revoked token.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use duramen_types::access::TokenHash;
use duramen_types::{ClusterId, HybridTime, TenantName};
use duramen_wal::datadir::{ACCESS, DataDir};
use duramen_wal::{Disk, durable};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::survivor::read_json;
use crate::{Error, Result};

/// The parts of `access.json` that don't come from the log, merged over all survivors.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
pub(super) struct Access {
    /// Whether a survivor required tokens. The new node then doesn't start with `access.tokens` unset.
    required: bool,
    restrictions: Restrictions,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Restrictions {
    revoked: BTreeSet<TokenHash>,
    /// By tenant and name of the limit.
    limits: BTreeMap<TenantName, BTreeMap<String, Limit>>,
}

/// One value of a limit. If two survivors differ, the later value wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Limit {
    time: HybridTime,
    value: Option<u64>,
}

impl Access {
    /// Merges the file of the survivor in `dir`, if it has one.
    pub(super) fn merge_from(&mut self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        let Some(bytes) = read_json(disk, &dir.join(ACCESS))? else { return Ok(()) };
        let Self { required, restrictions } = serde_json::from_slice(&bytes)?;
        self.required |= required;
        self.restrictions.revoked.extend(restrictions.revoked);
        for (tenant, limits) in restrictions.limits {
            let merged = self.restrictions.limits.entry(tenant).or_default();
            for (name, limit) in limits {
                merged.entry(name).and_modify(|merged| *merged = limit.max(*merged)).or_insert(limit);
            }
        }
        Ok(())
    }

    /// Writes the file of a node of `cluster` that has not read any tokens from its log yet.
    pub(super) fn write(&self, dir: &DataDir, cluster: ClusterId) -> Result<()> {
        if *self == Self::default() {
            return Ok(());
        }
        let file = json!({
            "required": self.required,
            "tail": { "next": 0, "time": 0 },
            "table": { "cluster": cluster, "accepted": false, "tokens": [], "restrictions": Restrictions::default() },
            "restrictions": self.restrictions,
        });
        let path = dir.root().join(ACCESS);
        // Durable before the directory is activated: no power cut leaves a startable node without the revocations.
        durable::write_file(&**dir.disk(), &path, file.to_string().as_bytes()).map_err(|source| Error::Io {
            action: "write",
            path,
            source,
        })
    }
}
