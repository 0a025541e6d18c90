//! What a reader of the bucket, the logs or the diagnostics can see.

use std::fs;
use std::path::Path;

use duramen_tests::{copy_directory, python, workspace};
use duramen_types::{Clock as _, SystemClock};

use super::*;

/// Random text, which compression leaves as it is.
const NAMES: [&str; 5] = ["tq7xk2vbn9", "sw4hzj8pcd", "cu3mfy6rle", "pg5oai1wxq", "Zk8Qw3Rt7Yp1Lm5Xc9Vb"];

/// The names and contents of all files below `path`.
fn all_bytes(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = path.display().to_string().into_bytes();
    if path.is_file() {
        bytes.extend(fs::read(path)?);
    }
    for entry in fs::read_dir(path).into_iter().flatten() {
        bytes.extend(all_bytes(&entry?.path())?);
    }
    Ok(bytes)
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    haystack.windows(needle.len()).any(|window| window == needle)
}

/// Each 256-bit hexadecimal value in `text`, as text and as bytes.
fn hashes(text: &str) -> Vec<[Vec<u8>; 2]> {
    let words = text.split(|c: char| !c.is_ascii_hexdigit());
    words
        .filter_map(|word| Some([word.into(), blake3::Hash::from_hex(word).ok()?.as_bytes().into()]))
        .collect()
}

#[test]
fn no_record_name_hash_or_key_is_stored_or_logged() -> Result<()> {
    let site = Site::new()?;
    let [tenant, stream, cursor, point, record] = NAMES;
    let url = site.url("archive", &site.generate("key")?);
    let mut node = site
        .node("data", &url)
        .set("telemetry.log_level", "debug")
        .variable("FAILPOINTS", "checkpoint.small=return")
        .start()?;
    let ctl = |line: &str| Tool::ctl(&node)?.line(line).input(record).succeed();
    // Expiry keeps the first segment and the last two snapshots.
    for _ in 0..3 {
        ctl("append gone --ack archived")?;
    }
    ctl("stream delete gone")?;
    ctl("archive flush")?;
    ctl("archive snapshot")?;
    ctl(&format!("tenant create {tenant}"))?;
    for _ in 0..6 {
        ctl(&format!("--tenant {tenant} append {stream} --ack archived"))?;
    }
    ctl(&format!("--tenant {tenant} cursor commit {stream} {cursor} 1"))?;
    ctl(&format!("restore-point create {point}"))?;
    ctl("archive flush")?;
    ctl("archive snapshot")?;
    site.export(Tool::archiver(&url)?)?;
    let mut diagnostics = String::new();
    for page in ["/health", "/status", "/config", "/archive", "/metrics"] {
        diagnostics += &node.admin_get(page)?.1;
    }
    ctl("append last")?;
    node.terminate()?;
    diagnostics += &node.process().output();
    let restore = |line: &str| Tool::restore(&url)?.line(line).succeed();
    restore("branch copy-1 --latest")?;
    restore(&format!("drill --scratch {}", site.path("scratch").display()))?;
    ensure!(crate::archive::expiry::expire_through(&url, SystemClock::new().now())? > 0);
    restore("verify --full")?;
    let manifest = restore("show main/shard-0001/manifest/00000000000000000002 --json")?;

    // The decrypted copy shows that the search would find each planted value.
    Tool::archiver(&url)?.args(["copy", "--decrypt", "--to", &site.url("plain", "")]).succeed()?;
    let stored = all_bytes(&site.path("archive"))?;
    let plain = all_bytes(&site.path("plain"))?;
    let mut planted = hashes(&manifest);
    ensure!(planted.len() >= 3, "{manifest}");
    planted.extend(
        NAMES
            .into_iter()
            .chain(["DURMANIF", "DURMPAGE", "DURCHECK", "DURASNAP", "DURCLOSE", "duramen-branch"])
            .map(|text| [text.into(), text.into()]),
    );
    for forms in planted {
        let is_in = |bytes| forms.iter().any(|form| contains(bytes, form));
        ensure!((is_in(&plain), is_in(&stored)) == (true, false), "{}", String::from_utf8_lossy(&forms[0]));
    }
    let keys = hashes(&(fs::read_to_string(site.path("key"))? + &fs::read_to_string(site.path("recovery"))?))
        .concat();
    let visible = [stored, diagnostics.into(), all_bytes(&site.path("data"))?].concat();
    ensure!(keys.len() == 4 && !keys.iter().any(|key| contains(&visible, key)));
    Ok(())
}

#[test]
fn golden_archive_opens_and_verify_finds_tampering() -> Result<()> {
    let site = Site::new()?;
    copy_directory(&workspace().join("tests/tests/golden/encrypted"), &site.path("golden"))?;
    let restore = |key: &str| Tool::restore(&site.url("golden/archive", &site.key(&format!("golden/{key}"))));
    let records = fs::read_to_string(site.path("golden/orders.txt"))?;
    for key in ["test.key", "recovery.json"] {
        ensure!(exported(restore(key)?)? == records.lines().collect::<Vec<_>>());
    }
    let verify = restore("test.key")?.line("verify --full --json");
    for folder in ["manifest", "segments"] {
        let folder = fs::read_dir(site.path("golden/archive/main/shard-0001").join(folder))?;
        let files: Vec<_> = folder.map(|entry| Ok(entry?.path())).collect::<Result<_>>()?;
        let good = fs::read(&files[0])?;
        let name = files[0].strip_prefix(site.path("golden/archive"))?.display().to_string();
        for bad in [fs::read(&files[1])?, good[..good.len() - 1].to_vec(), vec![0; good.len()]] {
            fs::write(&files[0], bad)?;
            let ran = verify.run()?;
            ensure!(ran.code == 3 && ran.stdout.contains(&name), "{ran:?}");
        }
        fs::write(&files[0], good)?;
    }
    verify.succeed().map(drop)
}

#[test]
fn python_reader_decrypts_the_golden_archive() -> Result<()> {
    let (site, Some(python)) = (Site::new()?, python()?) else { return Ok(()) };
    let reader = workspace().join("tests/format/decrypt.py");
    let golden = workspace().join("tests/tests/golden/encrypted");
    let records = fs::read_to_string(golden.join("orders.txt"))?;
    for key in ["test.key", "recovery.json"] {
        Tool::at(&python)
            .args([&reader, &golden.join("archive"), &golden.join(key), &site.path(key)])
            .succeed()?;
        let plain = Tool::restore(&site.url(key, ""))?;
        plain.clone().line("verify --full").succeed()?;
        ensure!(exported(plain)? == records.lines().collect::<Vec<_>>());
    }
    Ok(())
}
