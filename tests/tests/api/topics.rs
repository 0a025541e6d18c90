//! The native interfaces, `duramenctl`, exports and restores handle a topic as a whole.

use anyhow::{Context as _, Result};
use duramen_tests::{NodeProcess, NodeSettings, Tool, agent};
use serde_json::{Value, json};
use tempfile::TempDir;

struct Fixture {
    node: NodeProcess,
    directory: TempDir,
}

impl Fixture {
    fn start() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let settings = NodeSettings::in_directory(&directory.path().join("data"))
            .archive_in_directory(&directory.path().join("archive"));
        Ok(Self { node: settings.set("cluster.shards", "3").start()?, directory })
    }

    /// Starts a node with the topic `t`, whose partitions have 2, 3, 1 and 0 records.
    fn with_topic() -> Result<Self> {
        let fixture = Self::start()?;
        fixture
            .json("topic create t --partitions 4 --setting segment.ms=5 --setting retention.ms=3600000")?;
        for (stream, values) in [("t", "a\nb"), ("t~1", "c\nd\ne"), ("t~2", "f")] {
            fixture.ctl("append")?.line(stream).input(values).succeed()?;
        }
        fixture.json("cursor commit t~1 billing 2")?;
        Ok(fixture)
    }

    fn ctl(&self, line: &str) -> Result<Tool> {
        Ok(Tool::ctl(&self.node)?.line(line))
    }

    fn json(&self, line: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.ctl(line)?.line("--json").succeed()?)?)
    }

    fn export(&self, line: &str) -> Result<String> {
        Tool::restore(&format!("file://{}", self.directory.path().join("archive").display()))?
            .line("export")
            .line(line)
            .succeed()
    }

    /// The settings of a topic, and the records of each partition with their offsets and timestamps.
    fn contents(&self, name: &str) -> Result<Value> {
        let topic = self.json(&format!("stream describe {name}"))?;
        let records = (0..topic["partitions"].as_u64().context("it is not a topic")?)
            .map(|index| self.ctl(&format!("read {name} --partition {index}"))?.succeed())
            .collect::<Result<Vec<_>>>()?;
        Ok(json!([topic["settings"], topic["config"], records]))
    }
}

#[test]
fn commands_cover_all_partitions_or_say_that_they_do_not() -> Result<()> {
    let fixture = Fixture::with_topic()?;
    let then = fixture.json("restore-point create then")?["time"].take();
    let grown =
        fixture.json("stream set t --partitions 5 --setting segment.ms=default --retention-age 2h")?;
    assert_eq!(
        json!([grown["partitions"], grown["records"], grown["streams"][4]["stream"], grown["settings"]]),
        json!([5, 6, "t~4", { "retention.ms": "7200000" }])
    );
    let past = fixture.json(&format!("stream describe t --as-of {}", then.as_str().context("no time")?))?;
    assert_eq!(
        json!([past["partitions"], past["records"], past["settings"]["segment.ms"]]),
        json!([4, 6, "5"])
    );

    let list = fixture.ctl("stream list")?.succeed()?;
    let rows: Vec<Vec<_>> = list.lines().skip(1).map(|row| row.split_whitespace().collect()).collect();
    assert!(matches!(&rows[..], [row] if matches!(row[..], ["t", "0", "6", .., "5"])), "{list}");
    assert_eq!(fixture.json("cursor list t")?["partition"], 1);
    fixture.ctl("read t --json")?.fail(0, &["5 partitions", "--partition"])?;
    fixture.ctl("stream trim t 1")?.fail(0, &["5 partitions"])?;
    let read = fixture.ctl("read t --partition 2 --format value")?.run()?;
    assert_eq!((read.stdout.as_str(), read.stderr.contains("partition")), ("f\n", false));
    for rejected in
        ["set t --partitions 2", "set t --setting unknown=1", "set t~1 --partitions 9", "delete t~1"]
    {
        fixture.ctl("stream --json")?.line(rejected).fail(1, &["invalid_argument"])?;
    }
    assert!(fixture.ctl("stream delete t")?.succeed()?.contains("5 partitions, 5 records"));
    Ok(())
}

