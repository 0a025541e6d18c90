//! Selection of the S3 server that the tests run against, and test buckets on that server.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsAuthorizer, AwsCredential};
use object_store::client::HttpRequestBody;
use object_store::path::Path;
use object_store::signer::Signer;
use parking_lot::Mutex;

use crate::Signal;
use crate::in_process::InProcessServer;
use crate::minio::{self, Minio};

pub(crate) const REGION: &str = "us-east-1";

/// Names an existing S3 server to use instead of starting one, like `http://127.0.0.1:9000`. The credentials come from `AWS_ACCESS_KEY_ID`
/// and `AWS_SECRET_ACCESS_KEY`, and default to MinIO's. Buckets created on that server are not deleted.
const ENDPOINT_VARIABLE: &str = "DURAMEN_TEST_S3_ENDPOINT";

/// If this variable is non-empty and not `0`, tests fail instead of falling back to the in-process server.
const REQUIRE_VARIABLE: &str = "DURAMEN_REQUIRE_MINIO";

/// The kind of an [`S3Server`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerKind {
    /// The server that `DURAMEN_TEST_S3_ENDPOINT` names.
    External,
    /// A MinIO started by these tests.
    Minio,
    /// `s3s`, running inside the test process.
    InProcess,
}

/// A running S3 server.
#[derive(Debug)]
pub struct S3Server {
    endpoint: String,
    credentials: Credentials,
    server: Server,
}

#[derive(Debug)]
enum Server {
    External,
    Minio { minio: Minio },
    InProcess { server: InProcessServer },
}

/// Returns the S3 server of this run: the one that `DURAMEN_TEST_S3_ENDPOINT` names, else MinIO (from `PATH`, from the cache, or newly
/// built), else the in-process server.
///
/// Concurrent tests share the server, which stops when the last handle is dropped. With `DURAMEN_REQUIRE_MINIO=1`, falling back to the
/// in-process server is an error.
pub fn s3_server() -> Result<Arc<S3Server>> {
    static SHARED: Mutex<Weak<S3Server>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock();
    if let Some(server) = shared.upgrade() {
        return Ok(server);
    }
    let server = match choice().as_ref().map_err(|reason| anyhow::anyhow!("{reason}"))? {
        ServerChoice::External(endpoint) => S3Server::external(endpoint),
        ServerChoice::Minio(program) => S3Server::start_minio(program)?,
        ServerChoice::InProcess { .. } => S3Server::in_process()?,
    };
    let server = Arc::new(server);
    *shared = Arc::downgrade(&server);
    Ok(server)
}

/// Returns a sentence that names the object store of this run. After a fallback to the in-process server, it includes the reason.
pub fn object_store_used() -> Result<String> {
    Ok(match choice().as_ref().map_err(|reason| anyhow::anyhow!("{reason}"))? {
        ServerChoice::External(endpoint) => format!("S3 tests ran against the server at {endpoint}"),
        ServerChoice::Minio(program) => format!("S3 tests ran against MinIO ({})", program.display()),
        ServerChoice::InProcess { reason } => {
            format!("S3 tests ran against the in-process server (s3s), not against MinIO: {reason}")
        }
    })
}

/// Returns the MinIO binary, for a test that cannot use another server. If MinIO is unavailable and not required, records a skip and
/// returns `None`.
pub fn minio_program() -> Result<Option<PathBuf>> {
    match minio::program() {
        Ok(program) => Ok(Some(program)),
        Err(error) if minio_is_required() => Err(error.context("MinIO is required, but unavailable")),
        Err(error) => {
            crate::skip(format_args!("{error:#}"));
            Ok(None)
        }
    }
}

fn minio_is_required() -> bool {
    duramen_testing::is_full_tier()
        || std::env::var_os(REQUIRE_VARIABLE).is_some_and(|value| !value.is_empty() && value != "0")
}

#[derive(Debug)]
enum ServerChoice {
    External(String),
    Minio(PathBuf),
    InProcess { reason: String },
}

/// Chooses the server once per process, so that each test does not retry a failing MinIO build.
fn choice() -> &'static Result<ServerChoice, String> {
    static CHOICE: OnceLock<Result<ServerChoice, String>> = OnceLock::new();
    CHOICE.get_or_init(|| {
        let endpoint = std::env::var(ENDPOINT_VARIABLE).ok().filter(|endpoint| !endpoint.is_empty());
        choose(endpoint, minio_is_required(), minio::program)
    })
}

