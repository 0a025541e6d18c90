//! Pairs a private key with its certificate, and explains why a pair is unusable.

use duramen_types::HybridTime;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use x509_cert::der::asn1::{AnyRef, ObjectIdentifier, UintRef};
use x509_cert::der::oid::db::{rfc5280, rfc5912, rfc8410};
use x509_cert::der::{Decode as _, Encode as _, Tag, TagNumber};
use x509_cert::{Certificate, Version};

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("the key belongs to another certificate")]
    WrongKey,
    #[error("it is not a valid X.509 certificate ({0})")]
    Malformed(#[from] x509_cert::der::Error),
    #[error(
        "it is an X.509 version 1 certificate, which can't have a subjectAltName; issue it again with that extension (`openssl x509 -req` \
         needs -extfile or -copy_extensions)"
    )]
    Version1,
    #[error(
        "its key type, {0}, is not supported; issue it again with an RSA (2048, 3072 or 4096 bits), P-256, P-384 or Ed25519 key"
    )]
    KeyType(String),
    #[error(transparent)]
    Rejected(rustls::Error),
}

/// A certificate chain that starts with the certificate of `key`.
pub(super) struct Identity {
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    /// The validity period of the first certificate.
    pub(super) validity: Validity,
    /// Reasons for which some clients will reject the chain.
    pub(super) warnings: Vec<String>,
}

impl Identity {
    /// Finds the key's certificate in `chain`, which must not be empty, and moves it to the front.
    pub(super) fn new(
        mut chain: Vec<CertificateDer<'static>>,
        key: &PrivateKeyDer<'static>,
    ) -> Result<Self, Error> {
        let (position, key) = pair(&chain[0], key).map(|key| (0, key)).or_else(|error| {
            (1..chain.len())
                .find_map(|position| Some((position, pair(&chain[position], key).ok()?)))
                .ok_or(error)
        })?;
        // Some tools write the root first.
        chain[..=position].reverse();
        let own = Certificate::from_der(&chain[0])?;
        let mut warnings = Vec::new();
        let mut extensions = own.tbs_certificate().extensions().into_iter().flatten();
        if !extensions.any(|extension| extension.extn_id == rfc5280::ID_CE_SUBJECT_ALT_NAME) {
            warnings.push("the certificate has no subjectAltName, so most clients will reject it; issue it again with that extension".to_owned());
        }
        // This is only a warning, because clients may find a path that avoids the expired certificate.
        for issuer in chain[1..].iter().flat_map(|der| Certificate::from_der(der)) {
            let subject = issuer.tbs_certificate().subject().to_string();
            warnings.extend(
                Validity::of(&issuer)
                    .problem()
                    .map(|problem| format!("the CA certificate {subject:?} {problem}")),
            );
        }
        Ok(Self { chain, key, validity: Validity::of(&own), warnings })
    }
}

/// A certificate's validity period, in seconds since the Unix epoch.
pub(super) struct Validity(std::ops::Range<u64>);

impl Validity {
    fn of(certificate: &Certificate) -> Self {
        let validity = certificate.tbs_certificate().validity();
        Self(
            validity.not_before.to_unix_duration().as_secs()..validity.not_after.to_unix_duration().as_secs(),
        )
    }

    pub(super) fn seconds_left(&self) -> f64 {
        self.0.end as f64 - UnixTime::now().as_secs() as f64
    }

    /// Completes "the certificate …" if the current time is outside the period.
    pub(super) fn problem(&self) -> Option<String> {
        let date = |seconds: u64| {
            duramen_text::when::format(HybridTime::from_micros(seconds.saturating_mul(1_000_000)))
        };
        match UnixTime::now().as_secs() {
            now if now >= self.0.end => Some(format!("expired at {}; renew it", date(self.0.end))),
            now if now < self.0.start => {
                Some(format!("is not valid before {}; check this machine's clock", date(self.0.start)))
            }
            _ => None,
        }
    }
}

/// Returns the key in a form that rustls accepts, if it belongs to the certificate.
fn pair(
    der: &CertificateDer<'static>,
    key: &PrivateKeyDer<'static>,
) -> Result<PrivateKeyDer<'static>, Error> {
    let provider = rustls::crypto::ring::default_provider();
    let check =
        |key: &PrivateKeyDer<'_>| CertifiedKey::from_der(vec![der.clone()], key.clone_key(), &provider);
    let Err(rejection) = check(key) else { return Ok(key.clone_key()) };
    let certificate = Certificate::from_der(der)?;
    if certificate.tbs_certificate().version() != Version::V3 {
        return Err(Error::Version1);
    }
    if let Some(key_type) = unsupported_key_type(&certificate) {
        return Err(Error::KeyType(key_type));
    }
    with_public_key(key, &certificate).filter(|key| check(key).is_ok()).ok_or(match rejection {
        rustls::Error::InvalidCertificate(_) => Error::Rejected(rejection),
        _ => Error::WrongKey,
    })
}

/// Names the type of the certificate's key, unless ring can sign with it.
fn unsupported_key_type(certificate: &Certificate) -> Option<String> {
    let key = certificate.tbs_certificate().subject_public_key_info();
    let curve = key.algorithm.parameters.as_ref().and_then(|any| any.decode_as::<ObjectIdentifier>().ok());
    let name = match curve.unwrap_or(key.algorithm.oid) {
        rfc5912::SECP_256_R_1 | rfc5912::SECP_384_R_1 | rfc8410::ID_ED_25519 => return None,
        rfc5912::RSA_ENCRYPTION => {
            let numbers = Vec::<UintRef<'_>>::from_der(key.subject_public_key.raw_bytes()).ok()?;
            let bits = numbers.first()?.as_bytes().len() * 8;
            let exponent = numbers.get(1)?.as_bytes();
            if exponent.len() >= 3 {
                return (![2048, 3072, 4096].contains(&bits)).then(|| format!("RSA with {bits} bits"));
            }
            "RSA with a public exponent below 65537"
        }
        rfc5912::SECP_521_R_1 => "P-521",
        rfc5912::ID_EC_PUBLIC_KEY => "an elliptic curve with explicit parameters",
        rfc5912::ID_RSASSA_PSS => "RSA-PSS",
        rfc5912::ID_DSA => "DSA",
        rfc8410::ID_ED_448 => "Ed448",
        other => return Some(format!("the curve or algorithm with OID {other}")),
    };
    Some(name.to_owned())
}

/// Rewrites an elliptic curve key (RFC 5915) so that it contains the certificate's public key.
///
/// That field is optional, and Java's keytool omits it. ring requires it, and checks it against the private key.
fn with_public_key(key: &PrivateKeyDer<'_>, certificate: &Certificate) -> Option<PrivateKeyDer<'static>> {
    fn field(sequence: &[u8], position: usize) -> Option<AnyRef<'_>> {
        Vec::<AnyRef<'_>>::from_der(sequence).ok()?.get(position).copied()
    }
    let sec1 = match key {
        PrivateKeyDer::Pkcs8(key) => field(key.secret_pkcs8_der(), 2)?.value(),
        key => key.secret_der(),
    };
    let public = certificate.tbs_certificate().subject_public_key_info().subject_public_key.to_der().ok()?;
    let public =
        AnyRef::new(Tag::ContextSpecific { constructed: true, number: TagNumber(1) }, &public).ok()?;
    let version = field(sec1, 0)?;
    let private = field(sec1, 1)?;
    Some(PrivateKeyDer::Sec1(vec![version, private, public].to_der().ok()?.into()))
}
