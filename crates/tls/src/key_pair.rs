//! Pairs a private key with its certificate, and explains why a pair is unusable.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_cert::der::asn1::{AnyRef, ObjectIdentifier, UintRef};
use x509_cert::der::oid::db::{rfc5912, rfc8410};
use x509_cert::der::{Decode as _, Encode as _, Tag, TagNumber};
use x509_cert::{Certificate, Version};

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeyPairError {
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

/// Moves the key's certificate to the front of `chain`, which must not be empty. Returns the key in a form that rustls accepts.
pub fn pair_key(
    chain: &mut [CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
) -> Result<PrivateKeyDer<'static>, KeyPairError> {
    let (position, key) = pair(&chain[0], key).map(|key| (0, key)).or_else(|error| {
        (1..chain.len()).find_map(|position| Some((position, pair(&chain[position], key).ok()?))).ok_or(error)
    })?;
    // Some tools write the root first.
    chain[..=position].reverse();
    Ok(key)
}

/// Like [`pair_key`], for a client. Its certificate may have X.509 version 1, because only the server has to verify that.
pub fn client_identity(
    mut chain: Vec<CertificateDer<'static>>,
    key: &PrivateKeyDer<'static>,
) -> Result<CertifiedKey, KeyPairError> {
    let load = |key| crate::crypto_provider().key_provider.load_private_key(key);
    let signer = match pair_key(&mut chain, key) {
        Err(KeyPairError::Version1) => {
            let certificate = crate::certificate_fields(&chain[0])?;
            if let Some(key_type) = unsupported_key_type(&certificate) {
                return Err(KeyPairError::KeyType(key_type));
            }
            let public = certificate.tbs_certificate().subject_public_key_info().to_der()?;
            let forms = [key.clone_key()].into_iter().chain(with_public_key(key, &certificate));
            let mut signers = forms.filter_map(|key| load(key).ok());
            signers
                .find(|signer| signer.public_key().is_some_and(|own| *own == *public))
                .ok_or(KeyPairError::WrongKey)?
        }
        key => load(key?).map_err(KeyPairError::Rejected)?,
    };
    Ok(CertifiedKey::new(chain, signer))
}

/// Returns the key in a form that rustls accepts, if it belongs to the certificate.
fn pair(
    der: &CertificateDer<'static>,
    key: &PrivateKeyDer<'static>,
) -> Result<PrivateKeyDer<'static>, KeyPairError> {
    let provider = crate::crypto_provider();
    let check =
        |key: &PrivateKeyDer<'_>| CertifiedKey::from_der(vec![der.clone()], key.clone_key(), &provider);
    let Err(rejection) = check(key) else { return Ok(key.clone_key()) };
    let certificate = crate::certificate_fields(der)?;
    if certificate.tbs_certificate().version() != Version::V3 {
        return Err(KeyPairError::Version1);
    }
    if let Some(key_type) = unsupported_key_type(&certificate) {
        return Err(KeyPairError::KeyType(key_type));
    }
    with_public_key(key, &certificate).filter(|key| check(key).is_ok()).ok_or(match rejection {
        rustls::Error::InvalidCertificate(_) => KeyPairError::Rejected(rejection),
        _ => KeyPairError::WrongKey,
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