fn choose(
    endpoint: Option<String>,
    required: bool,
    program: impl FnOnce() -> Result<PathBuf>,
) -> Result<ServerChoice, String> {
    if let Some(endpoint) = endpoint {
        let endpoint = endpoint.trim_end_matches('/').to_owned();
        return match minio::check_health(&endpoint) {
            Err(error) if required => {
                Err(format!("MinIO is required, and {endpoint} is no MinIO: {error:#}"))
            }
            _ => Ok(ServerChoice::External(endpoint)),
        };
    }
    match program() {
        Ok(program) => Ok(ServerChoice::Minio(program)),
        Err(error) if required => Err(format!("MinIO is required, but unavailable: {error:#}")),
        Err(error) => Ok(ServerChoice::InProcess { reason: format!("{error:#}") }),
    }
}

impl S3Server {
    /// Starts a dedicated MinIO. Returns `None` if this run uses an external or in-process server.
    pub fn minio() -> Result<Option<Self>> {
        match choice().as_ref().map_err(|reason| anyhow::anyhow!("{reason}"))? {
            ServerChoice::Minio(program) => Self::start_minio(program).map(Some),
            ServerChoice::External(_) | ServerChoice::InProcess { .. } => {
                duramen_testing::record_skip("no MinIO can be started");
                Ok(None)
            }
        }
    }

    /// Starts a dedicated MinIO whose access key is `account`, and whose secret key is `{account}-secret`.
    pub fn minio_of(account: &str) -> Result<Option<Self>> {
        let credentials =
            Credentials { access_key: account.to_owned(), secret_key: format!("{account}-secret") };
        minio_program()?.map(|program| Self::start_minio_with(&program, credentials)).transpose()
    }

    /// Starts the MinIO release of January 2025. Returns `None` if it is not installed (see [`crate::tool()`]).
    pub fn older_minio() -> Result<Option<Self>> {
        crate::tool("../older-minio/bin/minio")?.map(|program| Self::start_minio(&program)).transpose()
    }

    /// Starts a dedicated in-process server.
    pub fn in_process() -> Result<Self> {
        Self::start_in_process(true)
    }

    /// Starts an in-process server that ignores `If-None-Match`, as some S3-compatible stores do.
    pub fn without_conditional_put() -> Result<Self> {
        Self::start_in_process(false)
    }

    fn start_in_process(conditional: bool) -> Result<Self> {
        let server = InProcessServer::start(conditional)?;
        let endpoint = format!("http://{}", server.address);
        Ok(Self::ours(endpoint, Server::InProcess { server }))
    }

    fn start_minio(program: &std::path::Path) -> Result<Self> {
        Self::start_minio_with(program, Credentials::ours())
    }

    fn start_minio_with(program: &std::path::Path, credentials: Credentials) -> Result<Self> {
        let minio = Minio::start(program, &credentials)?;
        Ok(Self {
            endpoint: format!("http://{}", minio.address),
            credentials,
            server: Server::Minio { minio },
        })
    }

    fn external(endpoint: &str) -> Self {
        let variable = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
        Self {
            endpoint: endpoint.to_owned(),
            credentials: Credentials {
                access_key: variable("AWS_ACCESS_KEY_ID", "minioadmin"),
                secret_key: variable("AWS_SECRET_ACCESS_KEY", "minioadmin"),
            },
            server: Server::External,
        }
    }

    fn ours(endpoint: String, server: Server) -> Self {
        Self { endpoint, credentials: Credentials::ours(), server }
    }

    /// Returns the server's URL, like `http://127.0.0.1:9000`.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// Returns the number of requests that an in-process server has received, from any client and with any outcome. Returns `None` for
    /// other kinds of server.
    pub fn requests(&self) -> Option<u64> {
        match &self.server {
            Server::InProcess { server } => Some(server.requests.load(Ordering::Relaxed)),
            Server::External | Server::Minio { .. } => None,
        }
    }

    pub(crate) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    pub fn kind(&self) -> ServerKind {
        match self.server {
            Server::External => ServerKind::External,
            Server::Minio { .. } => ServerKind::Minio,
            Server::InProcess { .. } => ServerKind::InProcess,
        }
    }

