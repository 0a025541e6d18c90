//! Checks the metrics, panels and alerts of a table follower on a real Prometheus.

use anyhow::{Result, ensure};
use duramen_tests::{Deadline, NodeSettings, Tool, free_addresses, tool};

use super::fixture::accelerated_rules;
use super::prometheus::Prometheus;
use super::{dashboards, documented, expand_variables, is_table_query, panels};

#[test]
fn table_queries_have_data_and_a_stale_table_alerts() -> Result<()> {
    let Some(program) = tool("prometheus")? else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    let node = NodeSettings::in_directory(&directory.path().join("data")).start()?;
    let [address] = free_addresses()?;
    Tool::ctl(&node)?.line("stream create users").succeed()?;
    let _follower = Tool::ctl(&node)?
        .line(&format!("table follow --stream users --listen {address}"))
        .args([directory.path().join("users.db")])
        .spawn()?;
    let rules = directory.path().join("rules.yaml");
    std::fs::write(&rules, accelerated_rules())?;
    let prometheus = Prometheus::start(&program, &[("test", format!("http://{address}"))], &rules)?;
    let wait_for = |query: &str| {
        Deadline::after_secs(90).wait(|| {
            ensure!(!prometheus.client().query(query)?.is_empty(), "{query} has no data");
            Ok(())
        })
    };
    let mut queries = Vec::from_iter(documented());
    for (_, dashboard) in dashboards() {
        queries.extend(
            panels(&dashboard)
                .iter()
                .map(|panel| expand_variables(panel["targets"][0]["expr"].as_str().unwrap())),
        );
    }
    queries.retain(|query| is_table_query(query));
    assert_eq!(queries.len(), 7 + 6);
    queries.iter().try_for_each(|query| wait_for(query))?;
    Tool::ctl(&node)?.line("stream delete users").succeed()?;
    wait_for(r#"ALERTS{alertname="DuramenTableStopped",alertstate="firing",table="users",state="stale"}"#)
}
