//! Connections that are silent, half open, or never read their responses.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, ensure};
use duramen_proto::v1::{self, log_client::LogClient};
use duramen_tests::{Deadline, OtherHost, Process, Tool, programs, skip};
use duramen_types::batch::{BatchBuilder, Codec, Limits, Options};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tonic::transport::Endpoint;

use super::{Target, WAIT_TIMEOUT};

/// Returns how many connections this process can open: `wanted`, or fewer if the machine's file limit is too low.
fn connection_limit(wanted: u64) -> Result<u64> {
    let limit = getrlimit(Resource::Nofile);
    let most = limit.maximum.unwrap_or(u64::MAX);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum })?;
    let available = most.saturating_sub(500);
    if available < wanted {
        skip(format_args!("this machine allows files for {available} connections, not for {wanted}"));
    }
    Ok(wanted.min(available))
}

#[test]
fn ten_thousand_silent_connections_use_bounded_memory() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let count = connection_limit(10_000)?;
    let mut target = Target::start(|settings| {
        settings.set("listen.connections", "12000").set("listen.header_timeout", "10m")
    })?;
    let silent = (0..count).map(|_| target.connect()).collect::<Result<Vec<TcpStream>>>()?;
    target.wait_for_connections(|open| open >= count)?;
    target.check_neighbour_progress()?;
    drop(silent);
    target.check_survival(300)
}

impl Target {
    /// Waits until the node's own count of open client connections satisfies `wanted`, and returns that count.
    fn wait_for_connections(&mut self, wanted: impl Fn(u64) -> bool) -> Result<u64> {
        let metrics = format!("{}/metrics", self.node.admin_url());
        self.node.process().wait_until(Deadline::after(WAIT_TIMEOUT), || {
            let page = ureq::get(&metrics).call()?.body_mut().read_to_string()?;
            let open =
                page.lines().find_map(|line| line.strip_prefix("duramen_connections{port=\"clients\"} "));
            let open = open.unwrap_or("0").parse()?;
            ensure!(wanted(open), "{open} connections are open");
            Ok(open)
        })
    }
}

/// A host that loses its power or its cable sends nothing: no FIN, no RST and no response.
#[test]
fn connections_of_a_vanished_host_are_closed() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let Some(other) = OtherHost::start()? else { return Ok(()) };
    let mut target = Target::start(|settings| {
        settings
            .set("listen.clients", &format!("{}:0", other.here()))
            .set("listen.allow_insecure", "true")
            .set("listen.keep_alive", "1s")
            .set("listen.header_timeout", "10m")
    })?;
    let before = target.wait_for_connections(|open| open > 0)?;
    let follow =
        "GET /v1/tenants/default/streams/quiet/records?from=0&follow=true HTTP/1.1\r\nhost: x\r\n\r\n";
    let address = target.address.ip();
    let port = target.address.port();
    let over_http = |request: &str| {
        let mut command = other.command("bash");
        let script = format!("exec 3<>/dev/tcp/{address}/{port} && printf '{request}' >&3 && exec cat <&3");
        command.args(["-c", &script]);
        command
    };
    Tool::ctl(&target.node)?.line("append quiet -").input("a record\n").succeed()?;
    let mut over_grpc = other.command(&programs()?.duramenctl);
    over_grpc.args(["read", "quiet", "--follow", "--endpoint", &target.node.client_url()]);
    let mut clients = vec![Process::start("a follower over gRPC", &mut over_grpc)?];
    clients.push(Process::start("a follower over HTTP", &mut over_http(follow))?);
    clients.push(Process::start("a silent one", &mut over_http(""))?);
    target.wait_for_connections(|open| open == before + 3)?;
    for (client, what) in clients.iter_mut().zip(["a record", "data"]) {
        client.wait_for_line(Deadline::after(WAIT_TIMEOUT), |line| line.contains(what).then_some(()))?;
    }
    other.vanish()?;
    target.wait_for_connections(|open| open == before)?;
    drop(clients);
    target.check_neighbour_progress()?;
    target.check_survival(200)
}

#[test]
fn silent_connections_over_the_limit_do_not_block_new_clients() -> Result<()> {
    let mut target = Target::start(|settings| {
        settings.set("listen.connections", "20").set("listen.header_timeout", "1s")
    })?;
    let silent = (0..100).map(|_| target.connect()).collect::<Result<Vec<TcpStream>>>()?;
    // This client connects after all the silent ones.
    let late = Tool::ctl(&target.node)?.line("append late - --timeout 60s").input("a record\n");
    late.succeed()?;
    target.check_neighbour_progress()?;
    drop(silent);
    target.check_survival(200)
}