    /// Creates an empty bucket with a unique name.
    pub fn bucket(self: &Arc<Self>) -> Result<Bucket> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let name = format!("duramen-test-{}-{number}", uuid::Uuid::new_v4().simple());
        self.make_bucket(&name)?;
        let store = Arc::new(self.credentials.store(&self.endpoint, &name)?);
        Ok(Bucket { server: Arc::clone(self), name, store })
    }

    /// Creates a bucket with the given name, for example to recreate it after the server has lost its data.
    pub fn make_bucket(&self, name: &str) -> Result<()> {
        let (status, body) = self.credentials.send_request("PUT", &self.endpoint, name)?;
        if status != 200 {
            bail!("{} makes no bucket: {status} {body}", self.endpoint);
        }
        Ok(())
    }

    fn managed_minio(&self) -> Result<&Minio> {
        match &self.server {
            Server::Minio { minio } => Ok(minio),
            Server::External | Server::InProcess { .. } => {
                bail!("{} is no MinIO that these tests started", self.endpoint)
            }
        }
    }

    /// Sends a signal to the MinIO process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.managed_minio()?.signal(signal)
    }

    /// Kills the MinIO process with SIGKILL.
    pub fn kill(&self) -> Result<()> {
        self.managed_minio()?.kill()
    }

    /// Restarts MinIO at the same address after [`Self::kill`], and waits until it accepts requests.
    pub fn start_again(&self) -> Result<()> {
        self.managed_minio()?.start_again()
    }

    /// Returns the directory that holds MinIO's buckets, so that a test can remove and restore them while MinIO is down.
    pub fn data(&self) -> Result<PathBuf> {
        Ok(self.managed_minio()?.data())
    }
}

/// The access key and secret key of an S3 server.
#[derive(Debug, Clone)]
pub(crate) struct Credentials {
    pub access_key: String,
    pub secret_key: String,
}

impl Credentials {
    /// Returns the credentials of the servers that these tests start.
    pub fn ours() -> Self {
        Self { access_key: "duramen-tests".to_owned(), secret_key: "duramen-tests-secret".to_owned() }
    }

    /// Sends a signed bucket-level request, and returns the status and body.
    ///
    /// `object_store` has no bucket-level operations, but it can sign their URLs.
    pub fn send_request(&self, method: &str, endpoint: &str, bucket: &str) -> Result<(u16, String)> {
        let store = self.store(endpoint, bucket)?;
        let the_bucket = Path::ROOT;
        let url = store.signed_url(method.parse()?, &the_bucket, Duration::from_secs(60));
        let url = futures::executor::block_on(url)?;
        send_request(hyper::Request::builder().method(method).uri(url.as_str()).body(String::new())?)
    }

    fn store(&self, endpoint: &str, bucket: &str) -> Result<AmazonS3> {
        // The HTTP client needs a crypto provider even if it never uses TLS.
        let _ = duramen_tls::crypto_provider().install_default();
        Ok(AmazonS3Builder::new()
            .with_endpoint(endpoint)
            .with_allow_http(true)
            .with_virtual_hosted_style_request(false)
            .with_region(REGION)
            .with_bucket_name(bucket)
            .with_access_key_id(&self.access_key)
            .with_secret_access_key(&self.secret_key)
            .build()?)
    }
}

/// Sends a request, and returns the status and body of the response.
pub(crate) fn send_request(request: hyper::Request<String>) -> Result<(u16, String)> {
    let agent = ureq::Agent::config_builder().http_status_as_error(false);
    let agent = agent.timeout_global(Some(Duration::from_secs(30))).build().new_agent();
    let uri = request.uri().clone();
    let mut response = agent.run(request).with_context(|| format!("{uri} does not respond"))?;
    let body = response.body_mut().read_to_string()?;
    Ok((response.status().as_u16(), body))
}

/// A bucket that belongs to one test. The handle keeps the server running.
#[derive(Debug, Clone)]
pub struct Bucket {
    server: Arc<S3Server>,
    name: String,
    store: Arc<AmazonS3>,
}

