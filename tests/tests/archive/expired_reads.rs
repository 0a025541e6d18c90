//! A node reads the past while expiry deletes it.

use anyhow::{Result, ensure};
use duramen_tests::Tool;
use duramen_types::{Clock as _, SystemClock};

use super::fixture::{Fixture, ctl};

#[test]
fn segment_that_expires_during_a_read_is_no_corruption() -> Result<()> {
    let fixture = Fixture::new()?;
    let node = fixture.node("node").start()?;
    ctl(&node, "append other --ack archived")?;
    ctl(&node, "append orders --ack archived")?;
    let time = duramen_client::when::format(SystemClock::new().now());
    ctl(&node, "stream delete orders")?;
    for _ in 0..3 {
        ctl(&node, "append other --ack archived")?;
        ctl(&node, "archive snapshot")?;
    }
    ensure!(fixture.expire()? > 0);
    // Like a read that is already open, this one doesn't see the new horizons.
    std::fs::remove_dir_all(fixture.path("archive/_floors"))?;
    let read = Tool::ctl(&node)?.line("read orders --json --as-of").args([&time]).run()?;
    ensure!(read.code != 0 && read.stderr.contains("not_covered"), "{read:?}");
    Ok(())
}
