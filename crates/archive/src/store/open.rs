//! Builds the object store for a validated URL.

use std::sync::Arc;
use std::time::Duration;

use aws_config::environment::{EnvironmentVariableCredentialsProvider, EnvironmentVariableRegionProvider};
use aws_config::meta::region::ProvideRegion;
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_credential_types::provider::ProvideCredentials;
use aws_types::service_config::ServiceConfigKey;
use duramen_types::Clock;
use futures::future::BoxFuture;
use object_store::aws::{AmazonS3Builder, Checksum as S3Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, RetryConfig};
use url::Url;

use super::aws_endpoints;
use super::connector::Connector;
use super::credentials::{CredentialChain, ProviderFactory, causes};
use super::directory::Directory;
use super::environment::trim_settings;
use super::options::{Checksum, Scheme, StoreOptions, StoreUrl, is_loopback_url, with_bucket};
use super::profile::{Profile, ProfileError};
use super::tls::{self, CaBundle};
use crate::{Error, Result};

/// An opened object store, and the archive's prefix in it.
pub(super) struct OpenedStore {
    pub objects: Arc<dyn ObjectStore>,
    pub prefix: Path,
    /// The credential chain that signs requests, if the credentials can be reloaded.
    pub credentials: Option<Arc<CredentialChain>>,
}

/// Opens the store that `location` names.
pub(super) fn open<'a>(
    location: &'a StoreUrl,
    clock: &'a Arc<dyn Clock>,
) -> BoxFuture<'a, Result<OpenedStore>> {
    Box::pin(async move {
        let prefix = match location.scheme {
            // The directory itself is the root of the store.
            Scheme::File => Path::default(),
            _ => Path::from_url_path(location.url.path()).map_err(|error| config_error(location, &error))?,
        };
        tls::install_crypto_provider();
        let mut credentials = None;
        let objects: Arc<dyn ObjectStore> = match location.scheme {
            Scheme::Memory => Arc::new(InMemory::new()),
            Scheme::File => {
                let root = location.url.to_file_path().map_err(|()| Error::Config {
                    url: Arc::clone(&location.display_url),
                    problems: vec!["the URL does not name a directory".to_owned()],
                })?;
                Arc::new(Directory::new(root))
            }
            Scheme::S3 => {
                let (objects, chain) = s3(location, clock).await?;
                credentials = chain;
                objects
            }
            Scheme::Gcs => Arc::new(
                trim_settings(
                    GoogleCloudStorageBuilder::from_env(),
                    "GOOGLE_",
                    GoogleCloudStorageBuilder::with_config,
                )
                .with_http_connector(connector(location, &CaBundle::default(), None)?)
                .with_bucket_name(&location.bucket)
                .with_client_options(client_options(location))
                .with_retry(no_retries())
                .build()
                .map_err(|error| config_error(location, &error))?,
            ),
            Scheme::Azure => Arc::new(
                trim_settings(
                    MicrosoftAzureBuilder::from_env(),
                    "AZURE_",
                    MicrosoftAzureBuilder::with_config,
                )
                .with_http_connector(connector(location, &CaBundle::default(), None)?)
                .with_container_name(&location.bucket)
                .with_client_options(client_options(location))
                .with_retry(no_retries())
                .build()
                .map_err(|error| config_error(location, &error))?,
            ),
        };
        Ok(OpenedStore { objects, prefix, credentials })
    })
}

fn connector(location: &StoreUrl, bundle: &CaBundle, endpoint: Option<&Url>) -> Result<Connector> {
    Ok(Connector::new(bundle.client_config().map_err(|error| config_error(location, &error))?, endpoint))
}

/// A setting that `object_store` would panic on. The endpoint is not quoted, because it may contain a password.
#[derive(Debug, thiserror::Error)]
enum InvalidSetting {
    #[error(
        "the region {0:?} contains invalid characters; correct `region`, AWS_REGION, AWS_DEFAULT_REGION or the AWS profile"
    )]
    Region(String),
    #[error(
        "the endpoint is not an https:// or http:// URL; correct `endpoint`, AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL or the AWS profile"
    )]
    Endpoint,
}

