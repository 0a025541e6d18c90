//! TLS to brokers and token endpoints.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use duramen_tls::{CertificateFile, KeyFile, Pinning};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::net::TcpStream;
use tokio_rustls::{Connect, TlsConnector};

use crate::config::{KafkaConfig, read_bytes, unusable};
use crate::{Error, Result};

static SYSTEM_CERTIFICATES: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

pub(super) fn connect(config: &KafkaConfig, address: &str, socket: TcpStream) -> Result<Connect<TcpStream>> {
    let mut tls =
        trusting(config.ca_file.as_deref().map_or_else(|| Ok(SYSTEM_CERTIFICATES.clone()), certificates)?)?;
    if let Some((cert_file, key_file)) = config.cert_file.as_ref().zip(config.key_file.as_ref()) {
        let mut chain = certificates(cert_file)?;
        let key = KeyFile::parse(&read_bytes(key_file)?).map_err(|error| unusable(key_file, error))?.key;
        let key = duramen_tls::pair_key(&mut chain, &key).map_err(|error| unusable(key_file, error))?;
        let key = tls
            .crypto_provider()
            .key_provider
            .load_private_key(key)
            .map_err(|error| unusable(key_file, error))?;
        tls.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    }
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned())
        .map_err(|error| Error::Config(format!("{address}: {error}")))?;
    Ok(TlsConnector::from(Arc::new(tls)).connect(name, socket))
}

/// The TLS settings for a token endpoint, which trust both `ca_file` and the system's certificates. The endpoint may have a public
/// certificate, even if the brokers have private ones.
pub(super) fn for_token_endpoint(config: &KafkaConfig) -> Result<ClientConfig> {
    let own = config.ca_file.as_deref().map(certificates).transpose()?.unwrap_or_default();
    trusting([own, SYSTEM_CERTIFICATES.clone()].concat())
}

fn trusting(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig> {
    duramen_tls::client_config(trusted, Pinning::NameAndValidity)
        .map_err(|error| Error::Config(format!("kafka.ca_file: {error}")))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>> {
    Ok(CertificateFile::parse(&read_bytes(file)?).map_err(|error| unusable(file, error))?.certificates)
}
