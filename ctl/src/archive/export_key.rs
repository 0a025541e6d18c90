//! `archive export-key`, which stores the archive key of a running node in a recovery file.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use duramen_client::ErrorCode;
use duramen_text::key_location::enclosing_storage;
use duramen_types::access::Secret;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::admin::Action;
use crate::connection::Connection;
use crate::error::CommandError;
use crate::{access, admin, output};

const EXPORT_PATH: &str = "/admin/archive/export-key";
const CONFIRM_PATH: &str = "/admin/archive/export-key/confirm";
const STANDARD_OUTPUT: &str = "-";
const ACCESS_ADVICE: &str = "on the node's machine, pass its data directory with --data; if tokens are required, use a full administrator's";

/// Shows the node that this process can write to its data directory. The file is removed when this is dropped.
struct Proof {
    secret: Secret,
    _file: NamedTempFile,
}

impl Proof {
    fn create(data: &Path) -> Result<Self, CommandError> {
        let secret = access::generate_secret()?;
        let name = format!("proof-{}", String::from(secret.hash()));
        let file =
            tempfile::Builder::new().prefix(&name).rand_bytes(0).tempfile_in(data).map_err(|error| {
                let what = format!("can't create a file in {}: {}", data.display(), error.kind());
                CommandError::usage(what, "check --data, and run the command as root or as the node's user")
            })?;
        Ok(Self { secret, _file: file })
    }
}

pub async fn run(to: &Connection, file: &Path, data: Option<&Path>) -> Result<(), CommandError> {
    if file != STANDARD_OUTPUT {
        check_destination(file)?;
    }
    let proof = data.map(Proof::create).transpose()?;
    let request = json!({ "proof": proof.as_ref().map(|proof| proof.secret.expose()) });
    let exported = admin::post(to, Action::ArchiveChange, EXPORT_PATH, &request).await;
    let recovery =
        exported.map_err(|error| error.with_advice_for(ErrorCode::PermissionDenied, ACCESS_ADVICE))?;
    save(file, &format!("{recovery:#}\n")).map_err(|error| {
        let what = format!("can't write {}: {error}", file.display());
        CommandError::failed("output", what, "check the directory, its permissions and the free space")
    })?;
    admin::post(to, Action::ArchiveChange, CONFIRM_PATH, &request).await.map_err(|error| {
        error.with_advice(
            "keep the recovery file, which is valid; export it again later, so that the archive records it"
                .to_owned(),
        )
    })?;
    if file == STANDARD_OUTPUT {
        return Ok(());
    }
    let path = file.to_string_lossy();
    if to.as_json {
        return output::json(&json!({ "file": path, "key_id": recovery["key_id"] }));
    }
    output::line(&format!("wrote the recovery file; store it offline, and use it as file:{path}"))
}

fn check_destination(file: &Path) -> Result<(), CommandError> {
    if file.symlink_metadata().is_ok() {
        let what = format!("{} exists, and may be a key that is in use", file.display());
        return Err(CommandError::usage(what, "choose another name"));
    }
    let Some(directory) = enclosing_storage(file) else { return Ok(()) };
    let what = format!("{} is an archive or a data directory", directory.display());
    Err(CommandError::usage(what, "keep keys outside it"))
}

/// Creates a file that only its owner can read.
fn save(file: &Path, text: &str) -> io::Result<()> {
    if file == STANDARD_OUTPUT {
        return io::stdout().write_all(text.as_bytes());
    }
    let file = std::path::absolute(file)?;
    let directory = file.parent().unwrap_or(&file);
    let mut temporary = NamedTempFile::new_in(directory)?;
    temporary.write_all(text.as_bytes())?;
    // After a power cut, the file is either missing or complete.
    temporary.as_file().sync_all()?;
    temporary.persist_noclobber(&file)?;
    // The archive records the file next, and a power cut must not leave that record without the file.
    File::open(directory)?.sync_all()
}
