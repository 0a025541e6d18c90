//! The `expire` command: it asks before it gives up more than a daily run does.

use std::io::{IsTerminal as _, stdin};

use duramen_archive::{Floor, Store};
use duramen_archiver::expiry::{Error, Options, expire};
use duramen_client::when;

use crate::cli::Expire;

pub async fn run(store: &Store, arguments: &Expire, json: bool) -> anyhow::Result<()> {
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
    let end = if report.dry_run { "\nnothing was changed: --delete does it" } else { "" };
    crate::say(&if json { serde_json::to_string(&report)? } else { format!("{report}{end}") })
}

async fn confirm(store: &Store, options: &Options<'_>) -> anyhow::Result<()> {
    let is_shorter = |last: &Floor| options.window.is_some_and(|window| window < last.window());
    let warning = match Floor::newest(store).await.map_err(Error::from)? {
        None => {
            "From the first delete on, all nodes and tools on this archive must be of this release or newer"
                .to_owned()
        }
        Some(last) if is_shorter(&last) => {
            format!("The window was {} until now", when::format_days(last.window()))
        }
        Some(_) if options.floor.is_some() => "The floor never goes back".to_owned(),
        Some(_) if !options.lost.is_empty() => "What only a lost branch needed will be deleted".to_owned(),
        Some(_) => return Ok(()),
    };
    let report = expire(store, &Options { delete: false, ..*options }).await?;
    let warning =
        format!("instants of {} before {} will expire. {warning}", store.url(), when::format(report.floor));
    if !stdin().is_terminal() {
        return Err(Error::Usage(format!("{warning}. Nothing was changed: give --yes to go on")).into());
    }
    eprint!("{report}\n\n{warning}.\nGo on? [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Error::Usage("nothing was changed".to_owned()).into()),
    }
}
