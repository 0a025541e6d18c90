//! Behaviour that scripts and monitoring systems of release 0.2.0 rely on.

use anyhow::Result;
use duramen_tests::{NodeSettings, Tool, agent};

#[test]
fn piped_read_escapes_control_characters_but_not_backslashes() -> Result<()> {
    let data = tempfile::tempdir()?;
    let node = NodeSettings::in_directory(data.path()).start()?;
    let json = r#"{"path":"C:\\temp","quote":"\"\n"}"#;
    for value in [json, "a\tb\n", "-"] {
        node.append("orders", "", value)?;
    }
    let printed = Tool::ctl(&node)?.line("read orders").succeed()?;
    let values: Vec<_> = printed.lines().filter_map(|line| line.split('\t').nth(3)).collect();
    assert_eq!(values, [json, r"a\tb\n", "-"]);
    Ok(())
}

#[test]
fn probes_and_metrics_accept_any_host_name() -> Result<()> {
    let data = tempfile::tempdir()?;
    let node = NodeSettings::in_directory(data.path()).start()?;
    for (path, status) in [
        ("/live", 200),
        ("/ready", 200),
        ("/health", 200),
        ("/metrics", 200),
        ("/status", 403),
        ("/v1/tenants", 403),
    ] {
        let request = agent()
            .get(format!("{}{path}", node.admin_url()))
            .header("host", "node.example")
            .header("connection", "keep-alive")
            .header("accept-language", "en");
        assert_eq!(request.call()?.status(), status, "{path}");
    }
    Ok(())
}
