//! The client's access token and the certificates that it trusts.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_types::access::{Secret, redacted};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tonic::transport::Uri;

use crate::{Error, text};

/// A token and the certificates to trust. The default has no token and trusts the system's certificate authorities.
#[derive(Debug, Clone, Default)]
pub struct Credentials {
    token: Option<Secret>,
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
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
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
        Self { token: Some(token), ..self }
    }

    pub fn with_token_file(self, file: &Path) -> Result<Self, Error> {
        let text = text::read(file).map_err(|error| unusable(file, &error))?;
        Ok(self.with_token(Secret::parse(&text).map_err(|error| unusable(file, &error))?))
    }

    /// Trusts the certificate authorities in a PEM file instead of the system's. If the file contains a node's own certificate, that
    /// certificate is pinned: its names and validity period are not checked.
    pub fn trusting(mut self, file: &Path) -> Result<Self, Error> {
        let text = text::read(file).map_err(|error| unusable(file, &error))?;
        let found = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
        let found = found.ok().filter(|found| !found.is_empty());
        self.trusted
            .extend(found.ok_or_else(|| unusable(file, &"it does not contain valid PEM certificates"))?);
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
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let failed = |error: &dyn std::error::Error| Error::Invalid(format!("failed to set up TLS: {error}"));
        let builder =
            ClientConfig::builder_with_provider(Arc::clone(&provider)).with_safe_default_protocol_versions();
        let verifier: Arc<dyn ServerCertVerifier> = if self.trusted.is_empty() {
            Arc::new(rustls_platform_verifier::Verifier::new(provider).map_err(|error| failed(&error))?)
        } else {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(self.trusted.clone());
            let signed = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build();
            Arc::new(PinningVerifier {
                pinned: self.trusted.clone(),
                signed: signed.map_err(|error| failed(&error))?,
            })
        };
        Ok(builder
            .map_err(|error| failed(&error))?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_no_client_auth())
    }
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

/// Accepts the pinned certificates themselves, and the certificates that they have signed.
#[derive(Debug)]
struct PinningVerifier {
    pinned: Vec<CertificateDer<'static>>,
    signed: Arc<WebPkiServerVerifier>,
}

type SignatureResult = Result<HandshakeSignatureValid, rustls::Error>;

impl ServerCertVerifier for PinningVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.pinned.contains(own) {
            return Ok(ServerCertVerified::assertion());
        }
        self.signed.verify_server_cert(own, chain, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        text: &[u8],
        of: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> SignatureResult {
        self.signed.verify_tls12_signature(text, of, by)
    }

    fn verify_tls13_signature(
        &self,
        text: &[u8],
        of: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> SignatureResult {
        self.signed.verify_tls13_signature(text, of, by)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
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
