//! The certificate of a connected client, which must stay valid for as long as its connection is open.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use duramen_tls::{ClientName, certificate_fields};
use rustls::CertificateError as Reason;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::identity::Validity;
use super::{Certificate, Connection, TlsConfigs};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const UNSUPPORTED_EXTENSION: &str = "has a critical extension that is not supported, such as certificatePolicies; issue it again without marking that extension as critical";

#[derive(Debug, thiserror::Error)]
#[error("the client certificate {}", explain(.0))]
pub struct ClientRejection(rustls::Error);

impl ClientRejection {
    /// `None` if the handshake has failed for another reason than the client's certificate.
    pub fn of_handshake(error: &io::Error) -> Option<Self> {
        let cause = error.get_ref()?.downcast_ref::<rustls::Error>()?;
        matches!(cause, rustls::Error::InvalidCertificate(_)).then(|| Self(cause.clone()))
    }
}

fn explain(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(reason) = error else { return format!("is invalid: {error}") };
    let text = match reason {
        Reason::Expired | Reason::ExpiredContext { .. } => {
            "or one of its intermediate certificates has expired; renew it"
        }
        Reason::NotValidYet | Reason::NotValidYetContext { .. } => "is not valid yet; check the clocks",
        Reason::UnknownIssuer | Reason::BadSignature => {
            "is not signed by a CA in listen.client_ca, or came without its intermediate certificates"
        }
        Reason::InvalidPurpose | Reason::InvalidPurposeContext { .. } => {
            "lacks the extended key usage clientAuth"
        }
        Reason::UnsupportedSignatureAlgorithmContext { .. }
        | Reason::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "has an unsupported signature; sign it with SHA-256 or SHA-384, by an RSA, P-256 or P-384 key"
        }
        Reason::UnhandledCriticalExtension => UNSUPPORTED_EXTENSION,
        // The verifier's own error has no variant here.
        Reason::Other(other) if other.to_string().contains("UnsupportedCriticalExtension") => {
            UNSUPPORTED_EXTENSION
        }
        Reason::BadEncoding => "is malformed, or its validity starts before 1970; issue it again",
        other => {
            &format!("is invalid ({other}); it must be X.509 version 3, and have basicConstraints=CA:FALSE")
        }
    };
    text.to_owned()
}

pub struct ClientCertificate<'a> {
    port: &'a Certificate,
    /// It is not empty.
    chain: Vec<CertificateDer<'static>>,
    names: Arc<[ClientName]>,
    /// The configuration of the last verification, and the periods that were valid then.
    verified_with: Arc<TlsConfigs>,
    periods: Vec<Validity>,
}

impl<'a> ClientCertificate<'a> {
    /// `None` if the client has presented none. It is verified here too, because a resumed TLS session skips that.
    pub fn of(port: &'a Certificate, connection: &Connection) -> Result<Option<Self>, ClientRejection> {
        let Connection::Right(stream) = connection else { return Ok(None) };
        let Some(chain @ [own, ..]) = stream.get_ref().1.peer_certificates() else { return Ok(None) };
        let parsed = chain.iter().flat_map(|der| certificate_fields(der));
        let mut presented = Self {
            port,
            chain: chain.to_vec(),
            names: ClientName::all_of(own).into(),
            verified_with: port.loaded.load_full(),
            periods: parsed.map(|certificate| Validity::of(&certificate)).collect(),
        };
        presented.verify().map(|()| Some(presented))
    }

    pub fn names(&self) -> Arc<[ClientName]> {
        Arc::clone(&self.names)
    }

    /// Waits until the certificate has expired, or its CA is no longer trusted.
    pub async fn rejected(mut self) -> ClientRejection {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let is_reloaded = !Arc::ptr_eq(&self.verified_with, &self.port.loaded.load());
            if (is_reloaded || self.periods.iter().any(has_ended))
                && let Err(rejection) = self.verify()
            {
                return rejection;
            }
        }
    }

    fn verify(&mut self) -> Result<(), ClientRejection> {
        self.verified_with = self.port.loaded.load_full();
        self.periods.retain(|period| !has_ended(period));
        let verifier = self
            .verified_with
            .client_verifier
            .as_ref()
            .ok_or(ClientRejection(Reason::UnknownIssuer.into()))?;
        verifier
            .verify_client_cert(&self.chain[0], &self.chain[1..], UnixTime::now())
            .map(drop)
            .map_err(ClientRejection)
    }
}

/// The verifier still accepts a certificate in its last second.
fn has_ended(period: &Validity) -> bool {
    period.seconds_left() < 0.0
}

impl std::fmt::Debug for ClientCertificate<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.names.fmt(f)
    }
}
