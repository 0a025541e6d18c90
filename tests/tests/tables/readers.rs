//! Readers don't disturb a table, and need no write access to it.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use anyhow::{Result, ensure};

use super::Fixture;

fn built() -> Result<Fixture> {
    let table = Fixture::new()?;
    table.append("users", "a=1")?;
    table.run("table follow FILE --stream users --once")?;
    Ok(table)
}

#[test]
fn reading_with_the_wrong_cluster_leaves_the_file_unchanged() -> Result<()> {
    let table = built()?;
    let before = fs::read(&table.file)?;
    let wrong = Fixture { file: table.file.clone(), ..Fixture::new()? };
    for reason in ["deleted", "replaced"] {
        for command in ["status FILE", "get FILE a", "scan FILE"] {
            wrong.fail(&format!("table {command}"), 1, "stale_table")?;
            ensure!(fs::read(&table.file)? == before, "{command} has changed the file");
        }
        assert_eq!(wrong.json("table status FILE")?["stale_reason"], reason);
        wrong.append("users", "a=other b=other")?;
    }
    assert_eq!(table.run("table scan FILE")?, "a\t1\n");
    Ok(())
}

#[test]
fn wal_files_outlive_the_follower_and_get_the_tables_mode() -> Result<()> {
    let table = built()?;
    fs::set_permissions(&table.file, fs::Permissions::from_mode(0o640))?;
    table.run("table follow FILE --once")?;
    table.run("table snapshot FILE FILE.copy")?;
    for extension in ["db-wal", "db-shm"] {
        assert_eq!(table.file.with_extension(extension).metadata()?.permissions().mode() & 0o777, 0o640);
    }

    // They don't get in the way of a new file with the same name.
    for command in ["snapshot FILE.copy FILE", "follow FILE --stream users --once"] {
        fs::remove_file(&table.file)?;
        table.run(&format!("table {command}"))?;
        assert_eq!(table.run("table get FILE a")?, "1\n");
    }
    Ok(())
}
