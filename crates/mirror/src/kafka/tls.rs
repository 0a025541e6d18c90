//! TLS to brokers and token endpoints.

use std::sync::{Arc, LazyLock};

use duramen_tls::Pinning;
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use tokio::net::TcpStream;
use tokio_rustls::{Connect, TlsConnector};

use crate::config::{Tls, Trust};
use crate::{Error, Result};

static SYSTEM_CERTIFICATES: LazyLock<Vec<CertificateDer<'static>>> =
    LazyLock::new(|| rustls_native_certs::load_native_certs().certs);

pub(super) fn connect(tls: Tls, address: &str, socket: TcpStream) -> Result<Connect<TcpStream>> {
    let mut config = match tls.trust {
        Trust::System => trusting(SYSTEM_CERTIFICATES.clone())?,
        Trust::Certificates(certificates) => trusting(certificates)?,
        Trust::Store { certificates, checks_name } => {
            duramen_tls::trust_store_config(certificates, checks_name).map_err(unusable)?
        }
    };
    if let Some(identity) = tls.identity {
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(identity));
    }
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned())
        .map_err(|error| Error::Config(format!("{address}: {error}")))?;
    Ok(TlsConnector::from(Arc::new(config)).connect(name, socket))
}

/// The TLS settings for a token endpoint, which never gets the exceptions of a trust store.
pub(super) fn for_token_endpoint(trusted: &[CertificateDer<'static>]) -> Result<ClientConfig> {
    trusting([trusted, &SYSTEM_CERTIFICATES].concat())
}

fn trusting(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig> {
    duramen_tls::client_config(trusted, Pinning::NameAndValidity).map_err(unusable)
}

fn unusable(error: rustls::Error) -> Error {
    Error::Config(format!("can't use the trusted certificates: {error}"))
}
