//! Checks that CloudWatch alarms and dashboards use documented metrics, with the dimensions that the node is configured with. The tests in
//! `observability::cloudwatch` check that a node emits the documented metrics.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Terraform, only, workspace};

/// A CloudWatch metric and its statistic, as an alarm or a widget refers to them.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MetricReference {
    namespace: String,
    metric: String,
    dimensions: BTreeMap<String, String>,
    statistic: String,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

fn map(value: &Value) -> BTreeMap<String, String> {
    value.as_object().into_iter().flatten().map(|(name, value)| (name.clone(), text(value))).collect()
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Returns the metrics that the alarms use, each with its alarm's description.
fn alarm_metrics(resources: &[Value]) -> Vec<(MetricReference, String)> {
    let alarms = resources.iter().filter(|resource| resource["type"] == "aws_cloudwatch_metric_alarm");
    let mut watched = Vec::new();
    for alarm in alarms.map(|alarm| &alarm["values"]) {
        let of = |of: &Value, statistic: &str| MetricReference {
            namespace: text(&of["namespace"]),
            metric: text(&of["metric_name"]),
            dimensions: map(&of["dimensions"]),
            statistic: text(&of[statistic]),
        };
        let about = text(&alarm["alarm_description"]);
        if alarm["metric_query"][0].is_null() {
            watched.push((of(alarm, "statistic"), about));
        } else {
            let metrics = list(&alarm["metric_query"]).flat_map(|query| list(&query["metric"]));
            watched.extend(metrics.map(|metric| (of(metric, "stat"), about.clone())));
        }
    }
    watched
}

/// Returns the dashboard's metrics and its log queries.
fn dashboard_metrics(resources: &[Value]) -> Result<(Vec<MetricReference>, Vec<String>)> {
    let body = text(&only(resources, "aws_cloudwatch_dashboard", "this")?["dashboard_body"]);
    let body: Value = serde_json::from_str(&body).context("a dashboard is JSON")?;
    let mut watched = Vec::new();
    let mut queries = Vec::new();
    let mut places = BTreeSet::new();
    for widget in list(&body["widgets"]) {
        let place = (widget["y"].as_u64(), widget["x"].as_u64());
        ensure!(place.0.is_some() && places.insert(place), "two widgets are in one place: {widget:#}");
        let properties = &widget["properties"];
        ensure!(properties["region"] == "eu-central-1", "{widget:#}");
        queries.extend(properties["query"].as_str().map(str::to_owned));
        for metric in list(&properties["metrics"]) {
            let words: Vec<_> = list(metric).map(text).collect();
            let [namespace, name, dimensions @ ..] = words.as_slice() else {
                anyhow::bail!("{metric} names no metric");
            };
            let pairs =
                dimensions.chunks(2).filter_map(|pair| Some((pair.first()?.clone(), pair.get(1)?.clone())));
            watched.push(MetricReference {
                namespace: namespace.clone(),
                metric: name.clone(),
                dimensions: pairs.collect(),
                statistic: text(&properties["stat"]),
            });
        }
    }
    Ok((watched, queries))
}

/// Returns the CloudWatch metrics that a single node or a cluster member emits, with their units.
fn documented(is_member: bool) -> Result<BTreeMap<String, String>> {
    let page = std::fs::read_to_string(workspace().join("docs/reference/metrics.md"))?;
    let part = page.split("\n## CloudWatch\n").nth(1).context("the page has a part for CloudWatch")?;
    let rows = part
        .lines()
        .filter(|line| line.starts_with("| `") && (is_member || !line.contains("| other nodes |")));
    Ok(rows
        .map(|row| {
            let cells: Vec<_> = row.split('|').map(str::trim).collect();
            (cells[1].trim_matches('`').to_owned(), cells[2].to_owned())
        })
        .collect())
}

/// The anchors of the runbook's headings.
fn anchors() -> Result<BTreeSet<String>> {
    let page = std::fs::read_to_string(workspace().join("docs/operations/RUNBOOK.md"))?;
    let headings = page.lines().filter_map(|line| line.strip_prefix("## "));
    Ok(headings.map(|heading| heading.to_lowercase().replace(' ', "-")).collect())
}

/// Returns the environment of an example's node.
fn environment(resources: &[Value], example: &str) -> Result<BTreeMap<String, String>> {
    if example == "ecs" {
        let task = only(resources, "aws_ecs_task_definition", "node")?;
        let containers: Value = serde_json::from_str(&text(&task["container_definitions"]))?;
        return Ok(list(&containers[0]["environment"])
            .map(|entry| (text(&entry["name"]), text(&entry["value"])))
            .collect());
    }
    let files = super::user_data::user_data_files(resources, "node")?;
    super::user_data::source_env_file(files.get("/etc/duramen/duramen.env").context("it has an environment")?)
}

#[test]
fn alarms_and_dashboards_match_the_emitted_metrics() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let documented = documented(false)?;
    let anchors = anchors()?;
    for example in ["ecs", "single-vm"] {
        let resources = terraform.apply(example, "acme-duramen")?;
        let environment = environment(&resources, example)?;
        let set = |name: &str| environment.get(name).map(String::as_str);
        ensure!(set("DURAMEN_CLOUDWATCH__EMF") == Some("true"), "{example}: the node writes no metrics");
        let cluster = set("DURAMEN_CLOUDWATCH__CLUSTER").context("the cluster has a name")?;
        let node = set("DURAMEN_NODE__ID").context("the node has a number")?;
        ensure!(set("DURAMEN_CLOUDWATCH__NAMESPACE").is_none(), "{example}: alarms know the default one");
        let expected: BTreeMap<_, _> =
            [("cluster".to_owned(), cluster.to_owned()), ("node".to_owned(), node.to_owned())].into();

        let alarms = alarm_metrics(&resources);
        for (_, about) in alarms.iter().filter(|(_, about)| about.contains("RUNBOOK.md")) {
            let anchor = about.split("RUNBOOK.md#").nth(1).context("a link has an anchor")?;
            ensure!(anchors.contains(anchor), "{example}: the runbook has no #{anchor}: {about}");
        }
        let (shown, queries) = dashboard_metrics(&resources)?;
        ensure!(queries.len() == 1, "{queries:?}");
        let watched: Vec<_> = alarms.into_iter().map(|(watched, _)| watched).chain(shown).collect();
        let mut used = BTreeSet::new();
        for watched in watched.iter().filter(|watched| watched.namespace == "Duramen") {
            let unit = documented.get(&watched.metric);
            let unit = unit.with_context(|| format!("{example}: no node writes {}", watched.metric))?;
            ensure!(watched.dimensions == expected, "{example}: the node isn't {watched:?}");
            // Counts cover an interval, so they are summed. All other metrics are gauges or extremes.
            let of_an_interval = unit == "Count" || watched.metric.ends_with("_bytes");
            let adds_up = of_an_interval && !is_gauge(&watched.metric);
            ensure!((watched.statistic == "Sum") == adds_up, "{example}: {watched:?}, in {unit}");
            used.insert(watched.metric.clone());
        }
        let unused: Vec<_> = documented.keys().filter(|name| !used.contains(*name)).collect();
        ensure!(unused.is_empty(), "{example}: billed, and watched by nobody: {unused:?}");
    }
    Ok(())
}