#[test]
fn http_creates_changes_and_describes_a_topic() -> Result<()> {
    let fixture = Fixture::start()?;
    let url = fixture.node.client_url() + "/v1/tenants/default/topics/t";
    let new = r#"{"partitions":2,"settings":{"cleanup.policy":"compact","segment.ms":"5"}}"#;
    for (request, body, status) in [
        (agent().put(&url), r#"{"partitions":0}"#, 400),
        (agent().put(&url), new, 201),
        (agent().put(&url), new, 409),
        (agent().patch(&url), r#"{"partitions":3,"settings":{"segment.ms":null}}"#, 200),
    ] {
        assert_eq!(request.content_type("application/json").send(body)?.status(), status, "{body}");
    }
    let topic: Value = serde_json::from_str(&agent().get(&url).call()?.body_mut().read_to_string()?)?;
    assert_eq!(
        json!([topic["partitions"], topic["settings"], topic["streams"][2]["name"]]),
        json!([3, { "cleanup.policy": "compact" }, "t~2"])
    );
    Ok(())
}

#[test]
fn import_recreates_an_exported_topic() -> Result<()> {
    let old = Fixture::with_topic()?;
    let new = Fixture::start()?;
    // The stored `retention.ms` is now outdated.
    old.json("stream set t --retention-age 2h")?;
    old.json("tenant create acme")?;
    // Some of these topics have a partition in an earlier shard than partition 0.
    let empty = ["u -t acme", "v -t acme", "w -t acme"];
    for name in empty {
        old.json(&format!("stream create {name} --partitions 3"))?;
    }
    old.ctl("archive flush")?.succeed()?;
    let expected = old.contents("t")?;
    let exported = old.export("t")?;

    new.ctl("append --import --all")?.input(old.export("--all")?).succeed()?;
    new.ctl("append renamed --import")?.input(&exported).succeed()?;
    assert_eq!([&new.contents("t")?, &new.contents("renamed")?], [&expected; 2]);
    for name in empty {
        assert_eq!(new.json(&format!("stream describe {name}"))?["partitions"], 3);
    }
    new.json("stream create small --partitions 2")?;
    new.ctl("append small --import --json")?.input(&exported).fail(1, &["stream_exists"])?;
    assert_eq!(new.json("stream describe small")?["records"], 0);
    assert_eq!(old.export("t~1")?, old.ctl("read t~1 --json")?.succeed()?);

    let file = old.directory.path().join("t.parquet");
    let report: Value = serde_json::from_str(&old.export(&format!("t --json --output {}", file.display()))?)?;
    assert_eq!(json!([report["streams"], report["records"]]), json!([4, 6]));
    assert!(String::from_utf8_lossy(&std::fs::read(file)?).contains(r#""topic":{"partitions":4,"#));
    Ok(())
}

#[test]
fn every_restore_mode_covers_all_partitions() -> Result<()> {
    let fixture = Fixture::with_topic()?;
    let expected = fixture.contents("t")?;
    let restore = |options: &str, name: &str, totals: [u64; 3]| -> Result<()> {
        let done = fixture.json(&format!("stream restore t {options}"))?;
        assert_eq!(
            json!([done["partitions"], done["records"], done["discarded_records"]]),
            json!(totals),
            "{options}"
        );
        assert_eq!(fixture.contents(name)?, expected, "{options}");
        assert_eq!(fixture.json(&format!("cursor get {name}~1 billing"))?["offset"], 2, "{options}");
        Ok(())
    };
    fixture.json("stream delete t")?;
    assert_eq!(fixture.json("stream list --deleted")?["tail"], 6);
    restore("", "t", [4, 6, 0])?;

    fixture.json("restore-point create good")?;
    fixture.json("stream trim t~1 2")?;
    fixture.json("stream trim t~2 1")?;
    restore("--untrim --restore-point good", "t", [4, 6, 0])?;

    fixture.json("stream set t --partitions 5 --setting segment.ms=9")?;
    for stream in ["t~1", "t~4"] {
        fixture.ctl("append")?.line(stream).input("garbage").succeed()?;
    }
    restore("--restore-point good --replace --yes", "t", [5, 6, 2])?;
    fixture.ctl("stream describe t~4 --json")?.fail(1, &["unknown_stream"])?;
    restore("--restore-point good --as copy", "copy", [4, 6, 0])
}
