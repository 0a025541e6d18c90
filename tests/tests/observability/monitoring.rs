//! Static checks of the dashboards and alerts. The submodules run their queries against live nodes.

#![expect(clippy::disallowed_methods, reason = "a test's own files")]

mod cluster;
mod faults;
mod fixture;
mod load;
mod optional_features;
mod prometheus;
mod queries;
mod tables;
mod values;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use duramen_tests::{python, run, text, tool, workspace};
use serde_json::{Value, json};

/// The runbook in the package. A relative link would lead into Grafana or Alertmanager.
const RUNBOOK_URL: &str = "file:///usr/share/doc/duramen/docs/operations/RUNBOOK.md";

/// Returns the path and parsed contents of each dashboard.
fn dashboards() -> Vec<(PathBuf, Value)> {
    let directory = workspace().join("grafana/dashboards");
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 3, "there are {} dashboards", files.len());
    files.into_iter().map(|path| (path.clone(), read_json(&path))).collect()
}

fn read_json(path: &Path) -> Value {
    serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap()
}

/// Returns the panels, without row headers.
fn panels(dashboard: &Value) -> Vec<&Value> {
    dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row").collect()
}

/// Long enough for one scrape per second, and short enough that startup events soon drop out.
const RATE_INTERVAL: &str = "15s";

/// Substitutes the dashboard variables as Grafana would.
fn expand_variables(query: &str) -> String {
    let variables =
        [("$__rate_interval", RATE_INTERVAL), ("$cluster", ".*"), ("$node", ".*"), ("$tenant", ".*")];
    let query = variables.iter().fold(query.to_owned(), |query, (name, value)| query.replace(name, value));
    assert!(!query.contains('$'), "{query}");
    query
}

/// Whether the query only has data on a multi-node cluster. Its first metric decides, because later ones may only filter it.
fn is_cluster_query(query: &str) -> bool {
    query.split_once("duramen_").is_some_and(|(_, rest)| rest.starts_with("cluster_"))
}

/// Whether the query only has data in a cluster with a replication factor.
fn is_placement_query(query: &str) -> bool {
    query.contains("duramen_placement_shards") || query.contains("duramen_placement_moves")
}

fn is_copy_query(query: &str) -> bool {
    query.contains("duramen_copy_")
        || query.contains("duramen-copy")
        || query.contains("duramen_second_archive_")
}

fn is_mirror_query(query: &str) -> bool {
    query.contains("duramen_mirror_")
}

fn is_table_query(query: &str) -> bool {
    query.contains("duramen_table_") || query.contains("duramen-table")
}

/// Whether the query has data on any node.
fn is_basic_query(query: &str) -> bool {
    ![
        is_cluster_query,
        is_copy_query,
        is_kafka_query,
        is_mirror_query,
        is_optional,
        is_placement_query,
        is_table_query,
    ]
    .iter()
    .any(|needs_more| needs_more(query))
}

/// Whether the query only has data on nodes with a Kafka port.
fn is_kafka_query(query: &str) -> bool {
    query.contains("duramen_kafka_") || query.contains("port=\"kafka\"")
}

/// Whether the query only has data on nodes with certificates, tokens, days of archive maintenance or encryption.
fn is_optional(query: &str) -> bool {
    [
        "duramen_certificate_",
        "duramen_token_",
        "duramen_audit_",
        "duramen_archive_floor_",
        "duramen_archive_maintenance_",
        "duramen_archive_objects",
        "duramen_archive_stored_",
        "_key_failing",
        "_single_key",
    ]
    .iter()
    .any(|part| query.contains(part))
}

/// Returns every name in the query that has the prefix of a node metric.
fn metric_names(query: &str) -> BTreeSet<&str> {
    query
        .split(|character: char| !(character.is_ascii_alphanumeric() || character == '_'))
        .filter(|word| word.starts_with("duramen_"))
        .collect()
}

