//! Corruption that a single node finds only when it replays its WAL at startup.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytesize::ByteSize;
use duramen_api::{AppendPayload, AppendRequest};
use duramen_node::Node;
use duramen_simulation::stream_ref;
use duramen_types::batch::Record;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::{Harness, Outcome};

/// A value that occurs once in the WAL.
const NEEDLE: &[u8] = b"the unarchived record";

/// Recovery doesn't scan sealed segments, so it is Raft that meets the corrupt entry. The error must still name the file and the repair.
pub fn corrupt_entry_after_the_checkpoint() -> Result<()> {
    let mut harness = Harness::new(1);
    harness.players.clear();
    let Harness { world, config, .. } = &mut harness;
    config.wal.checkpoint_bytes = ByteSize::gib(1);
    config.archive.segment_age = Duration::from_secs(3600);
    world.live(async {
        let node = Node::start_in(world.environment(), config).await?;
        let mut random = StdRng::seed_from_u64(1);
        // The incompressible records seal the segment that holds the needle.
        let filler = (0..8).map(|_| (0..16 << 10).map(|_| random.random()).collect::<Vec<u8>>());
        for value in std::iter::once(NEEDLE.to_vec()).chain(filler) {
            let record = Record { value: Some(value.into()), ..Record::default() };
            node.append_and_wait(AppendRequest::new(
                stream_ref("orders"),
                AppendPayload::Records(vec![record]),
            ))
            .await?;
        }
        anyhow::Ok(())
    })?;
    world.disk.kill();
    let position = |file: PathBuf| {
        let at = world.disk.content(&file).ok()?.windows(NEEDLE.len()).position(|bytes| bytes == NEEDLE)?;
        Some((file, at as u64))
    };
    let (file, byte) =
        world.disk.files().into_iter().find_map(position).context("no segment has the record")?;
    world.disk.flip_bit(&file, byte, 0)?;

    let reported = harness.live(None)?.context("the node started on a corrupt entry")?;
    let name = file.display().to_string();
    ensure!(
        reported.matches(&name).count() == 1 && reported.contains("duramen-restore repair"),
        "{reported}"
    );
    ensure!(matches!(harness.repaired()?, Outcome::DataLost), "the repair did not report the record as lost");
    Ok(())
}
