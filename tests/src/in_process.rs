//! An in-process S3 server, for machines without MinIO and for suites that run against both servers.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use s3s::auth::SimpleAuth;
use s3s::service::{S3Service, S3ServiceBuilder};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use crate::s3::Credentials;

/// An `s3s` server on a loopback port, backed by a temporary directory. It stops when dropped.
#[derive(Debug)]
pub(crate) struct InProcessServer {
    pub address: SocketAddr,
    /// The number of requests received.
    pub requests: Arc<AtomicU64>,
    // Declared before the directory, so that the server stops before its files are deleted.
    runtime: Option<Runtime>,
    _directory: TempDir,
}

impl InProcessServer {
    /// Starts a server. If `conditional` is false, the server ignores `If-None-Match` and overwrites existing objects.
    pub fn start(conditional: bool) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("duramen-s3s-").tempdir()?;
        // The error type of `s3s-fs` does not implement `std::error::Error`.
        let files = s3s_fs::FileSystem::new(directory.path()).map_err(|error| {
            anyhow::anyhow!("s3s does not start in {}: {error:?}", directory.path().display())
        })?;
        let mut service = S3ServiceBuilder::new(files);
        let credentials = Credentials::ours();
        service.set_auth(SimpleAuth::from_single(credentials.access_key, credentials.secret_key));
        let service = service.build();

        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let listener =
            std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("no loopback port is free")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let replaces = (!conditional).then(|| directory.path().to_owned());
        let requests = Arc::default();
        runtime.spawn(serve(listener, service, replaces, Arc::clone(&requests)));
        Ok(Self { address, requests, runtime: Some(runtime), _directory: directory })
    }
}

async fn serve(
    listener: std::net::TcpListener,
    service: S3Service,
    replaces: Option<PathBuf>,
    requests: Arc<AtomicU64>,
) {
    let listener = TcpListener::from_std(listener).expect("a non-blocking listener can be registered");
    // `s3s-fs` checks whether an object exists and then writes it. Without this lock, two concurrent creates would both succeed.
    let writes = Arc::new(tokio::sync::Mutex::new(()));
    while let Ok((socket, _)) = listener.accept().await {
        // Keeps small responses from waiting for the TCP acknowledgement of earlier ones. A failure here only makes them slower.
        let _ = socket.set_nodelay(true);
        let service = service.clone();
        let writes = Arc::clone(&writes);
        let replaces = replaces.clone();
        let requests = Arc::clone(&requests);
        let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
            let service = service.clone();
            let writes = Arc::clone(&writes);
            let replaces = replaces.clone();
            requests.fetch_add(1, Ordering::Relaxed);
            async move {
                let _one_at_a_time = match *request.method() {
                    hyper::Method::GET | hyper::Method::HEAD => None,
                    _ => Some(writes.lock().await),
                };
                if let Some(directory) = &replaces {
                    delete_conditional_put_target(directory, &request);
                }
                hyper::service::Service::call(&service, request).await
            }
        });
        tokio::spawn(async move {
            // The client notices and reports a broken connection.
            let _ = Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(socket), service).await;
        });
    }
}

/// Deletes the target of a conditional PUT, so that the PUT always succeeds. The header is signed and therefore can't be removed.
fn delete_conditional_put_target<B>(directory: &Path, request: &hyper::Request<B>) {
    let conditional = request.headers().contains_key(hyper::header::IF_NONE_MATCH);
    if *request.method() == hyper::Method::PUT && conditional {
        // The object may not exist.
        let _ = std::fs::remove_file(directory.join(request.uri().path().trim_start_matches('/')));
    }
}

impl Drop for InProcessServer {
    fn drop(&mut self) {
        // Dropping a runtime inside an async test would panic.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
