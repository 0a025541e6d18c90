//! The `key` commands.

use std::io::{ErrorKind, Write as _};
use std::path::Path;

use anyhow::Context as _;
use duramen_archive::Store;
use duramen_archive::encryption::{self, KeyFile, KeyList, KeySource, KeyState, RetireError};
use duramen_text::{key_location, when};
use duramen_wal::{RealDisk, durable};
use serde_json::{Value, json};

use crate::cli::UsageError;
use crate::print_line;

const STANDARD_OUTPUT: &str = "-";

pub fn generate(file: &Path, json: bool) -> anyhow::Result<()> {
    let key = KeyFile::generate();
    let file = without_scheme(file);
    save(&key, file)?;
    let path = std::path::absolute(file)?.display().to_string();
    let text = format!("wrote a new key ({key}); to use it, set archive.key or --key to file:{path}");
    report_file(file, json, &json!({ "file": path, "key": key.to_string() }), &text)
}

/// Prints the list, and then fails if a key was given that doesn't open the archive.
pub async fn list(store: &Store, json: bool) -> anyhow::Result<()> {
    print_list(store, &encryption::list_keys(store).await?, json)?;
    if store.key().is_some() {
        encryption::check_key(store).await?;
    }
    Ok(())
}

fn print_list(store: &Store, list: &KeyList, json: bool) -> anyhow::Result<()> {
    if json {
        return print_line(&serde_json::to_string(list)?);
    }
    let Some(key_id) = list.key_id else { return print_line(&format!("{} is not encrypted", store.url())) };
    print_line(&format!("{} is encrypted, and has the key id {key_id}", store.url()))?;
    for entry in &list.keys {
        let current = if entry.current { "  (the given key)" } else { "" };
        let state = match entry.state {
            KeyState::Superseded => "  (superseded: added before the given key)",
            KeyState::Retired => "  (retired)",
            _ => "",
        };
        print_line(&format!("  {}  {}{current}{state}", when::format(entry.added), entry.key))?;
    }
    for path in &list.unreadable {
        print_line(&format!("  {path:?} is unreadable, and is ignored"))?;
    }
    match list.keys.len() {
        0 => print_line("no key is stored, so only the recovery file opens it; use that file to add a key"),
        _ if list.has_spare => Ok(()),
        _ => print_line(
            "there is no spare key, so losing one key would lose the archive; run `duramen-archiver key export FILE`",
        ),
    }
}

pub async fn add(store: &Store, new: &str, json: bool) -> anyhow::Result<()> {
    let new = new.parse::<KeySource>().map_err(|error| UsageError(error.to_string()))?;
    new.path().map_or(Ok(()), check_location)?;
    let is_added = encryption::add_key(store, &new).await?;
    if json {
        return print_line(
            &json!({ "key": new.to_string(), "added": is_added, "key_id": store.key_id() }).to_string(),
        );
    }
    print_line(&format!("{new} {} opens {}", if is_added { "now" } else { "already" }, store.url()))
}

pub async fn retire(store: &Store, old: &str, json: bool) -> anyhow::Result<()> {
    let is_changed = match encryption::retire_key(store, old).await {
        Ok(is_changed) => is_changed,
        Err(RetireError::Archive(error)) => return Err(error.into()),
        Err(error) => return Err(UsageError(error.to_string()).into()),
    };
    let list = encryption::list_keys(store).await?;
    if json {
        let report =
            json!({ "key": old, "retired": is_changed, "key_id": list.key_id, "has_spare": list.has_spare });
        return print_line(&report.to_string());
    }
    let since = if is_changed { "now" } else { "already" };
    print_line(&format!("{old} is {since} retired; it opens the archive until you destroy or disable it"))?;
    print_list(store, &list, false)
}

pub async fn export(store: &Store, file: &Path, json: bool) -> anyhow::Result<()> {
    let file = without_scheme(file);
    // The file is durable before the archive records it, so a crash can't leave a healthy archive without a recovery file.
    save(&encryption::recovery_file(store).await?, file)?;
    encryption::record_export(store)
        .await
        .context("the recovery file is written and valid, but the archive has no record of it")?;
    let path = std::path::absolute(file)?.display().to_string();
    let text =
        format!("wrote the recovery file of {}; store it offline, and use it as file:{path}", store.url());
    report_file(file, json, &json!({ "file": path, "key_id": store.key_id() }), &text)
}

/// Accepts a file that is written as the `--key` option takes it.
fn without_scheme(file: &Path) -> &Path {
    file.to_str().and_then(|text| text.strip_prefix("file:")).map_or(file, Path::new)
}

fn save(key: &KeyFile, file: &Path) -> anyhow::Result<()> {
    if file == STANDARD_OUTPUT {
        // Unlike other output, this must not be lost to a closed pipe.
        return std::io::stdout()
            .write_all(key.encode().as_bytes())
            .context("cannot write to standard output");
    }
    check_location(file)?;
    match durable::create_private(&RealDisk, file, key.encode().as_bytes()) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Err(UsageError(format!(
            "{} exists, and may be a key that is in use; choose another name",
            file.display()
        ))
        .into()),
        written => written.with_context(|| format!("cannot write {}", file.display())),
    }
}

fn check_location(file: &Path) -> anyhow::Result<()> {
    let Some(directory) = key_location::enclosing_storage(file) else { return Ok(()) };
    Err(UsageError(format!(
        "{} is an archive or a data directory; keep keys outside it",
        directory.display()
    ))
    .into())
}

/// Prints the result, unless the output holds the secret.
fn report_file(file: &Path, json: bool, document: &Value, text: &str) -> anyhow::Result<()> {
    match json {
        _ if file == STANDARD_OUTPUT => Ok(()),
        true => print_line(&document.to_string()),
        false => print_line(text),
    }
}
