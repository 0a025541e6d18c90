//! `copy --detach`: makes a second archive the archive of a running cluster.

use anyhow::bail;
use duramen_archive::encryption::ExpectedKeyId;
use duramen_archive::second_archive::{self, CopyPhase};
use duramen_archive::{Identity, Store};

use crate::cli::UsageError;
use crate::copy::NewSettings;
use crate::{expire, print_line};

pub async fn run(store: &Store, url: &str, is_confirmed: bool, json: bool) -> anyhow::Result<()> {
    // This explains an empty location, and an unfinished initial transfer.
    Identity::open(store).await?;
    let state = match CopyPhase::of(store).await? {
        CopyPhase::Attached(state) => Some(state),
        CopyPhase::Detached => None,
        CopyPhase::NoCopy | CopyPhase::Seeding => {
            bail!(UsageError(format!(
                "{} is not a second archive; name the copy with --archive",
                store.url()
            )))
        }
    };
    if let Some(state) = &state {
        let copied = state.branches.iter().filter(|(_, branch)| branch.nonce.is_some());
        let names = Vec::from_iter(copied.map(|(name, _)| name.as_str())).join(", ");
        let summary = format!(
            "copy of {}\nthe nodes can continue only on one of these branches: {names}",
            state.summary(store.clock().now())
        );
        if !is_confirmed {
            let warning = format!(
                "{} will stop following its source permanently. Nodes that still use the source won't notice",
                store.url()
            );
            expire::ask(&warning, &summary)?;
        } else if !json {
            print_line(&summary)?;
        }
        second_archive::detach(store).await?;
    }
    if json {
        let report = serde_json::json!({ "detached": true, "copy": state, "key_id": store.key_id() });
        return print_line(&report.to_string());
    }
    let NewSettings { variables, .. } = NewSettings::of(store, url, Some(ExpectedKeyId(store.key_id())));
    print_line(&format!(
        "{} is detached; restart the nodes one by one with these settings, and give them to the tools:{variables}\nthen run \
         `duramenctl archive flush`: only its success shows that this archive has every record",
        store.url()
    ))
}