/// Returns the metrics in `docs/reference/metrics.md`. A histogram is expanded to its series.
fn documented() -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for row in text("docs/reference/metrics.md").lines().filter(|line| line.starts_with("| `duramen_")) {
        let mut cells = row.split('|').map(str::trim).skip(1);
        let name = cells.next().unwrap().trim_matches('`').to_owned();
        if cells.next() == Some("histogram") {
            names.extend(["bucket", "sum", "count"].map(|part| format!("{name}_{part}")));
        } else {
            names.insert(name);
        }
    }
    assert!(names.len() > 30, "{names:?}");
    names
}

/// The anchors of the runbook's headings, as GitHub and GitLab make them.
fn anchors() -> BTreeSet<String> {
    let page = text("docs/operations/RUNBOOK.md");
    let headings = page.lines().filter(|line| line.starts_with('#'));
    headings
        .map(|line| {
            let heading = line.trim_start_matches('#').trim().to_lowercase();
            let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
            kept.map(|c| if c == ' ' { '-' } else { c }).collect()
        })
        .collect()
}

#[test]
fn dashboards_match_their_generator() -> Result<()> {
    let Some(python) = tool("python3")? else { return Ok(()) };
    run(Command::new(python).arg(workspace().join("grafana/generate")).arg("--check"))?;
    Ok(())
}

#[test]
fn panels_have_a_description_unit_and_runbook_link() {
    let anchors = anchors();
    let mut ids = BTreeSet::new();
    for (path, dashboard) in dashboards() {
        let path = path.display();
        assert!(ids.insert(dashboard["uid"].as_str().unwrap().to_owned()), "{path}: its uid is another's");
        let names: Vec<_> = dashboard["templating"]["list"].as_array().unwrap().iter().collect();
        for wanted in ["datasource", "cluster", "node", "tenant", "runbook"] {
            assert!(
                names.iter().any(|variable| variable["name"] == wanted),
                "{path} has no variable {wanted}"
            );
            let used = Value::from(panels(&dashboard).into_iter().cloned().collect::<Vec<_>>()).to_string();
            let how = [format!("${wanted}\\\""), format!("${{{wanted}")];
            assert!(how.iter().any(|how| used.contains(how)), "{path}: no panel uses the variable {wanted}");
        }
        let mut titles = BTreeSet::new();
        for panel in panels(&dashboard) {
            let title = panel["title"].as_str().unwrap();
            assert!(titles.insert(title), "{path}: {title} is there twice");
            let description = panel["description"].as_str().unwrap();
            let (description, section) = description.split_once(" Runbook section: ").unwrap();
            assert!(description.len() > 15 && description.ends_with('.'), "{path}: {title}: {description}");
            let defaults = &panel["fieldConfig"]["defaults"];
            assert!(!defaults["unit"].as_str().unwrap().is_empty(), "{path}: {title}");
            assert!(!defaults["thresholds"]["steps"].as_array().unwrap().is_empty(), "{path}: {title}");
            let link = panel["links"][0]["url"].as_str().unwrap();
            let anchor =
                link.strip_prefix("${runbook:raw}#").unwrap_or_else(|| panic!("{path}: {title}: {link}"));
            assert!(anchors.contains(anchor), "{path}: {title}: the runbook has no #{anchor}");
            assert!(section.contains(anchor), "{path}: {title}: {section}");
            for target in panel["targets"].as_array().unwrap() {
                assert_eq!(target["datasource"]["uid"], "${datasource}", "{path}: {title}");
            }
        }
    }
}

#[test]
fn import_selects_default_data_source_and_shows_runbook_url() {
    for (path, dashboard) in dashboards() {
        let variables = dashboard["templating"]["list"].as_array().unwrap();
        for (name, value) in [("datasource", "default"), ("runbook", RUNBOOK_URL)] {
            let variable = variables.iter().find(|variable| variable["name"] == name).unwrap();
            assert_eq!(variable["current"], json!({ "text": value, "value": value }), "{}", path.display());
            assert_eq!(variable["hide"], 0, "{}: {name}", path.display());
        }
    }
}