#[test]
fn stalled_tailing_readers_use_bounded_memory() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut target = Target::start(|settings| settings)?;
    let lines = format!("{}\n", "x".repeat(100_000)).repeat(600);
    Tool::ctl(&target.node)?.line("append large -").input(&lines).succeed()?;
    let before = target.peak_memory()?;
    let mut readers = Vec::new();
    for _ in 0..100 {
        let mut stream = target.connect()?;
        stream.write_all(
            b"GET /v1/tenants/default/streams/large/records?from=0&follow=true HTTP/1.1\r\nhost: x\r\n\r\n",
        )?;
        readers.push(stream);
    }
    let after = target.settled_peak_memory()?;
    ensure!(after < before + 200, "100 readers that do not read took {before} to {after} MiB");
    target.check_neighbour_progress()?;
    drop(readers);
    target.check_survival(before + 200)
}

#[test]
fn unread_pages_use_bounded_memory() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut target = Target::start(|settings| settings)?;
    let lines = format!("{}\n", "x".repeat(100_000)).repeat(200);
    Tool::ctl(&target.node)?.line("append large -").input(&lines).succeed()?;
    let before = target.peak_memory()?;
    let mut pages = Vec::new();
    for _ in 0..100 {
        let mut stream = target.connect()?;
        stream.write_all(
            b"GET /v1/tenants/default/streams/large/records?limit=10000&max_bytes=16777216 HTTP/1.1\r\nhost: x\r\n\r\n",
        )?;
        pages.push(stream);
    }
    for page in &mut pages {
        page.read_exact(&mut [0; 1000])?;
    }
    target.check_neighbour_progress()?;
    let after = target.peak_memory()?;
    ensure!(after < before + 200, "100 pages that nobody takes took {before} to {after} MiB");
    drop(pages);
    target.check_survival(before + 200)
}