/// Checks the region, and returns the parsed endpoint.
fn check_address(region: &str, endpoint: Option<&str>) -> Result<Option<Url>, InvalidSetting> {
    // Without an endpoint, the region becomes part of the host name.
    let is_valid =
        |c: char| c.is_ascii_alphanumeric() || "-._".contains(c) || (endpoint.is_some() && !c.is_control());
    if !region.chars().all(is_valid) {
        return Err(InvalidSetting::Region(region.to_owned()));
    }
    let parse = |text: &str| {
        // `Url` ignores line breaks, but requests are built from the original text.
        match Url::parse(text) {
            Ok(url) if text.parse::<http::Uri>().is_ok() && matches!(url.scheme(), "http" | "https") => {
                Ok(url)
            }
            _ => Err(InvalidSetting::Endpoint),
        }
    };
    endpoint.map(parse).transpose()
}

fn config_error(location: &StoreUrl, error: &dyn std::error::Error) -> Error {
    let mut problem = causes(error);
    if let Some(advice) = advice(location.scheme, &problem) {
        problem = format!("{problem}: {advice}");
    }
    Error::Config { url: Arc::clone(&location.display_url), problems: vec![problem] }
}

/// Returns a hint for configuration errors whose library message does not say how to fix them.
fn advice(scheme: Scheme, problem: &str) -> Option<&'static str> {
    match scheme {
        Scheme::Azure if problem.contains("Account must be specified") => Some(
            "set AZURE_STORAGE_ACCOUNT_NAME, and AZURE_STORAGE_ACCOUNT_KEY or other credentials for the account",
        ),
        Scheme::Gcs if problem.contains("unknown variant") || problem.contains("external_account") => Some(
            "GOOGLE_APPLICATION_CREDENTIALS must name a service account key, or the file that `gcloud auth application-default login` \
             writes; workload identity federation is not supported",
        ),
        _ => None,
    }
}

/// Loads the region, endpoint and credential provider from `profile`, or else from the current environment and profile files.
pub(super) async fn environment(
    options: &StoreOptions,
    profile: Option<&str>,
    bundle: &CaBundle,
) -> Result<SdkConfig, ProfileError> {
    if let Some(name) = profile {
        return Ok(Profile::load(name).await?.into_config(options.region.as_deref(), bundle));
    }
    let mut loader = aws_config::defaults(BehaviorVersion::v2026_12_14()).http_client(bundle.http_client());
    // The environment comes first in both the region chain and the credential chain. If it has a value, skip building the other providers,
    // whose HTTPS clients would add two megabytes to an idle node.
    let region = match &options.region {
        Some(region) => Some(Region::new(region.clone())),
        None => EnvironmentVariableRegionProvider::new().region().await,
    };
    if let Some(region) = region {
        loader = loader.region(Region::new(region.as_ref().trim().to_owned()));
    }
    let keys = EnvironmentVariableCredentialsProvider::new();
    if options.anonymous {
        loader = loader.no_credentials();
    } else if keys.provide_credentials().await.is_ok() {
        loader = loader.credentials_provider(keys);
    }
    Ok(loader.load().await)
}

/// How to reach an S3 bucket.
pub(super) struct S3Settings {
    pub region: String,
    /// `None` for Amazon's standard endpoint. It contains the bucket unless `path_style` is set.
    pub endpoint: Option<String>,
    pub path_style: bool,
    pub connector: Connector,
    pub client_options: ClientOptions,
    pub credentials: Option<Arc<CredentialChain>>,
}

