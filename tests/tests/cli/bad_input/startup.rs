//! Startup failures: a port in use, invalid configuration and a full disk. `recovery::disk_full` covers a disk that fills up later.

use std::net::TcpListener;

use anyhow::Result;
use duramen_tests::SmallDisk;

use super::*;

#[test]
fn port_in_use_error_names_setting_and_flag() -> Result<()> {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let address = taken.local_addr()?.to_string();
    let ports = [
        ("listen.clients", "--listen"),
        ("listen.admin", "--admin-listen"),
        ("listen.peers", "--peer-listen"),
    ];
    for (key, flag) in ports {
        let directory = tempfile::tempdir()?;
        let data = directory.path().join("data");
        let (status, output) =
            NodeSettings::in_directory(&data).set(key, &address).start_expecting_failure()?;
        ensure!(status.code() == Some(1), "{status}: {output}");
        for part in [address.as_str(), key, flag, "in use"] {
            ensure!(output.contains(part), "the node does not say {part:?}:\n{output}");
        }
        ensure!(!data.exists(), "nothing was made before the ports were had");
    }
    Ok(())
}

#[test]
fn all_configuration_errors_are_reported_with_their_lines() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("duramen.toml");
    let text = "[node]\nid = \"one\"\n\n[wal]\nsegment_sise = \"64MiB\"\n\n[cluster]\nshards = 300\n";
    #[expect(clippy::disallowed_methods, reason = "a test's own file")]
    std::fs::write(&file, text)?;
    let named = file.display();
    let parts = [
        format!("{named}:2: node.id: "),
        format!("{named}:5: wal.segment_sise: "),
        "wal.segment_size".to_owned(),
        format!("{named}:8: cluster.shards: "),
        " 300".to_owned(),
        " 256".to_owned(),
    ];
    let parts = parts.each_ref().map(String::as_str);
    for serve in [&["serve"][..], &[], &["serve", "--validate"]] {
        let tool = Tool::node()?.args(serve.to_vec()).args(["--config"]).args([file.as_os_str()]);
        let output = tool.fail(2, &parts)?;
        let summary = output.lines().find(|line| line.contains("docs/reference/configuration.md"));
        ensure!(summary.is_some_and(|line| line.contains('3')), "no count of the errors: {output}");
    }
    // The same file, named by the environment variable.
    let tool = Tool::node()?.variable("DURAMEN_CONFIG", &file.display().to_string());
    tool.fail(2, &parts)?;
    Ok(())
}

#[test]
fn too_little_free_space_at_startup_is_reported() -> Result<()> {
    let Some(disk) = SmallDisk::mount(6 << 20)? else { return Ok(()) };
    let data = disk.path().join("data");
    let settings = NodeSettings::in_directory(&data).set("wal.segment_size", "32MiB");
    let (status, output) = settings.clone().start_expecting_failure()?;
    ensure!(status.code() == Some(1), "{status}: {output}");
    let named = data.display().to_string();
    for part in [named.as_str(), "free", "--data", "wal.reserve"] {
        ensure!(output.contains(part), "the node does not say {part:?}:\n{output}");
    }
    Ok(())
}

#[test]
fn full_disk_fails_startup_until_space_is_freed() -> Result<()> {
    let Some(disk) = SmallDisk::mount(48 << 20)? else { return Ok(()) };
    let data = disk.path().join("data");
    let settings = NodeSettings::in_directory(&data)
        .set("wal.segment_size", "4MiB")
        .set("wal.reserve", "1MiB")
        .set("log.record_limit", "256KiB")
        .set("log.batch_limit", "1MiB")
        .set("cluster.shards", "1");
    let mut node = settings.clone().start()?;
    Tool::ctl(&node)?.line("append orders").input("before\n").succeed()?;
    node.kill_9()?;
    // Remove the preallocated WAL files, which the node would otherwise delete to free space.
    for file in std::fs::read_dir(data.join("wal"))? {
        let file = file?;
        if file.file_name().to_string_lossy().starts_with("spare-") {
            std::fs::remove_file(file.path())?;
        }
    }
    let ballast = disk.path().join("ballast");
    #[expect(clippy::disallowed_methods, reason = "somebody else's file, which fills the disk")]
    std::fs::write(&ballast, vec![0; 64 << 20]).expect_err("the disk is full");
    let (status, output) = settings.start_expecting_failure()?;
    ensure!(status.code() == Some(1), "{status}: {output}");
    for part in [data.display().to_string().as_str(), "No space left on device"] {
        ensure!(output.contains(part), "the node does not say {part:?}:\n{output}");
    }
    std::fs::remove_file(&ballast)?;
    node.start_again()?;
    ensure!(Tool::ctl(&node)?.line("read orders").succeed()?.contains("before"), "nothing is lost");
    Ok(())
}

#[test]
fn join_list_with_spaces_starts_nothing() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let data = directory.path().join("data");
    let peers = duramen_tests::free_addresses::<3>()?.map(|address| address.to_string());
    let (status, output) = NodeSettings::in_directory(&data)
        .archive_in_directory(&directory.path().join("archive"))
        .set("listen.peers", &peers[0])
        .argument("--join")
        .argument(&peers.join(" "))
        .start_expecting_failure()?;
    ensure!(status.code() == Some(2) && output.contains("--join: cluster.join:"), "{status}: {output}");
    ensure!(!data.exists(), "the node created its data directory");
    Ok(())
}