/// An active reader gets its records even if stalled readers of the same stream hold every permit.
#[test]
fn stalled_readers_do_not_block_active_readers() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut target =
        Target::start(|settings| settings.set("listen.readers", "5").set("listen.header_timeout", "1s"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let lines = format!("{}\n", "x".repeat(100_000)).repeat(200);
    Tool::ctl(&target.node)?.line("append large -").input(&lines).succeed()?;
    let read = || v1::ReadRequest { stream: "large".to_owned(), follow: true, ..v1::ReadRequest::default() };
    let mut log = runtime.block_on(LogClient::connect(target.node.client_url()))?;
    let mut streams = Vec::new();
    let mut calls = Vec::new();
    for kind in ["?follow=true", "?limit=10000&max_bytes=16777216"].repeat(5) {
        let mut stream = target.connect()?;
        write!(stream, "GET /v1/tenants/default/streams/large/records{kind} HTTP/1.1\r\nhost: x\r\n\r\n")?;
        streams.push(stream);
        calls.push(runtime.block_on(log.read(read()))?);
    }
    for _ in 0..3 {
        let records = Tool::ctl(&target.node)?.line("read large --json").succeed()?;
        ensure!(records.lines().count() == 200, "{} of 200 records", records.lines().count());
    }
    target.check_neighbour_progress()?;
    // A connection whose calls were closed is usable again once the client drops those calls.
    drop((streams, calls));
    runtime.block_on(log.describe_stream(v1::DescribeStreamRequest {
        stream: "large".to_owned(),
        ..v1::DescribeStreamRequest::default()
    }))?;
    target.check_survival(300)
}

/// The client's flow-control window admits the start of a read, and almost nothing after that.
#[test]
fn reader_permits_bound_the_memory_of_flow_blocked_reads() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    let mut target = Target::start(|settings| settings.set("listen.readers", "3"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let mut batch = BatchBuilder::new(Limits::default());
    for _ in 0..90 {
        batch.push(0, None, Some(&[b'x'; 100_000]), [])?;
    }
    let batch = batch.finish(Options::default())?.into_bytes();
    let narrow = Endpoint::from_shared(target.node.client_url())?.initial_stream_window_size(1000);
    let mut log = LogClient::new(runtime.block_on(narrow.connect())?);
    // With a single batch, a read finishes as soon as it has handed that batch to the connection.
    let append = v1::AppendRequest {
        stream: "large".to_owned(),
        payload: Some(v1::append_request::Payload::EncodedBatch(batch)),
        ..v1::AppendRequest::default()
    };
    let mut wide = runtime.block_on(LogClient::connect(target.node.client_url()))?;
    runtime.block_on(wide.append(append))?;
    let before = target.peak_memory()?;
    let read = || v1::ReadRequest { stream: "large".to_owned(), ..v1::ReadRequest::default() };
    let calls = (0..60).map(|_| runtime.block_on(log.read(read()))).collect::<Result<Vec<_>, _>>()?;
    let after = target.settled_peak_memory()?;
    ensure!(after < before + 250, "60 reads of 9 MB took {before} to {after} MiB");
    drop(calls);
    target.check_survival(before + 250)
}

/// Each message is small enough for the connection to buffer it whole, after which the read no longer accounts for it.
#[test]
fn queue_of_flow_blocked_messages_is_bounded() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    const CALLS: usize = 800;
    let mut target = Target::start(|settings| settings)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let line = format!("{}\n", "x".repeat(120_000));
    Tool::ctl(&target.node)?.line("append one -").input(&line).succeed()?;
    let before = target.peak_memory()?;
    let mut calls = Vec::new();
    for follow in [true, false] {
        let narrow = Endpoint::from_shared(target.node.client_url())?.initial_stream_window_size(300);
        let mut log = LogClient::new(runtime.block_on(narrow.connect())?);
        for _ in 0..CALLS {
            let read = v1::ReadRequest { stream: "one".to_owned(), follow, ..v1::ReadRequest::default() };
            calls.push(runtime.block_on(log.read(read))?);
        }
    }
    target.check_neighbour_progress()?;
    let after = target.peak_memory()?;
    ensure!(after < before + 100, "{} reads of 120 kB took {before} to {after} MiB", calls.len());
    drop(calls);
    target.check_survival(before + 100)
}

#[test]
fn stalled_readers_hold_no_decompressed_batch() -> Result<()> {
    if duramen_tests::needs_full_tier() {
        return Ok(());
    }
    const READERS: usize = 100;
    let mut target = Target::start(|settings| settings)?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    // 60 MB that compress to a few kilobytes.
    let mut batch = BatchBuilder::new(Limits::default());
    for _ in 0..600 {
        batch.push(0, None, Some(&[b'x'; 100_000]), [])?;
    }
    let batch = batch.finish(Options { compression: Codec::Zstd, ..Options::default() })?.into_bytes();
    let append = v1::AppendRequest {
        stream: "packed".to_owned(),
        payload: Some(v1::append_request::Payload::EncodedBatch(batch)),
        ..v1::AppendRequest::default()
    };
    let mut log = runtime.block_on(LogClient::connect(target.node.client_url()))?;
    runtime.block_on(log.append(append))?;
    let before = target.peak_memory()?;

    let read = || v1::ReadRequest {
        stream: "packed".to_owned(),
        format: v1::ReadFormat::Records.into(),
        ..v1::ReadRequest::default()
    };
    let mut streams = Vec::new();
    let mut calls = Vec::new();
    for _ in 0..READERS {
        let mut stream = target.connect()?;
        stream.write_all(
            b"GET /v1/tenants/default/streams/packed/records?from=0&follow=true HTTP/1.1\r\nhost: x\r\n\r\n",
        )?;
        streams.push(stream);
        calls.push(runtime.block_on(log.read(read()))?);
    }
    // Wait until each reader has received some data.
    for stream in &mut streams {
        stream.read_exact(&mut [0; 1000])?;
    }
    target.check_neighbour_progress()?;
    let after = target.peak_memory()?;
    ensure!(after < before + 400, "{READERS} readers of each kind took {before} to {after} MiB");
    // An active reader gets every record, on a connection that the stalled readers don't block.
    let records = runtime.block_on(async {
        let mut log = LogClient::connect(target.node.client_url()).await?;
        let mut reader = log.read(read()).await?.into_inner();
        let mut records = 0;
        while let Some(message) = reader.message().await? {
            records += message.records.len();
        }
        anyhow::Ok(records)
    })?;
    ensure!(records == 600, "{records} of 600 records");
    drop((streams, calls));
    target.check_survival(before + 400)
}
