//! Runs the demo's nodes, each on its own loopback ports.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use duramen_client::Client;
use duramen_types::BranchName;

use crate::config::Config;
use crate::server::{Listeners, Serving};
use crate::{Environment, Node};

/// How long a node of the demo may take to stop.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// A running node and a client that is connected to it.
#[derive(Debug)]
pub struct DemoNode {
    pub node: Node,
    pub client: Client,
    serving: Serving,
}

impl DemoNode {
    /// Starts a node with the data directory `data`, on `branch` of the archive at the URL `archive`.
    pub async fn start(data: &Path, archive: &str, branch: Option<&BranchName>) -> anyhow::Result<Self> {
        Self::start_in(Environment::machine(), Self::config(data, archive, branch)).await
    }

    pub fn config(data: &Path, archive: &str, branch: Option<&BranchName>) -> Config {
        let mut config = Config::default();
        data.clone_into(&mut config.node.data);
        config.archive.url = Some(archive.to_owned());
        config.archive.branch = branch.cloned();
        let anywhere = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        config.listen.clients = anywhere;
        config.listen.admin = anywhere;
        config
    }

    pub async fn start_in(environment: Environment, config: Config) -> anyhow::Result<Self> {
        let listeners = Listeners::bind(&config.listen).await?;
        let node = Node::start_in(environment, &config).await?;
        let metrics = Arc::clone(node.metrics());
        let serving = listeners.serve(node.clone(), Arc::new(config), metrics).await?;
        let client = Client::connect(&format!("http://{}", serving.clients())).await.context("connecting")?;
        Ok(Self { node, client, serving })
    }

    pub const fn admin(&self) -> SocketAddr {
        self.serving.admin()
    }

    /// Stops the node gracefully, as SIGTERM does.
    pub async fn stop(self) -> anyhow::Result<()> {
        let Self { node, client, mut serving } = self;
        drop(client);
        serving.drain(SHUTDOWN_TIMEOUT).await;
        node.shutdown(SHUTDOWN_TIMEOUT).await?;
        serving.close().await;
        Ok(())
    }
}
