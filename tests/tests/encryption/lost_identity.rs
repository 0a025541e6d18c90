//! `duramen-archiver rebuild-identity`, for encrypted and plain archives.

use std::fs;

use super::*;

fn rebuild(url: &str) -> Result<Tool> {
    Ok(Tool::archiver(url)?.line("rebuild-identity"))
}

#[test]
fn only_its_own_recovery_file_rebuilds_an_encrypted_identity() -> Result<()> {
    let site = Site::new()?;
    let url = site.url("archive", &site.generate("key")?);
    archive_one(site.node("data", &url), "first")?;
    let recovery = site.url("archive", &site.export(Tool::archiver(&url)?)?);
    // An unfinished copy has the same archive id, another archive key, and no archive.json.
    let copy = site.url("copy", &site.key("key"));
    Tool::archiver(&url)?.args(["copy", "--to", &copy]).succeed()?;
    Tool::archiver(&copy)?.line("key export").args([site.path("other")]).succeed()?;
    rebuild(&site.url("copy", &site.key("other")))?.fail(1, &["copy_unfinished"])?;
    rebuild(&site.url("empty", &site.key("recovery")))?.fail(1, &["no archive"])?;

    let file = site.path("archive/archive.json");
    let original = fs::read(&file)?;
    fs::remove_file(&file)?;
    Tool::restore(&recovery)?.line("list").fail(3, &["rebuild-identity"])?;
    let check = Tool::restore(&url)?.line("check").run()?;
    ensure!(check.code != 0 && format!("{check:?}").contains("rebuild-identity"), "{check:?}");
    for key in [String::new(), site.key("key"), site.key("other")] {
        rebuild(&site.url("archive", &key))?.line("--shards 1").fail(1, &["recovery file"])?;
    }
    rebuild(&recovery)?.args(["--key-id", &"0".repeat(32)]).fail(1, &["key_id_mismatch"])?;
    rebuild(&recovery)?.line("--shards 2").fail(2, &["--shards"])?;
    ensure!(json(rebuild(&recovery)?.line("--dry-run"))?["was_missing"] == true && !file.exists());
    for was_missing in [true, false] {
        ensure!(json(rebuild(&recovery)?)?["was_missing"] == was_missing);
        ensure!(fs::read(&file)? == original);
    }
    ensure!(exported(Tool::restore(&url)?)? == ["first"]);
    Ok(())
}

#[test]
fn plain_identity_is_rebuilt_without_guessing_the_shard_count() -> Result<()> {
    let site = Site::new()?;
    let url = site.url("archive", "");
    let node = || site.node("data", &url).set("cluster.shards", "2");
    archive_one(node(), "first")?;
    let original = json(Tool::restore(&url)?.line("show archive.json"))?;
    let file = site.path("archive/archive.json");
    fs::write(&file, "{")?;
    rebuild(&url)?.line("--shards 2").fail(1, &["delete archive.json"])?;
    fs::remove_file(&file)?;
    rebuild(&url)?.fail(2, &["--shards 2"])?;
    for wrong in ["0", "1", "257"] {
        rebuild(&url)?.args(["--shards", wrong]).fail(2, &["--shards"])?;
    }
    rebuild(&url)?.line("--shards 3").fail(2, &["--allow-empty-shards"])?;
    ensure!(json(rebuild(&url)?.line("--shards 3 --allow-empty-shards --dry-run"))?["shards"] == 3);
    let rebuilt = json(rebuild(&url)?.line("--shards 2"))?;
    ensure!(rebuilt["archive"] == original["archive"] && rebuilt["shards"] == 2, "{rebuilt}");
    archive_one(node(), "second")?;
    Tool::restore(&url)?.line("verify --full").succeed()?;
    ensure!(exported(Tool::restore(&url)?)? == ["first", "second"]);

    // A branch records the shard count, and a snapshot the id.
    Tool::archiver(&url)?.line("run --snapshot --data").args([site.path("data")]).succeed()?;
    Tool::restore(&url)?.line("branch side --latest").succeed()?;
    for shard in 0..=2 {
        let segments = fs::read_dir(site.path(&format!("archive/main/shard-000{shard}/segments")));
        for segment in segments.into_iter().flatten() {
            fs::write(segment?.path(), "corrupt")?;
        }
    }
    fs::remove_file(&file)?;
    rebuild(&url)?.line("--shards 3").fail(2, &["--shards"])?;
    ensure!(json(rebuild(&url)?)? == rebuilt);
    Ok(())
}