/// `tests/ecs` compares the same alarms with the output of running nodes.
#[test]
fn each_cluster_metric_of_each_node_has_an_alarm() -> Result<()> {
    let Some(terraform) = Terraform::find()? else { return Ok(()) };
    let of_single_node = documented(false)?;
    let anchors = anchors()?;
    let mut expected = BTreeSet::new();
    for metric in documented(true)?.keys().filter(|metric| !of_single_node.contains_key(*metric)) {
        for node in ["1", "2", "3"] {
            expected
                .insert((metric.clone(), map(&serde_json::json!({ "cluster": "duramen", "node": node }))));
        }
    }
    ensure!(!expected.is_empty(), "no cluster metric is documented");
    for example in ["ecs-cluster", "three-vms"] {
        let resources = terraform.apply(example, "acme-duramen")?;
        let (in_alarms, descriptions): (Vec<_>, Vec<_>) = alarm_metrics(&resources).into_iter().unzip();
        for (_, anchor) in descriptions.iter().filter_map(|text| text.split_once("RUNBOOK.md#")) {
            ensure!(anchors.contains(anchor), "the runbook has no #{anchor}");
        }
        for references in [in_alarms, dashboard_metrics(&resources)?.0] {
            let found: BTreeSet<_> = references
                .into_iter()
                .filter(|found| found.namespace == "Duramen" && !of_single_node.contains_key(&found.metric))
                .map(|found| (found.metric, found.dimensions))
                .collect();
            ensure!(found == expected, "{example}: {found:?}");
        }
    }
    Ok(())
}

/// Whether a metric with a count unit is a current value, and not a total over an interval.
fn is_gauge(metric: &str) -> bool {
    metric.starts_with("archive_lag") || metric == "verification_findings"
}
