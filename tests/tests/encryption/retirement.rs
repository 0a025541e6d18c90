//! Which keys count as spares after a rotation or a retirement.

use super::*;

#[test]
fn old_key_is_a_spare_only_while_it_is_confirmed() -> Result<()> {
    let site = Site::new()?;
    let old = site.generate("old")?;
    let new = site.generate("new")?;
    let with = |key: &str| Tool::archiver(&site.url("archive", key));
    archive_one(site.node("data", &site.url("archive", &old)), "first")?;
    with(&old)?.args(["key", "add", &new]).succeed()?;
    let node = site.node("data", &site.url("archive", &new)).unset("archive.key_check_interval").start()?;
    wait_for_metric(&node, "duramen_archive_single_key 1")?;
    ensure!(json(with(&new)?.line("key list"))?["keys"][0]["state"] == "superseded");

    ensure!(json(with(&new)?.args(["key", "add", &old]))?["added"] == true);
    wait_for_check(&node, "archive_key", "ok", "")?;
    for is_first in [true, false] {
        let report = json(with(&new)?.args(["key", "retire", &old]))?;
        ensure!(report["retired"] == is_first && report["has_spare"] == false, "{report}");
    }
    wait_for_check(&node, "archive_key", "degraded", "key export")?;
    ensure!(exported(Tool::restore(&site.url("archive", &old))?)? == ["first"]);

    with(&new)?.args(["key", "add", &old]).succeed()?;
    with(&old)?.args(["key", "retire", &new]).succeed()?;
    wait_for_check(&node, "archive_key", "degraded", "retired")?;
    wait_for_metric(&node, "duramen_archive_key_failing 1")
}

#[test]
fn retirement_always_leaves_a_key_that_works() -> Result<()> {
    let site = Site::new()?;
    let key = site.generate("key")?;
    let with = |key: &str| Tool::archiver(&site.url("archive", key));
    archive_one(site.node("data", &site.url("archive", &key)), "first")?;
    let recovery = site.export(with(&key)?)?;
    ensure!(json(with(&key)?.line("key retire recovery-file"))?["has_spare"] == false);

    let before = json(with("")?.line("key list"))?;
    let name = before["keys"][0]["key"].as_str().context("no key")?;
    let stranger = site.generate("stranger")?;
    for (given, retired, code) in [
        (key.as_str(), name, 2),
        (&recovery, name, 2),
        (&key, &stranger, 2),
        (&stranger, name, 1),
        ("", name, 1),
    ] {
        with(given)?.args(["key", "retire", retired]).fail(code, &[])?;
    }
    ensure!(json(with("")?.line("key list"))? == before);
    Ok(())
}
