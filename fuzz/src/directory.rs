//! Replaces a file in a node's data directory with arbitrary bytes. The node may start or fail to start, but must never serve wrong data.
//!
//! The input is a flags byte, a byte that selects the file, and the payload. Flag bit 0 recomputes the checksums. Flag bit 1 treats the
//! payload as a list of changes to the file instead of as its content. Each change is three bytes: an offset (u16, little-endian, modulo
//! the number of meaningful bytes in the file) and a mask of the bits to flip there.

mod template;

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use anyhow::Result;
use duramen::Node;
use duramen_restore::RepairOptions;
use duramen_simulation::{Log, World, observe};
use duramen_wal::{Disk, durable};

use self::template::{STREAMS, Template};
use super::checks::Format;

const FIX_CHECKSUMS: u8 = 1;
const CHANGE: u8 = 2;
const SHUTDOWN: Duration = Duration::from_secs(20);

/// Data directories of nodes that were killed.
struct Templates {
    /// The WAL still holds every entry, and reads are served from it.
    kept: Template,
    /// Archived entries have been purged from the WAL.
    archived: Template,
    /// Created by `duramen-restore hydrate`.
    restored: Template,
}

static TEMPLATES: LazyLock<Templates> = LazyLock::new(|| Templates {
    kept: Template::kept().expect("a node runs"),
    archived: Template::archived().expect("a node runs"),
    restored: Template::restored().expect("a node is restored"),
});

/// The files that an input can replace. Each prefix selects the last existing file that matches it, or else names a new file.
fn files(templates: &Templates) -> [(&Template, &'static str); 21] {
    let Templates { kept, archived, restored } = templates;
    [
        (kept, "checkpoint/0000.checkpoint"),
        (kept, "checkpoint/0001.checkpoint"),
        (kept, "index/0000-00000000000000000000-"),
        (kept, "index/0001-"),
        (kept, "index/0002-00000000000000000000-"),
        (archived, "checkpoint/0000.checkpoint"),
        (archived, "checkpoint/0002.checkpoint"),
        (archived, "index/0001-"),
        (archived, "node.json"),
        (archived, "archived.json"),
        (archived, "LOCK"),
        (archived, "wal/newest-"),
        (archived, "restore.json"),
        (restored, "node.json"),
        (restored, "restore.json"),
        (restored, "activated.json"),
        (restored, "wal/newest-"),
        (kept, "wal/00000000000000000001.wal"),
        (kept, "wal/0"),
        (archived, "wal/0"),
        (restored, "wal/0"),
    ]
}

/// Fuzzes the data directory file that the second byte selects.
pub fn directory(data: &[u8]) {
    let [flags, which, rest @ ..] = data else { return };
    let files = files(&TEMPLATES);
    let (template, begins) = files[usize::from(*which) % files.len()];
    let path = template.file(begins);
    let before = template.world.disk.content(&path).unwrap_or_default();
    let format = Format::of(begins);
    let mut bytes = rest.to_vec();
    if flags & CHANGE != 0 {
        bytes = changed(&before, &format.places(&before), rest);
    }
    if flags & FIX_CHECKSUMS != 0 {
        format.fix_checksums(&mut bytes);
    }
    let world = template.world.fork(1);
    // An altered file with valid checksums may legitimately change what the node serves.
    let is_forged = format.is_believed(&bytes, &before);
    if let Some(prefix) = begins.strip_suffix("newest-").map(|_| &path) {
        let Some(renamed) = renamed(prefix, &bytes) else { return };
        durable::remove_file(&world.disk, &path).expect("it was there");
        durable::write_file(&world.disk, &renamed, &[]).expect("room");
    } else {
        durable::write_file(&world.disk, &path, &bytes).expect("room");
    }
    look(&world, template);
    let seen = live(&world, template);
    match seen {
        Ok(log) if is_forged => {
            let read = log.values().flat_map(|stream| &stream.values);
            read.for_each(|value| assert!(is_appended(value), "{value} was never appended"));
        }
        Ok(log) => assert!(log == template.log, "{} is not {}", brief(&log), brief(&template.log)),
        Err(error) => assert!(is_forged || observe::is_failure(&error), "{error:#}"),
    }
}

/// Applies the input's changes to the file, at offsets chosen from `places`.
fn changed(file: &[u8], places: &[usize], changes: &[u8]) -> Vec<u8> {
    let mut bytes = file.to_vec();
    for change in changes.as_chunks::<3>().0 {
        let at = usize::from(u16::from_le_bytes([change[0], change[1]]));
        if let Some(at) = at.checked_rem(places.len()) {
            bytes[places[at]] ^= change[2];
        }
    }
    bytes
}

/// The `newest-` marker stores its data in its file name, so the input replaces the name.
fn renamed(file: &Path, bytes: &[u8]) -> Option<PathBuf> {
    let name = str::from_utf8(bytes).ok().filter(|name| !name.contains(['/', '\0']))?;
    Some(file.with_file_name(format!("newest-{name}")))
}

/// Runs `duramen-restore repair` as a dry run, and checks that it leaves the directory's files in place.
fn look(world: &World, template: &Template) {
    let disk: Arc<dyn Disk> = Arc::new(world.disk.clone());
    let options = RepairOptions { dry_run: true, disk };
    let files = world.disk.files();
    let _ = world.live(duramen_restore::repair(&world.store(), &template.config.node.data, &options));
    let left: Vec<PathBuf> = world.disk.files();
    assert!(left == files || left.len() == files.len() + 1, "a dry run changed the directory");
    world.disk.kill();
}

/// Starts the node, reads everything that it serves, and stops it.
fn live(world: &World, template: &Template) -> Result<Log> {
    let log = world.live(async {
        let node = Node::start_in(world.environment(), &template.config).await?;
        let log = observe::now(&node).await;
        // An unreadable file may prevent a clean shutdown.
        let _ = node.shutdown(SHUTDOWN).await;
        log
    });
    world.disk.kill();
    log
}

/// Whether a value has the form that a [`duramen_simulation::Player`] writes: a stream, a number, and padding derived from the number.
fn is_appended(value: &str) -> bool {
    let mut parts = value.split(' ');
    let (Some(stream), Some(number), Some(letters), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return false;
    };
    let number = number.parse::<usize>().ok();
    STREAMS.contains(&stream) && number.is_some_and(|number| letters == "x".repeat(number % 700))
}

/// Summarises a log for an assertion message.
fn brief(log: &Log) -> String {
    let stream = |(name, seen): (&String, &duramen_simulation::Seen)| {
        format!("{name} {}..{} {:?}", seen.first, seen.next, seen.cursors)
    };
    log.iter().map(stream).collect::<Vec<_>>().join(", ")
}
