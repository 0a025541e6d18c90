//! TLS setup for object stores and credential providers: rustls with ring, and the certificates to trust.

use std::path::Path;

use aws_smithy_http_client::proxy::ProxyConfig;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use aws_smithy_http_client::tls::{Provider, TlsContext, TrustStore};
use aws_smithy_http_client::{Builder, ConnectorBuilder};
use aws_types::os_shim_internal::{Env, Fs};
use aws_types::sdk_config::SharedHttpClient;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use duramen_tls::{CertificateFile, Pinning};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;

use super::environment::variable;
use super::profile::Profile;

/// Installs the process-wide crypto provider that object-store clients use, unless one is already installed.
pub(super) fn install_crypto_provider() {
    let _ = duramen_tls::crypto_provider().install_default();
}

#[derive(Debug, thiserror::Error)]
#[error("{setting}: cannot use {file:?}: {source}")]
pub(super) struct BundleError {
    setting: &'static str,
    file: String,
    source: Box<dyn std::error::Error + Send + Sync>,
}

/// Checks the file that `AWS_CA_BUNDLE` names, if that variable is set. An unusable file prevents an S3 store from opening.
pub fn check_ca_bundle() -> Result<(), impl std::error::Error> {
    variable("AWS_CA_BUNDLE").map_or(Ok(()), |file| CaBundle::read("AWS_CA_BUNDLE", &file).map(drop))
}

/// The certificates to trust in addition to the system's.
#[derive(Debug, Clone, Default)]
pub(super) struct CaBundle(Vec<CertificateDer<'static>>);

impl CaBundle {
    /// Loads the `ca_bundle` of the URL's profile, or else the file that `AWS_CA_BUNDLE` names, or else the default profile's `ca_bundle`.
    pub(super) async fn for_aws(profile: Option<&str>) -> Result<Self, BundleError> {
        if let Some(name) = profile
            && let Ok(profile) = Profile::load(name).await
            && let Some(file) = profile.get("ca_bundle")
        {
            return Self::read("ca_bundle in the AWS profile", file);
        }
        if let Some(file) = variable("AWS_CA_BUNDLE") {
            return Self::read("AWS_CA_BUNDLE", &file);
        }
        // A malformed profile is reported by the credential chain, if the chain needs it.
        let profiles = aws_config::profile::load(&Fs::real(), &Env::real(), &Default::default(), None).await;
        let file = profiles
            .as_ref()
            .ok()
            .and_then(|profiles| profiles.get("ca_bundle"))
            .filter(|file| !file.is_empty());
        file.map_or_else(|| Ok(Self::default()), |file| Self::read("ca_bundle in the AWS profile", file))
    }

    fn read(setting: &'static str, file: &str) -> Result<Self, BundleError> {
        let unusable = |source| BundleError { setting, file: file.to_owned(), source };
        let bytes = duramen_text::encoding::read_small_bytes(Path::new(file))
            .map_err(|error| unusable(error.into()))?;
        let parsed = CertificateFile::parse(&bytes).map_err(|error| unusable(error.into()))?;
        for label in parsed.unused {
            tracing::warn!(file, label, "ignoring a PEM block that is not a certificate");
        }
        Ok(Self(parsed.certificates))
    }

    /// Builds the configuration for connections to the object store.
    pub(super) fn client_config(&self) -> Result<ClientConfig, rustls::Error> {
        let mut trusted = rustls_native_certs::load_native_certs().certs;
        // The library reads this file too, but skips the blocks that it doesn't recognise.
        match variable("SSL_CERT_FILE").map(|file| Self::read("SSL_CERT_FILE", &file)) {
            Some(Ok(bundle)) => trusted.extend(bundle.0),
            Some(Err(error)) => tracing::warn!("{error}"),
            None => {}
        }
        trusted.extend_from_slice(&self.0);
        trusted.sort_unstable_by(|one, other| one[..].cmp(&other[..]));
        trusted.dedup();
        duramen_tls::client_config(trusted, Pinning::NameAndValidity)
    }

    /// Returns the HTTPS client for AWS services, such as STS. It matches the SDK's default client, which would need a different TLS
    /// implementation.
    pub(super) fn http_client(&self) -> SharedHttpClient {
        let pem = |der| {
            format!(
                "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
                BASE64_STANDARD.encode(der)
            )
        };
        let trusted = self.0.iter().map(pem).fold(TrustStore::default(), TrustStore::with_pem_certificate);
        let context =
            TlsContext::builder().with_trust_store(trusted).build().expect("any trust store is valid");
        Builder::new().build_with_connector_fn(move |settings, components| {
            let mut connector = ConnectorBuilder::default()
                .tls_provider(Provider::Rustls(CryptoMode::Ring))
                .tls_context(context.clone());
            connector.set_connector_settings(settings.cloned());
            connector.set_sleep_impl(components.and_then(|components| components.sleep_impl()));
            connector.set_proxy_config(Some(ProxyConfig::from_env()));
            connector.build()
        })
    }
}
