//! `duramen doctor --peers`.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use duramen_tests::{Authority, NodeSettings, Tool, free_addresses, has_tools, programs, tool};
use serde_json::Value;

fn doctor(program: Tool, own: SocketAddr, join: &str, wait: &str) -> Tool {
    let ports = "--set listen.clients=127.0.0.1:0 --set listen.admin=127.0.0.1:0";
    program.line(&format!("doctor --peers --json --peer-listen {own} --join {join} --wait {wait} {ports}"))
}

fn with_certificate(doctor: Tool, authority: &Authority) -> Result<Tool> {
    let pair = authority.for_peer()?;
    Ok(doctor.line(&format!(
        "--set peers.certificate={} --set peers.key={} --set peers.ca={}",
        pair.certificate,
        pair.key,
        authority.file().display()
    )))
}

/// The failed checks, each as `ADDRESS CHECK`.
fn failures(doctor: &Tool) -> Result<Vec<String>> {
    let ran = doctor.run()?;
    let report: Value = serde_json::from_str(&ran.stdout).context(ran.stderr)?;
    let mut failed = Vec::new();
    for (address, findings) in report["addresses"].as_object().context("no addresses")? {
        let findings =
            findings.as_array().into_iter().flatten().filter(|finding| finding["outcome"] == "failed");
        failed.extend(
            findings.map(|finding| format!("{address} {}", finding["check"].as_str().unwrap_or_default())),
        );
    }
    assert_eq!(ran.code, if failed.is_empty() { 0 } else { 3 });
    Ok(failed)
}

#[test]
fn machines_pass_together_unless_a_certificate_is_foreign() -> Result<()> {
    if !has_tools(&["openssl"]) {
        return Ok(());
    }
    let ours = Authority::new()?;
    let foreign = Authority::new()?;
    for (third, is_foreign) in [(&ours, false), (&foreign, true)] {
        let [a, b, c] = free_addresses()?;
        let at = |own, wait, authority| {
            with_certificate(doctor(Tool::node()?, own, &format!("{a},{b},{c}"), wait), authority)
        };
        let _others = [at(b, "60s", &ours)?.spawn()?, at(c, "60s", third)?.spawn()?];
        assert_eq!(
            failures(&at(a, "10s", &ours)?)?,
            Vec::from_iter(is_foreign.then(|| format!("{c} certificate")))
        );
    }
    Ok(())
}

#[test]
fn wrong_port_name_clock_and_shard_count_are_found_beside_a_node() -> Result<()> {
    let Some(faketime) = tool("faketime")? else { return Ok(()) };
    let directory = tempfile::tempdir()?;
    let [own, peer, closed] = free_addresses()?;
    let node = NodeSettings::in_directory(directory.path()).set("listen.peers", &peer.to_string()).start()?;
    let check = |program, more: &str| doctor(program, own, &format!("{own},{peer}{more}"), "1s");
    assert_eq!(failures(&check(Tool::node()?, ""))?, [""; 0]);
    assert_eq!(failures(&doctor(Tool::node()?, peer, &peer.to_string(), "0s"))?, [""; 0]);
    let alias = format!("localhost:{}", peer.port());
    for (address, expected) in
        [(closed.to_string(), "port"), (node.client_url().replace("http://", ""), "port"), (alias, "name")]
    {
        assert_eq!(
            failures(&check(Tool::node()?, &format!(",{address}")))?,
            [format!("{address} {expected}")]
        );
    }
    let late = Tool::at(&faketime).line("-m --exclude-monotonic -f -10").args([&programs()?.duramen]);
    let found = failures(&check(late, "").line("--set cluster.shards=77"))?;
    assert_eq!(found, [format!("{peer} clock"), format!("{peer} settings")]);
    Ok(())
}

#[test]
fn setting_that_only_one_machine_has_is_found() -> Result<()> {
    for setting in ["cluster.shards=4", "archive.url=/nowhere"] {
        let [a, b] = free_addresses()?;
        let _other = doctor(Tool::node()?, b, &format!("{a},{b}"), "60s").args(["--set", setting]).spawn()?;
        assert_eq!(
            failures(&doctor(Tool::node()?, a, &format!("{a},{b}"), "60s"))?,
            [format!("{b} settings")]
        );
    }
    Ok(())
}
