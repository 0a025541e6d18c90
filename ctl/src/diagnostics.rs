//! The `diagnostics` and `profile` commands, which write files for troubleshooting.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use duramen_types::{Clock as _, SystemClock};
use serde_json::{Value, json};

use crate::admin::{ADMIN_ACTION_TIMEOUT, ADMIN_TIMEOUT, Action, call};
use crate::connection::Connection;
use crate::error::CommandError;
use crate::output;

/// The admin paths to collect. None of them returns a secret: the settings contain only paths to secrets, and neither the server log nor
/// the environment is included.
const COLLECTED_PATHS: [&str; 7] =
    ["/health", "/stats", "/metrics", "/cluster", "/rescued", "/admin/archive/status", "/admin/config"];

/// Writes the diagnostics file. Only `/status` must succeed. For any other path that fails, the file has the error, because the node is
/// probably unhealthy.
pub async fn collect(to: &Connection, file: &Path) -> Result<(), CommandError> {
    let status = call(to, Action::Read, "/status", ADMIN_TIMEOUT).await?.document("/status")?;
    let time = duramen_client::when::format(SystemClock::new().now());
    let mut all = json!({ "time": time, "duramenctl": duramen_build_info::VERSION, "/status": status });
    for path in COLLECTED_PATHS {
        all[path] = match call(to, Action::Read, path, ADMIN_TIMEOUT).await {
            Ok(response) => serde_json::from_str(&response.body).unwrap_or(Value::String(response.body)),
            Err(failure) => json!({ "error": failure.document() }),
        };
    }
    write(
        to,
        file,
        &format!("{all:#}\n"),
        "it contains the names of tenants, streams and hosts, but no secrets or records",
    )
}

pub async fn profile(to: &Connection, kind: &str, seconds: u64, file: &Path) -> Result<(), CommandError> {
    let path = format!("/admin/profile/{kind}/{seconds}");
    let stacks = call(to, Action::Profile, &path, Duration::from_secs(seconds) + ADMIN_ACTION_TIMEOUT)
        .await?
        .text(&path)?;
    write(
        to,
        file,
        &stacks,
        if stacks.is_empty() {
            "the profile is empty, because the node was almost idle"
        } else {
            "open it in speedscope"
        },
    )
}

fn write(to: &Connection, file: &Path, text: &str, note: &str) -> Result<(), CommandError> {
    if file == "-" {
        return output::line(text.trim_end());
    }
    let name = file.display().to_string();
    let written = std::fs::File::create(file).and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| CommandError::output(&error).at(&name))?;
    if to.as_json {
        output::json(&json!({ "file": name }))
    } else {
        output::line(&format!("wrote {name}; {note}"))
    }
}
