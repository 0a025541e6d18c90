//! Clients behind nginx and HAProxy, with default settings and with the configurations in the manual.

use std::io::{BufRead as _, BufReader};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use duramen_client::{AppenderOptions, Client, ConnectOptions, Credentials, ReadOptions};
use duramen_tests::{
    Authority, Deadline, NodeProcess, NodeSettings, Process, Proxy, Tool, agent, free_addresses, text, tool,
};
use tempfile::TempDir;

use crate::cluster::{Cluster, record};

/// A node behind nginx.
struct Proxied {
    url: String,
    node: NodeProcess,
    _proxy: Proxy,
    _directory: TempDir,
}

impl Proxied {
    /// `location` is nginx's only location, in which `NODE` stands for the node's address.
    fn start(protocol: &str, location: &str) -> Result<Option<Self>> {
        let directory = tempfile::tempdir()?;
        let [address] = free_addresses()?;
        let node = NodeSettings::in_directory(directory.path()).set("log.record_limit", "4MiB").start()?;
        let location = location.replace("NODE", node.client_url().trim_start_matches("http://"));
        let config = format!("server {{ listen {address} {protocol}; location / {{ {location} }} }}");
        let proxy = Proxy::start("nginx", &config, address)?;
        Ok(proxy.map(|proxy| Self {
            url: format!("http://{address}"),
            node,
            _proxy: proxy,
            _directory: directory,
        }))
    }

    fn ctl(&self, line: &str) -> Result<Tool> {
        Ok(Tool::ctl(&self.node)?.variable("DURAMEN_ENDPOINT", &self.url).line(line))
    }

    fn append_and_compare(&self, stream: &str, options: &str, count: usize) -> Result<()> {
        let lines: String = (0..count).map(|number| format!("{number:0999}\n")).collect();
        self.ctl(&format!("append {stream} {options}"))?.input(&lines).succeed()?;
        ensure!(
            self.ctl(&format!("read {stream} --format value"))?.succeed()? == lines,
            "{stream} has other records"
        );
        Ok(())
    }
}

#[test]
fn tailing_read_is_not_buffered_by_proxy_pass() -> Result<()> {
    let Some(proxied) = Proxied::start("", "proxy_pass http://NODE;")? else { return Ok(()) };
    let url = format!("{}/v1/tenants/default/streams/s/records", proxied.url);
    agent().post(&url).send("first")?;
    let events = agent().get(format!("{url}?follow=true")).call()?.into_body().into_reader();
    agent().post(&url).send("second")?;
    ensure!(BufReader::new(events).lines().map_while(Result::ok).any(|line| line.contains("second")));
    Ok(())
}

#[test]
fn grpc_client_behind_proxy_pass_names_grpc_pass() -> Result<()> {
    for protocol in ["", "http2"] {
        let Some(proxied) = Proxied::start(protocol, "proxy_pass http://NODE;")? else { return Ok(()) };
        let ran = proxied.ctl("stream list --timeout 20s")?.run()?;
        ensure!(ran.code != 0 && ran.stderr.contains("grpc_pass"), "{protocol}: {ran:?}");
    }
    Ok(())
}

#[test]
fn any_amount_is_appended_through_grpc_pass() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    for limit in ["", "client_max_body_size 100k;"] {
        let Some(proxied) = Proxied::start("http2", &format!("grpc_pass NODE; {limit}"))? else {
            return Ok(());
        };
        proxied.append_and_compare("large-batches", "", 6000)?;
        proxied.append_and_compare("small-batches", "--batch-records 20", 2500)?;
        proxied.append_and_compare("plain", "--plain", 4000)?;
        // nginx closes a connection after 1,000 requests.
        proxied.append_and_compare("plain-singles", "--plain --batch-records 1", 1200)?;
    }
    Ok(())
}

#[test]
fn record_above_the_proxy_limit_fails_without_effect() -> Result<()> {
    let Some(proxied) = Proxied::start("http2", "grpc_pass NODE;")? else { return Ok(()) };
    let input = format!("before\n{}\nafter\n", "x".repeat(2 << 20));
    proxied.ctl("append s")?.input(input).fail(1, &["line 2", "proxy", "client_max_body_size"])?;
    assert_eq!(proxied.ctl("read s --format value")?.succeed()?, "before\n");
    Ok(())
}

/// Runs the manual's configuration in front of three nodes, and kills one while a client appends and tails.
async fn run_documented_configuration(name: &str) -> Result<()> {
    let Some(curl) = tool("curl")? else { return Ok(()) };
    let mut cluster = Cluster::of_three()?;
    let authority = Authority::new()?;
    let [address] = free_addresses()?;
    let pair = authority.for_loopback()?;
    let page = text("docs/operations/proxies.md");
    std::fs::copy(&pair.key, format!("{}.key", pair.certificate))?;
    let block =
        page.split("```").find_map(|block| block.strip_prefix(name)).context("the page has no such block")?;
    let mut config = block
        .replace(":443", "443")
        .replace("443", &address.to_string())
        .replace("/etc/ssl/duramen.pem", &pair.certificate);
    for (node, number) in cluster.nodes.iter().zip(1..) {
        config = config
            .replace(&format!("10.0.0.{number}:7700"), node.client_url().trim_start_matches("http://"))
            .replacen("port 7702", &node.admin_url().replace("http://127.0.0.1:", "port "), 1);
    }
    ensure!(!config.contains("10.0.0."), "an example address is left in {config}");
    let Some(_proxy) = Proxy::start(name, &config, address)? else { return Ok(()) };

    let url = format!("https://{address}");
    let stream = "s".parse()?;
    let credentials = Credentials::default().trusting(&authority.file())?;
    let client = Client::connect_as(&url, &credentials, ConnectOptions::default()).await?;
    let appender =
        client.appender(&stream, AppenderOptions { batch_bytes: 256 << 10, ..AppenderOptions::default() });
    appender.append(&record("the first record".into())).await?.await?;
    let mut reader = client.reader(&stream, ReadOptions { follow: true, ..ReadOptions::default() });
    reader.next().await?;
    let mut tail = Command::new(curl);
    tail.args(["-sSN", "--noproxy", "*", "--cacert"]).arg(authority.file());
    Process::start("curl", tail.arg(format!("{url}/v1/tenants/default/streams/s/records?follow=true")))?
        .wait_for_line(Deadline::after_secs(60), |line| line.contains("the first record").then_some(()))?;

    let records: Vec<_> = (0..600).map(|number| record(format!("{number:010000}"))).collect();
    let mut acks = Vec::new();
    let leader = cluster.leader()?;
    for record in &records {
        acks.push(appender.append(record).await?);
    }
    for (number, (ack, record)) in acks.into_iter().zip(records).enumerate() {
        let appended = ack.await?;
        let read = reader.next().await?.context("the read has ended")?;
        ensure!(
            read.offset == appended.offsets.start && read.record.value == record.value,
            "record {number} differs"
        );
        if number == 0 {
            cluster.nodes[leader].kill_9()?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_nginx_configuration_survives_a_node_loss() -> Result<()> {
    run_documented_configuration("nginx").await
}

#[tokio::test(flavor = "multi_thread")]
async fn documented_haproxy_configuration_survives_a_node_loss() -> Result<()> {
    run_documented_configuration("haproxy").await
}
