// The examples in the API documentation include this file, to run against a real node.

/// Starts a node in this process. Returns its URL, a scratch directory, and a handle that keeps it running.
async fn start_node() -> Result<(String, tempfile::TempDir, impl Sized), Box<dyn std::error::Error>> {
    let directory = tempfile::tempdir()?;
    let mut config = duramen::config::Config::default();
    config.node.data = directory.path().join("data");
    config.cluster.shards = Some(1);
    config.listen.clients = "127.0.0.1:0".parse()?;
    config.listen.admin = "127.0.0.1:0".parse()?;
    let listeners = duramen::server::Listeners::bind(&config.listen).await?;
    let node = duramen::Node::start(&config).await?;
    let serving = listeners.serve(node.clone(), config.into(), node.metrics().clone()).await?;
    Ok((format!("http://{}", serving.clients()), directory, serving))
}
