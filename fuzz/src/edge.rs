//! Sends arbitrary bytes to the ports of a running node. The node must respond or close the connection, and keep serving other clients.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use duramen::config::{Config, Layers, Loaded};
use duramen::server::Listeners;
use duramen::{Environment, Node};
use duramen_archive::Store;
use duramen_wal::sim::SimDisk;
use object_store::memory::InMemory;
use object_store::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

struct Running {
    runtime: Runtime,
    clients: SocketAddr,
    admin: SocketAddr,
    kafka: SocketAddr,
}

/// A node without an archive.
static NODE: LazyLock<Running> = LazyLock::new(|| Running::start(Archive::Without));
/// A node with an archive, for admin requests.
static OPERATED: LazyLock<Running> = LazyLock::new(|| Running::start(Archive::With));

#[derive(Clone, Copy, PartialEq, Eq)]
enum Archive {
    With,
    Without,
}

impl Running {
    fn start(archive: Archive) -> Self {
        let archives = archive == Archive::With;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        let (clients, admin, kafka) = runtime.block_on(async {
            let set = |key: &str, value: &str| ("--set".to_owned(), key.to_owned(), value.to_owned());
            let mut flags = vec![
                set("node.data", "/data"),
                set("cluster.shards", "1"),
                set("listen.clients", "127.0.0.1:0"),
                set("listen.admin", "127.0.0.1:0"),
                set("listen.kafka", "127.0.0.1:0"),
                set("wal.segment_size", "32MiB"),
            ];
            let mut environment = Environment { disk: Arc::new(SimDisk::new(1)), ..Environment::machine() };
            if archives {
                flags.push(set("archive.url", "memory:"));
                let objects = Arc::new(InMemory::new());
                let (clock, random) = (Arc::clone(&environment.clock), environment.random.clone());
                environment.store = Some(Store::new(objects, Path::default(), clock, random));
            }
            let config: Config =
                Loaded::from_layers(&Layers { flags, ..Layers::default() }).expect("a configuration").config;
            let listeners = Listeners::bind(&config.listen).await.expect("ports");
            let node = Node::start_in(environment, &config).await.expect("a node");
            let metrics = Arc::clone(node.metrics());
            let serving = listeners.serve(node, Arc::new(config), metrics).await.expect("it serves");
            let addresses = (serving.clients(), serving.admin(), serving.kafka().expect("it is set"));
            std::mem::forget(serving);
            addresses
        });
        Self { runtime, clients, admin, kafka }
    }

    /// Sends the bytes and discards the response. Then requests `path` on a new connection, which must succeed.
    fn send(&self, address: SocketAddr, bytes: &[u8], path: &str) {
        self.runtime.block_on(async {
            let talk = async {
                let mut stream = TcpStream::connect(address).await?;
                stream.write_all(bytes).await?;
                stream.shutdown().await?;
                let mut response = [0; 4096];
                while stream.read(&mut response).await? > 0 {}
                std::io::Result::Ok(())
            };
            // Abandon requests that wait, such as a tailing read.
            let _ = tokio::time::timeout(Duration::from_millis(200), talk).await;
            let ask = async {
                let mut stream =
                    TcpStream::connect(if address == self.kafka { self.clients } else { address })
                        .await
                        .expect("it listens");
                let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
                stream.write_all(request.as_bytes()).await.expect("it reads");
                let mut response = Vec::new();
                stream.read_to_end(&mut response).await.expect("the node responds");
                assert!(response.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&response));
            };
            tokio::time::timeout(Duration::from_secs(20), ask).await.expect("it serves others");
        });
    }
}

fn send(bytes: &[u8]) {
    NODE.send(NODE.clients, bytes, "/v1/tenants");
}

/// Fuzzes HTTP/1.1: the first byte selects a method and path of the API, and the rest supplies the headers and body.
pub fn http(data: &[u8]) {
    const LINES: [&str; 10] = [
        "",
        "POST /v1/tenants/default/streams/s/records HTTP/1.1\r\nhost: a\r\n",
        "PUT /v1/tenants/default/streams/s HTTP/1.1\r\nhost: a\r\n",
        "PATCH /v1/tenants/default/streams/s HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n",
        "POST /v1/tenants/default/streams/s/trim HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n",
        "PUT /v1/tenants/default/streams/s/cursors/c HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n",
        "GET /v1/tenants/default/streams/s/records?",
        "GET /v1/tenants/default/streams?",
        "POST /v1/tenants/default/streams/s/records HTTP/1.1\r\nhost: a\r\ncontent-type: application/vnd.kafka.batch\r\n",
        "GET /v1/",
    ];
    let Some((first, rest)) = data.split_first() else { return };
    let mut bytes = LINES[usize::from(*first) % LINES.len()].as_bytes().to_vec();
    bytes.extend_from_slice(rest);
    send(&bytes);
}

/// Fuzzes HTTP/2: sends the preface and an empty SETTINGS frame, followed by the input as frames.
pub fn grpc(data: &[u8]) {
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00".to_vec();
    bytes.extend_from_slice(data);
    send(&bytes);
}

/// Fuzzes the admin port: the first byte selects a method and path, and the rest supplies the headers and body.
pub fn admin(data: &[u8]) {
    const LINES: [&str; 11] = [
        "",
        "GET /health HTTP/1.1\r\nhost: a\r\n",
        "GET /ready HTTP/1.1\r\nhost: a\r\n",
        "GET /metrics HTTP/1.1\r\nhost: a\r\n",
        "GET /status HTTP/1.1\r\nhost: a\r\n",
        "GET /stats?",
        "POST /admin/snapshot HTTP/1.1\r\nhost: a\r\n",
        "GET /admin/archive/status?",
        "POST /admin/archive/flush HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n",
        "POST /admin/archive/check HTTP/1.1\r\nhost: a\r\n",
        "POST /",
    ];
    let Some((first, rest)) = data.split_first() else { return };
    let mut bytes = LINES[usize::from(*first) % LINES.len()].as_bytes().to_vec();
    bytes.extend_from_slice(rest);
    OPERATED.send(OPERATED.admin, &bytes, "/health");
}

/// Fuzzes the Kafka port with one frame, whose length is added.
pub fn kafka(data: &[u8]) {
    let length = u32::try_from(data.len()).expect("the fuzzer's inputs are small");
    NODE.send(NODE.kafka, &[&length.to_be_bytes(), data].concat(), "/v1/tenants");
}
