//! "Rebuild a node after disk loss", and the backup and restore of a node that has no archive.

use anyhow::{Result, ensure};

use super::{Machine, READ, blocks, commands};

const PAGE: &str = "disaster-recovery.md";
const LOSE_DISK: &str = "systemctl stop duramen; rm -r /var/lib/duramen";

fn rebuild() -> Result<String> {
    commands(PAGE, "Rebuild a node after disk loss")
}

#[test]
fn rebuilt_node_has_its_records_and_cursors() -> Result<()> {
    let machine = Machine::start("")?;
    machine.run("duramenctl stream create orders; duramenctl cursor commit orders billing 0")?;
    machine.append()?;
    machine.run(LOSE_DISK)?;
    machine.run(&rebuild()?)?;
    ensure!(machine.count(READ)? == 10);
    machine.run("duramenctl cursor get orders billing").map(drop)
}

#[test]
fn rebuild_stops_at_a_second_live_branch() -> Result<()> {
    let machine = Machine::start("")?;
    machine.append()?;
    let _staging = machine.start_staging()?;
    machine.run(LOSE_DISK)?;
    let output = machine.fail(&rebuild()?, "hydrate", 2)?;
    ensure!(output.contains("--branch main") && output.contains("--branch staging"), "{output}");
    Ok(())
}

#[test]
fn rebuild_stops_if_the_archive_lacks_records() -> Result<()> {
    let machine = Machine::start("")?;
    machine.append()?;
    machine.append()?;
    machine.run(&format!("{LOSE_DISK}; cp -a archive complete"))?;
    for folder in ["segments", "manifest"] {
        machine.run(&format!("rm \"$(ls archive/main/shard-0001/{folder}/* | tail -n 1)\""))?;
        machine.fail(&rebuild()?, "hydrate", 3)?;
        machine.run("cp -a complete/. archive")?;
    }
    Ok(())
}

#[test]
fn node_without_an_archive_is_restored_only_from_an_intact_copy() -> Result<()> {
    let machine = Machine::install()?;
    machine.run("systemctl start duramen; seq 10 | sed s/^/order-/ | duramenctl append orders")?;
    machine.run(&commands(PAGE, "Back up a node that has no archive")?)?;
    let restore = blocks(PAGE, "Restore a node that has no archive", "bash")?.concat();
    machine.run(&format!("{LOSE_DISK}\n{restore}systemctl start duramen; duramenctl health"))?;
    ensure!(machine.count(READ)? == 10);

    machine.run(&format!("{LOSE_DISK}; sed -i s/order-5/ORDER-5/ /var/lib/duramen.copy/wal/*"))?;
    machine.fail(&restore, "salvage", 3).map(drop)
}
