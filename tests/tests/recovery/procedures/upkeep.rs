//! The procedures that change an archive: a move, expiry, and the rebuild of its identity.

use anyhow::{Result, bail, ensure};

use super::{EXPORT, LOSE_LAST_MANIFEST, LOSE_LAST_SEGMENT, Machine, ON_REQUEST, blocks, commands, inline};

/// A machine with 20 archived records, and with the variables of "Copy and switch over".
fn start() -> Result<Machine> {
    let machine = Machine::start(&format!("{ON_REQUEST}\nNEW=./moved\nKEY=file:new.key"))?;
    machine.append()?;
    machine.append()?;
    machine.run("duramen-archiver key generate new.key")?;
    Ok(machine)
}

#[test]
fn move_is_done_only_if_the_destination_has_all_records() -> Result<()> {
    let machine = start()?;
    let steps = blocks("move-archive.md", "Copy and switch over", "sh")?;
    let Some((done, switch)) = steps.split_last() else { bail!("no blocks") };
    machine.run(&format!("{}cp -a moved complete", switch.concat()))?;
    // Without its segment and the closed timestamps, nothing in the destination shows that a manifest is missing.
    let end = format!("{LOSE_LAST_MANIFEST}; {LOSE_LAST_SEGMENT}; rm archive/main/closed/*");
    for loss in [LOSE_LAST_SEGMENT, &end] {
        machine.run(&loss.replace("archive/", "moved/"))?;
        let outcome = machine.try_run(done)?;
        ensure!(outcome.code != 0, "{loss}: {outcome:?}");
        machine.run("rm -r moved; cp -a complete moved")?;
    }
    machine.run(done)?;
    ensure!(machine.count(&format!("{EXPORT} --archive $NEW --key $KEY"))? == 20);
    Ok(())
}

#[test]
fn move_fails_if_the_source_lacks_records() -> Result<()> {
    let machine = start()?;
    machine.run(LOSE_LAST_SEGMENT)?;
    let outcome = machine.try_run(&commands("move-archive.md", "Copy and switch over")?)?;
    ensure!(outcome.code != 0 && outcome.output.contains("shard-0001/segments/"), "{outcome:?}");
    Ok(())
}

#[test]
fn expiry_is_enabled_only_for_a_complete_archive() -> Result<()> {
    let machine = start()?;
    let preview = commands("retention.md", "Archive expiry")?;
    let enable = inline("retention.md", "Archive expiry", "duramen-archiver expire")? + " --yes";
    machine.run(&format!("cp -a archive complete; {LOSE_LAST_SEGMENT}"))?;
    machine.fail(&preview, "expire", 1)?;
    machine.fail(&enable, "expire", 1)?;
    machine.run(&format!("cp -a complete/. archive\n{preview}{enable}"))?;
    ensure!(machine.count(EXPORT)? == 20);
    Ok(())
}

#[test]
fn identity_is_rebuilt_only_with_a_count_that_hides_no_shard() -> Result<()> {
    let machine = start()?;
    let block = blocks("verify-and-repair.md", "Rebuild the archive's identity", "bash")?.concat();
    let is_encrypted = duramen_tests::test_key_variables().into_iter().next().is_some();
    if is_encrypted {
        // `encryption/lost_identity.rs` covers that command.
        return Ok(());
    }
    let plain = Vec::from_iter(block.lines().filter(|line| !line.contains("--key"))).join("\n");
    machine.run("rm archive/archive.json")?;
    let outcome = machine.try_run(&plain.replace("--shards N", "--shards 4"))?;
    ensure!(outcome.code != 0 && outcome.last_command.contains("rebuild-identity"), "{outcome:?}");
    machine.run(&plain.replace("--shards N", "--shards 1"))?;
    ensure!(machine.count(EXPORT)? == 20);
    machine.run(&format!("rm archive/archive.json; {LOSE_LAST_SEGMENT}"))?;
    machine.fail(&plain.replace("--shards N", "--shards 1"), "", 3).map(drop)
}
