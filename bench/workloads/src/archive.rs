//! The object store bucket that a workload uses as its archive.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use duramen_tests::{Bucket, S3Server, ServerKind, s3_server};
use object_store::aws::{AmazonS3, AmazonS3Builder};

use crate::relay::Relays;

#[derive(Debug)]
pub struct Archive {
    pub bucket: Bucket,
    /// The relay through which the bucket is reached, if it has an added latency.
    pub relay: Option<Relays>,
    prefix: String,
}

impl Archive {
    /// Creates a bucket on MinIO, or on the server that `DURAMEN_TEST_S3_ENDPOINT` names. `latency` is added to every request.
    pub fn new(latency: Option<Duration>) -> Result<Self> {
        let server: Arc<S3Server> = s3_server()?;
        if server.kind() == ServerKind::InProcess {
            bail!(
                "MinIO is not available ({}); set DURAMEN_TEST_S3_ENDPOINT to an S3 server, or skip the workloads that need an archive",
                duramen_tests::object_store_used()?
            );
        }
        let delayed = |latency| {
            let address = server.endpoint().strip_prefix("http://").and_then(|address| address.parse().ok());
            let relay = Relays::start(&[
                address.context("a latency can be added only to a store at http://IP:PORT")?
            ])?;
            relay.set_round_trip(latency);
            anyhow::Ok(relay)
        };
        Ok(Self {
            relay: latency.map(delayed).transpose()?,
            bucket: server.bucket()?,
            prefix: "bench".to_owned(),
        })
    }

    pub fn endpoint(&self) -> String {
        let direct = || self.bucket.server().endpoint().to_owned();
        self.relay.as_ref().map_or_else(direct, |relay| format!("http://{}", relay.addresses[0]))
    }

    /// The archive is encrypted if `DURAMEN_TEST_KEY` names a key.
    pub fn url(&self) -> String {
        let key = std::env::var("DURAMEN_TEST_KEY").map(|key| format!("&key={key}"));
        let url =
            self.bucket.archive_url(&self.prefix).replace(self.bucket.server().endpoint(), &self.endpoint());
        url + &key.unwrap_or_default()
    }

    /// Returns the environment variables that a process needs to access the bucket.
    pub fn environment(&self) -> Vec<(String, String)> {
        self.bucket.environment()
    }

    /// A client for the bucket, with the same latency as a node's.
    pub fn store(&self) -> Result<AmazonS3> {
        let mut builder = AmazonS3Builder::new();
        for (name, value) in self.environment() {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                builder = builder.with_config(key, value);
            }
        }
        Ok(builder
            .with_endpoint(self.endpoint())
            .with_allow_http(true)
            .with_bucket_name(self.bucket.name())
            .build()?)
    }
}