pub(super) async fn s3_settings(location: &StoreUrl, clock: &Arc<dyn Clock>) -> Result<S3Settings> {
    let options = &location.options;
    let profile = location.profile.as_deref();
    let bundle = CaBundle::for_aws(profile).await.map_err(|error| config_error(location, &error))?;
    let environment =
        environment(options, profile, &bundle).await.map_err(|error| config_error(location, &error))?;
    let endpoint = options.endpoint.clone().or_else(|| configured_endpoint(&environment, "S3"));
    let endpoint = endpoint.map(|endpoint| endpoint.trim().to_owned());
    let region = environment.region().map_or("us-east-1", Region::as_ref);
    let endpoint_url =
        check_address(region, endpoint.as_deref()).map_err(|error| config_error(location, &error))?;
    let local = endpoint_url.as_ref().is_some_and(is_loopback_url);
    let path_style = options.path_style.unwrap_or(endpoint.is_some());
    let endpoint = match endpoint {
        None => aws_endpoints::s3(&environment, region).map_err(|error| config_error(location, &error))?,
        configured => configured,
    };
    let endpoint = match endpoint {
        // With virtual-hosted-style requests, `object_store` uses the endpoint as is and expects it to contain the bucket.
        Some(endpoint) if !path_style => {
            Some(with_bucket(&endpoint, &location.bucket).map_err(|problem| Error::Config {
                url: Arc::clone(&location.display_url),
                problems: vec![problem],
            })?)
        }
        endpoint => endpoint,
    };
    Ok(S3Settings {
        region: region.to_owned(),
        endpoint,
        path_style,
        connector: connector(location, &bundle, endpoint_url.as_ref())?,
        client_options: client_options(location).with_allow_http(options.allow_http || local),
        credentials: credential_chain(&environment, options, profile, bundle, clock),
    })
}

async fn s3(
    location: &StoreUrl,
    clock: &Arc<dyn Clock>,
) -> Result<(Arc<dyn ObjectStore>, Option<Arc<CredentialChain>>)> {
    let options = &location.options;
    let S3Settings { region, endpoint, path_style, connector, client_options, credentials: chain } =
        s3_settings(location, clock).await?;
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(&location.bucket)
        .with_region(region)
        .with_http_connector(connector)
        .with_virtual_hosted_style_request(!path_style)
        .with_skip_signature(options.anonymous)
        // One request per object reports a denied delete directly. A bulk request would hide it in the response body.
        .with_disable_bulk_delete(true)
        .with_client_options(client_options)
        .with_retry(no_retries());
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    match options.checksum {
        Checksum::Sha256 => builder = builder.with_checksum_algorithm(S3Checksum::SHA256),
        Checksum::Crc64nvme => builder = builder.with_checksum_algorithm(S3Checksum::CRC64NVME),
        Checksum::None => {}
    }
    if let Some(chain) = &chain {
        builder = builder.with_credentials(Arc::clone(chain) as _);
    }
    Ok((Arc::new(builder.build().map_err(|error| config_error(location, &error))?), chain))
}

pub(super) fn credential_chain(
    environment: &SdkConfig,
    options: &StoreOptions,
    profile: Option<&str>,
    bundle: CaBundle,
    clock: &Arc<dyn Clock>,
) -> Option<Arc<CredentialChain>> {
    if options.anonymous {
        return None;
    }
    environment.credentials_provider().map(|provider| {
        let options = options.clone();
        let profile = profile.map(str::to_owned);
        let build_provider: ProviderFactory = Box::new(move || {
            let profile = profile.clone();
            let options = options.clone();
            let bundle = bundle.clone();
            Box::pin(async move {
                self::environment(&options, profile.as_deref(), &bundle).await.ok()?.credentials_provider()
            })
        });
        Arc::new(CredentialChain::new(provider, build_provider, Arc::clone(clock)))
    })
}

/// Returns the endpoint that the environment or profile sets for a service, or else the one that it sets for all services.
pub(super) fn configured_endpoint(environment: &SdkConfig, service: &str) -> Option<String> {
    let key = ServiceConfigKey::builder().service_id(service).env("AWS_ENDPOINT_URL").profile("endpoint_url");
    let own = key
        .build()
        .ok()
        .zip(environment.service_config())
        .and_then(|(key, settings)| settings.load_config(key));
    own.or_else(|| environment.endpoint_url().map(str::to_owned))
}

fn client_options(location: &StoreUrl) -> ClientOptions {
    let connect = location.options.request_timeout.min(Duration::from_secs(5));
    ClientOptions::new().with_connect_timeout(connect).with_allow_http(location.options.allow_http)
}

/// Disables the library's retries. [`super::Store`] retries for every kind of store, and two nested loops would multiply the attempts.
fn no_retries() -> RetryConfig {
    RetryConfig { backoff: BackoffConfig::default(), max_retries: 0, retry_timeout: Duration::ZERO }
}