impl Bucket {
    /// Creates a bucket on the server of this run (see [`s3_server`]).
    pub fn create() -> Result<Self> {
        s3_server()?.bucket()
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn server(&self) -> &S3Server {
        &self.server
    }

    /// Returns the URL of an archive under `prefix`. It includes all connection parameters except the credentials.
    pub fn archive_url(&self, prefix: &str) -> String {
        let Self { server, name, .. } = self;
        format!("s3://{name}/{prefix}?endpoint={}&path_style=true&region={REGION}", server.endpoint)
    }

    /// Returns environment variables that give a process the credentials and disable the instance metadata lookup.
    pub fn environment(&self) -> Vec<(String, String)> {
        [
            ("AWS_ACCESS_KEY_ID", self.server.credentials.access_key.as_str()),
            ("AWS_SECRET_ACCESS_KEY", &self.server.credentials.secret_key),
            ("AWS_REGION", REGION),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .to_vec()
    }

    /// Sets a bucket policy that allows anonymous clients only `actions` (like `s3:GetObject`). Returns false if the server does not
    /// support bucket policies.
    pub fn allow_anonymous(&self, actions: &[&str]) -> Result<bool> {
        if self.server.kind() == ServerKind::InProcess {
            return Ok(false);
        }
        let statement = |of_bucket: bool, resource: String| {
            let actions: Vec<_> =
                actions.iter().filter(|action| action.ends_with("Bucket") == of_bucket).collect();
            (!actions.is_empty()).then(|| {
                serde_json::json!({
                    "Effect": "Allow", "Principal": { "AWS": ["*"] }, "Action": actions, "Resource": [resource],
                })
            })
        };
        let bucket = format!("arn:aws:s3:::{}", self.name);
        let statements: Vec<_> = [statement(true, bucket.clone()), statement(false, format!("{bucket}/*"))]
            .into_iter()
            .flatten()
            .collect();
        let policy = serde_json::json!({ "Version": "2012-10-17", "Statement": statements });
        self.configure("policy", policy.to_string()).map(|()| true)
    }

    pub fn enable_versioning(&self) -> Result<()> {
        self.configure(
            "versioning",
            "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>".to_owned(),
        )
    }

    /// Replaces one of the bucket's subresources.
    fn configure(&self, subresource: &str, body: String) -> Result<()> {
        let Credentials { access_key, secret_key } = self.server.credentials.clone();
        let credential = AwsCredential { key_id: access_key, secret_key, token: None };
        let uri = format!("{}/{}/?{subresource}=", self.server.endpoint, self.name);
        let mut request = hyper::Request::put(uri).body(HttpRequestBody::from(body.clone()))?;
        AwsAuthorizer::new(&credential, "s3", REGION).try_authorize(&mut request, None)?;
        let (status, answer) = send_request(request.map(|_| body))?;
        if status != 204 && status != 200 {
            bail!("{} rejected the {subresource} of {}: {status} {answer}", self.server.endpoint, self.name);
        }
        Ok(())
    }

    /// Returns a client for the bucket, with which a test can inspect or corrupt objects.
    pub fn store(&self) -> Arc<AmazonS3> {
        Arc::clone(&self.store)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found() -> Result<PathBuf> {
        Ok(PathBuf::from("/minio"))
    }

    fn missing() -> Result<PathBuf> {
        bail!("there is no Go")
    }

    #[test]
    fn minio_is_chosen_if_available() {
        assert!(matches!(choose(None, true, found), Ok(ServerChoice::Minio(_))));
        assert!(matches!(choose(None, false, found), Ok(ServerChoice::Minio(_))));
    }

    #[test]
    fn missing_minio_falls_back_to_in_process_with_reason() {
        let Ok(ServerChoice::InProcess { reason }) = choose(None, false, missing) else {
            panic!("another choice")
        };
        assert_eq!(reason, "there is no Go");
    }

    #[test]
    fn missing_minio_is_an_error_if_required() {
        let error = choose(None, true, missing).unwrap_err();
        assert_eq!(error, "MinIO is required, but unavailable: there is no Go");
    }

    #[test]
    fn external_server_must_be_minio_if_required() {
        let other = S3Server::in_process().unwrap();
        let named = || Some(format!("{}/", other.endpoint()));
        assert!(
            matches!(choose(named(), false, found), Ok(ServerChoice::External(endpoint)) if endpoint == other.endpoint())
        );
        assert!(choose(named(), true, found).unwrap_err().contains("is no MinIO"));
        if let Some(minio) = S3Server::minio().unwrap() {
            let named = Some(minio.endpoint().to_owned());
            assert!(matches!(choose(named, true, missing), Ok(ServerChoice::External(_))));
        }
    }
}