#[test]
fn dead_nodes_and_missing_values_are_not_shown_in_green() {
    let overview = read_json(&workspace().join("grafana/dashboards/overview.json"));
    for (title, value) in [("Nodes", 0), ("Nodes down", 1)] {
        let panel = panels(&overview).into_iter().find(|panel| panel["title"] == title).unwrap();
        let steps = panel["fieldConfig"]["defaults"]["thresholds"]["steps"].as_array().unwrap();
        let reached = steps.iter().rfind(|step| step["value"].as_u64() <= Some(value)).unwrap();
        assert_eq!(reached["color"], "red", "{title}");
    }
    for (_, dashboard) in dashboards() {
        for panel in panels(&dashboard).into_iter().filter(|panel| panel["type"] == "stat") {
            let mappings = panel["fieldConfig"]["defaults"]["mappings"].as_array().unwrap();
            let missing = mappings.iter().find(|mapping| mapping["options"]["match"] == "null+nan");
            let colour = missing.and_then(|mapping| mapping["options"]["result"]["color"].as_str());
            assert_eq!(colour, Some("text"), "{}", panel["title"]);
        }
    }
}

#[test]
fn queries_use_only_documented_metrics() {
    let documented = documented();
    let mut used = BTreeSet::new();
    let mut check = |place: &str, query: &str| {
        for name in metric_names(query) {
            assert!(documented.contains(name), "{place}: {name} is not in docs/reference/metrics.md");
            used.insert(name.to_owned());
        }
    };
    for (path, dashboard) in dashboards() {
        for panel in panels(&dashboard) {
            for target in panel["targets"].as_array().unwrap() {
                let place = format!("{}: {}", path.display(), panel["title"]);
                check(&place, target["expr"].as_str().unwrap());
            }
        }
    }
    for line in text("grafana/alerts/duramen.yaml").lines().filter(|line| !line.trim().starts_with('#')) {
        check("duramen.yaml", line);
    }
    assert!(used.len() > 30, "{used:?}");
}

#[test]
fn dashboards_conform_to_the_grafana_schema() -> Result<()> {
    let Some(python) = python()? else { return Ok(()) };
    let files = dashboards().into_iter().map(|(path, _)| path);
    run(Command::new(python).arg(workspace().join("tests/grafana/schema")).args(files))?;
    Ok(())
}

#[test]
fn alert_rules_are_valid_tested_and_linked_to_the_runbook() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let rules = text("grafana/alerts/duramen.yaml");
    let names: Vec<_> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(names.len() >= 11, "{names:?}");
    let files = [
        "duramen.yaml",
        "ages.yaml",
        "copies.yaml",
        "copies_for_days.yaml",
        "mirrors.yaml",
        "replicas.yaml",
        "tables.yaml",
        "weeks.yaml",
    ];
    let cases = files.map(|file| text(&format!("grafana/alerts/tests/{file}"))).concat();
    for name in &names {
        for how in ["fires", "is silent"] {
            assert!(cases.contains(&format!("- name: {name} {how}\n")), "no test in which {name} {how}");
        }
    }
    let anchors = anchors();
    let links: Vec<_> = rules.lines().filter_map(|line| line.trim().strip_prefix("runbook_url: ")).collect();
    assert_eq!(links.len(), names.len(), "each alert has a link to the runbook");
    let runbook = text("docs/operations/RUNBOOK.md");
    for (name, link) in names.iter().zip(links) {
        let anchor = link.strip_prefix(&format!("{RUNBOOK_URL}#")).unwrap_or_else(|| panic!("{link}"));
        assert!(anchors.contains(anchor), "the runbook has no #{anchor}");
        let row = runbook.lines().find(|line| line.starts_with('|') && line.contains(name));
        let row = row.unwrap_or_else(|| panic!("{name} is not in the runbook's table"));
        assert!(
            row.contains(&format!("(#{anchor})")),
            "{name} leads to #{anchor}, and the table elsewhere: {row}"
        );
    }
    for severity in rules.lines().filter_map(|line| line.trim().strip_prefix("severity: ")) {
        assert!(matches!(severity, "critical" | "warning"), "{severity}");
    }

    let Some(promtool) = tool("promtool")? else { return Ok(()) };
    let alerts = workspace().join("grafana/alerts");
    run(Command::new(&promtool).args(["check", "rules"]).arg(alerts.join("duramen.yaml")))?;
    let mut tests = Command::new(&promtool);
    tests.current_dir(alerts.join("tests")).args(["test", "rules"]);
    run(tests.args(files))?;
    Ok(())
}
