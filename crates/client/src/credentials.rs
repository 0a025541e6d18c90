//! The client's access token and the certificates that it trusts.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_text::encoding::{read_small, read_small_bytes};
use duramen_tls::{CertificateFile, Pinning};
use duramen_types::access::{Secret, redacted};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use tonic::transport::Uri;

use crate::Error;

/// A token and the certificates to trust. The default has no token and trusts the system's certificate authorities.
#[derive(Debug, Clone, Default)]
pub struct Credentials {
    token: Option<Secret>,
    /// The file that `token` came from, if it can be read again.
    pub(crate) token_file: Option<PathBuf>,
    trusted: Vec<CertificateDer<'static>>,
}

impl Credentials {
    /// Loads the token from the file `DURAMEN_TOKEN_FILE`, or else from `DURAMEN_TOKEN`, and the trusted certificates from the file
    /// `DURAMEN_CA`. Each variable may be unset.
    pub fn from_environment() -> Result<Self, Error> {
        Self::from_files_or_environment(None, None)
    }

    /// Like [`from_environment`](Self::from_environment), but the given files take precedence.
    pub fn from_files_or_environment(token: Option<&Path>, ca: Option<&Path>) -> Result<Self, Error> {
        let variable = |name| {
            std::env::var(name)
                .ok()
                .map(|value| value.trim_end_matches(['\r', '\n']).to_owned())
                .filter(|value| !value.is_empty())
        };
        let file = |named: Option<&Path>, name| {
            named.map(PathBuf::from).or_else(|| variable(name).map(PathBuf::from))
        };
        let credentials = match (file(token, "DURAMEN_TOKEN_FILE"), variable("DURAMEN_TOKEN")) {
            (Some(file), _) => Self::default().with_token_file(&file)?,
            (None, Some(text)) => Self::default().with_token(
                Secret::parse(&text).map_err(|error| Error::Invalid(format!("DURAMEN_TOKEN: {error}")))?,
            ),
            (None, None) => Self::default(),
        };
        file(ca, "DURAMEN_CA").iter().try_fold(credentials, |credentials, file| credentials.trusting(file))
    }

    #[must_use]
    pub fn with_token(self, token: Secret) -> Self {
        Self { token: Some(token), token_file: None, ..self }
    }

    /// Loads the token from a file. If a node later rejects the token, the client reads the file again, so the token can be rotated without
    /// a restart.
    pub fn with_token_file(self, file: &Path) -> Result<Self, Error> {
        let text = read_small(file).map_err(|error| unusable(file, &error))?;
        let token = Secret::parse(&text).map_err(|error| unusable(file, &error))?;
        // A second read of a pipe could block. Symbolic links are not resolved, because Kubernetes rotates a secret by changing one.
        let token_file = std::path::absolute(file).ok().filter(|file| file.is_file());
        Ok(Self { token: Some(token), token_file, ..self })
    }

    /// Trusts the certificate authorities in a PEM file instead of the system's. If the file contains a node's own certificate, that
    /// certificate is pinned: its names and validity period are not checked.
    pub fn trusting(mut self, file: &Path) -> Result<Self, Error> {
        let bytes = read_small_bytes(file).map_err(|error| unusable(file, &error))?;
        let parsed = CertificateFile::parse(&bytes).map_err(|error| unusable(file, &error))?;
        for label in parsed.unused {
            tracing::warn!(file = %file.display(), label, "ignoring a PEM block that is not a certificate");
        }
        self.trusted.extend(parsed.certificates);
        Ok(self)
    }

    pub const fn token(&self) -> Option<&Secret> {
        self.token.as_ref()
    }

    /// Returns the token to send to `url`. Fails if the token would leave this machine unencrypted.
    pub fn token_for(&self, url: &str) -> Result<Option<&Secret>, Error> {
        if self.token.is_some() && !url.starts_with("https://") && !is_on_this_machine(url) {
            return Err(Error::Invalid(format!(
                "can't send a token to {url} because the connection is not encrypted; use https://"
            )));
        }
        Ok(self.token())
    }

    /// Builds the TLS configuration for connections to a node.
    pub fn tls(&self) -> Result<ClientConfig, Error> {
        let config = if self.trusted.is_empty() {
            system_config()
        } else {
            duramen_tls::client_config(self.trusted.clone(), Pinning::KeyOnly)
        };
        config.map_err(|error| Error::Invalid(format!("failed to set up TLS: {error}")))
    }
}

/// Builds a configuration that trusts the system's certificate authorities.
fn system_config() -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions()?;
    let verifier = Arc::new(rustls_platform_verifier::Verifier::new(provider)?);
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

fn unusable(file: &Path, reason: &dyn std::fmt::Display) -> Error {
    Error::Invalid(redacted(&format!("can't use the file {}: {reason}", file.display())))
}

/// Whether the URL's host is `localhost` or a loopback address.
pub fn is_on_this_machine(url: &str) -> bool {
    let is_here = |host: &str| {
        host == "localhost"
            || host.trim_matches(['[', ']']).parse().is_ok_and(|host: IpAddr| host.is_loopback())
    };
    url.parse::<Uri>().is_ok_and(|url| url.host().is_some_and(is_here))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_is_sent_to_remote_hosts_only_over_tls() {
        let credentials = Credentials::default().with_token(Secret::from_random([1; 32]));
        for url in ["https://log.invalid", "http://localhost:1", "http://127.0.0.2:1", "http://[::1]:1"] {
            assert!(credentials.token_for(url).is_ok(), "{url}");
        }
        for url in ["http://192.0.2.1:1", "http://localhost.invalid", "http://localhost@log.invalid"] {
            assert!(credentials.token_for(url).is_err(), "{url}");
        }
    }
}
