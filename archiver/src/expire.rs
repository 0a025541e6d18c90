//! The `expire` command. It asks for confirmation before it expires more than a routine daily run would.

use std::io::{IsTerminal as _, stdin};

use duramen_archive::{Branch, Floor, Identity, Store};
use duramen_text::when;
use duramen_tiering::expiry::{Error, Options, expire};

use crate::cli::Expire;
use crate::versioning;

pub async fn run(store: &Store, arguments: &Expire, json: bool) -> anyhow::Result<()> {
    if store.key().is_some() {
        // Unwrap the key first, because an unavailable KMS has its own exit code.
        Identity::open(store).await?;
    }
    let options = Options {
        window: arguments.window,
        floor: arguments.floor,
        delete: arguments.delete,
        lost: &arguments.lost,
    };
    if options.delete && !arguments.yes {
        confirm(store, &options).await?;
    }
    let report = expire(store, &options).await?;
    let versioned = versioning::is_enabled(store).await;
    if json {
        let mut document = serde_json::to_value(&report)?;
        document["versioned"] = versioned.into();
        return crate::print_line(&document.to_string());
    }
    let note = versioning::note(versioned).map(|note| format!("\n{note}")).unwrap_or_default();
    let end = if report.dry_run { "\nnothing was changed (dry run); add --delete to apply" } else { "" };
    crate::print_line(&format!("{report}{note}{end}"))
}

async fn confirm(store: &Store, options: &Options<'_>) -> anyhow::Result<()> {
    let is_shorter = |last: &Floor| options.window.is_some_and(|window| window < last.window());
    let last = Floor::newest(store).await.map_err(Error::from)?;
    let mut warning = match &last {
        None => {
            "After the first deletion, every node and tool that uses this archive must run this release or a newer one"
                .to_owned()
        }
        Some(last) if is_shorter(last) => {
            format!("This shortens the retention window, which was {}", when::format_days(last.window()))
        }
        Some(_) if options.floor.is_some() => "The retention horizon can't be moved back afterwards".to_owned(),
        Some(_) if !options.lost.is_empty() => "Segments that only a lost branch needed will be deleted".to_owned(),
        Some(_) => return Ok(()),
    };
    let report = expire(store, &Options { delete: false, ..*options }).await?;
    if let Some(time) = report.idle_since {
        warning += &format!(
            ". The last write to the archive was at {}, so check this machine's clock",
            when::format(time)
        );
    }
    if last.is_none() {
        warning += &lapsing_copies_warning(store).await.map_err(Error::from)?;
    }
    let warning = format!(
        "{} will no longer be restorable to times before {}. {warning}",
        store.url(),
        when::format(report.floor)
    );
    if !stdin().is_terminal() {
        return Err(Error::Usage(format!("{warning}. Nothing was changed; add --yes to confirm")).into());
    }
    eprint!("{report}\n\n{warning}.\nContinue? [y/N] ");
    let mut reply = String::new();
    stdin().read_line(&mut reply)?;
    match reply.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Error::Usage("cancelled; nothing was changed".to_owned()).into()),
    }
}

/// Returns a warning that names the copy branches that will lapse, or an empty string if there are none.
///
/// Release 0.1.0 gave the `copy-` prefix no special meaning, so a user may not expect these branches to expire.
async fn lapsing_copies_warning(store: &Store) -> duramen_archive::Result<String> {
    let mut names = Vec::new();
    for name in Branch::list(store).await?.into_iter().filter(Branch::is_copy) {
        if Branch::open(store, &name).await?.lapses() {
            names.push(name.to_string());
        }
    }
    Ok(if names.is_empty() {
        String::new()
    } else {
        format!(
            ". These copy branches will expire one retention window after their last write: {}. To keep one permanently, first run \
             `duramen-restore branch NAME --branch COPY --latest`",
            names.join(", ")
        )
    })
}
