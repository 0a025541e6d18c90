use std::collections::BTreeSet;

use duramen_api::{Code, Error};
use duramen_types::Acknowledgement;

use super::names::{ALL, MetricType};
use super::*;

#[test]
fn committed_metrics_page_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md");
    if std::env::var_os("DURAMEN_REGENERATE_DOCS").is_some_and(|value| value == "1") {
        #[expect(clippy::disallowed_methods, reason = "a page of the manual needs no durability")]
        std::fs::write(path, metrics_reference()).unwrap();
    }
    let committed = std::fs::read_to_string(path).unwrap_or_default();
    assert!(
        committed == metrics_reference(),
        "docs/reference/metrics.md is out of date; run: DURAMEN_REGENERATE_DOCS=1 cargo test -p duramen-telemetry"
    );
}

/// The metric names in the `# TYPE` lines.
fn families(text: &str) -> BTreeSet<String> {
    text.lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
        .filter_map(|rest| rest.split(' ').next())
        .map(str::to_owned)
        .collect()
}

#[test]
fn rendered_metrics_match_the_declarations() {
    let metrics = Metrics::new();
    metrics.append_acknowledged(Acknowledgement::Local, 3, 100, 0.01);
    metrics.wal_synced(0.001, 4, 4096);
    metrics.uploaded(10, 0.1);
    metrics.read_answered(ReadSource::Local, 0.1);
    metrics.observed().tenants(&[("default".to_owned(), TenantUse::default())].into());
    metrics.observed().archive_requests("create", 1, 0, 0);
    drop(metrics.requests().begin(Endpoint::Grpc("of a test")));
    metrics.kafka().handled("Produce", 0.1, 1, 1);
    metrics.kafka().failed("Produce", "InvalidRecord");
    metrics.kafka().transaction_decided("committed");
    let declared: BTreeSet<_> = ALL.iter().map(|metric| metric.name.to_owned()).collect();
    assert_eq!(families(&metrics.render()), declared);
}

#[test]
fn names_end_in_their_unit_and_counters_in_total() {
    for metric in ALL {
        let name = metric.name;
        assert!(name.starts_with("duramen_"), "{name}");
        assert_eq!(name.ends_with("_total"), metric.kind == MetricType::Counter, "{name}");
        let stem = name.trim_end_matches("_total");
        assert!(metric.unit.is_empty() || stem.ends_with(metric.unit), "{name} is in {}", metric.unit);
        assert!(metric.help.ends_with('.'), "{name}");
    }
}

#[test]
fn nodes_in_one_process_have_separate_metrics() {
    let one = Metrics::new();
    let other = Metrics::new();
    one.failed(&Error::new(Code::DiskFull, ""));
    let series = "duramen_errors_total{code=\"disk_full\"}";
    assert!(one.render().contains(&format!("{series} 1")));
    assert!(other.render().contains(&format!("{series} 0")));
}

#[test]
fn tailing_reader_is_counted_until_dropped() {
    let metrics = Metrics::new();
    let follower = metrics.follower();
    assert!(metrics.render().contains("duramen_followers 1"));
    drop(follower);
    assert!(metrics.render().contains("duramen_followers 0"));
}

#[test]
fn append_is_counted_by_acknowledgement_level() {
    let metrics = Metrics::new();
    metrics.append_acknowledged(Acknowledgement::Quorum, 5, 700, 0.004);
    let text = metrics.render();
    for line in [
        "duramen_appends_total{ack=\"quorum\"} 1",
        "duramen_append_records_total{ack=\"quorum\"} 5",
        "duramen_append_bytes_total{ack=\"quorum\"} 700",
        "duramen_append_duration_seconds_bucket{ack=\"quorum\",le=\"0.005\"} 1",
        "duramen_append_duration_seconds_bucket{ack=\"quorum\",le=\"0.0025\"} 0",
        "duramen_appends_total{ack=\"local\"} 0",
    ] {
        assert!(text.contains(line), "{line} is not in\n{text}");
    }
}
