//! Verifies a server against a Java trust store, whose servers often have certificates that the web has long given up.
//!
//! The standard verifier checks every chain. These are the only exceptions:
//!
//! - A certificate with X.509 version 1 must be in the store itself, or be signed directly by one of its authorities.
//! - The common name stands for the host if a certificate has no alternative names.
//!
//! Name constraints don't apply to either, so an authority that has them can't make use of an exception.

use std::sync::Arc;

use rustls::CertificateError::{
    BadEncoding, BadSignature, Expired, NotValidForName, NotValidYet, UnknownIssuer,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::{ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use webpki::RawPublicKeyEntity;
use x509_cert::der::asn1::{AnyRef, ObjectIdentifier};
use x509_cert::der::oid::db::{rfc4519, rfc5280};
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::BasicConstraints;
use x509_cert::{Certificate, Version};

type Result<T = ()> = std::result::Result<T, Error>;

/// Builds a configuration that accepts the `trusted` certificates and those that they have signed, with the exceptions above.
pub fn trust_store_config(trusted: Vec<CertificateDer<'static>>, checks_name: bool) -> Result<ClientConfig> {
    let provider = crate::crypto_provider();
    let algorithms = provider.signature_verification_algorithms;
    let builder =
        ClientConfig::builder_with_provider(Arc::new(provider)).with_safe_default_protocol_versions()?;
    let verifier = Arc::new(TrustStore { trusted, checks_name, algorithms });
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

#[derive(Debug)]
struct TrustStore {
    trusted: Vec<CertificateDer<'static>>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl TrustStore {
    /// The trusted certificates that may sign others. Those of version 1 can't say that they are authorities.
    fn authorities(&self) -> impl Iterator<Item = (&CertificateDer<'static>, Certificate)> {
        let parsed = self.trusted.iter().filter_map(|der| Some((der, fields(der).ok()?)));
        parsed.filter(|(_, certificate)| {
            let constraints =
                extension(certificate, rfc5280::ID_CE_BASIC_CONSTRAINTS).map(BasicConstraints::from_der);
            is_version_1(certificate)
                || constraints.is_some_and(|constraints| constraints.is_ok_and(|found| found.ca))
        })
    }

    /// The standard verification. With `is_unconstrained`, the chain must have no name constraints.
    fn verify_chain(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
        is_unconstrained: bool,
    ) -> Result {
        let is_usable = |certificate: &Certificate| !is_unconstrained || !has_name_constraints(certificate);
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(
            self.authorities().filter(|(_, found)| is_usable(found)).map(|(der, _)| der.clone()),
        );
        let intermediates =
            chain.iter().filter(|der| !is_unconstrained || fields(der).is_ok_and(|found| is_usable(&found)));
        let intermediates = Vec::from_iter(intermediates.cloned());
        verify_server_cert_signed_by_trust_anchor(
            &own.try_into()?,
            &roots,
            &intermediates,
            now,
            self.algorithms.all,
        )
    }

    fn verify_version_1(&self, der: &CertificateDer<'_>, own: &Certificate) -> Result {
        let parts = Vec::<AnyRef<'_>>::from_der(der).map_err(|_| BadEncoding)?;
        let [signed, algorithm, _] = parts[..] else { return Err(BadEncoding.into()) };
        let signed = signed.to_der().map_err(|_| BadEncoding)?;
        let signature = own.signature().as_bytes().ok_or(BadEncoding)?;
        let algorithms =
            self.algorithms.all.iter().filter(|known| known.signature_alg_id().as_ref() == algorithm.value());
        let algorithms = Vec::from_iter(algorithms.copied());

        let mut result = Err(UnknownIssuer.into());
        for (_, issuer) in self.authorities() {
            if issuer.tbs_certificate().subject() == own.tbs_certificate().issuer()
                && !has_name_constraints(&issuer)
            {
                result = result.or_else(|_| verify_signature(&issuer, &algorithms, &signed, signature));
            }
        }
        result
    }
}

impl ServerCertVerifier for TrustStore {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified> {
        let own = fields(der)?;
        let validity = own.tbs_certificate().validity();
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            return Err(NotValidYet.into());
        } else if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            return Err(Expired.into());
        }
        let has_names = extension(&own, rfc5280::ID_CE_SUBJECT_ALT_NAME).is_some();
        if !self.trusted.contains(der) {
            if is_version_1(&own) {
                self.verify_version_1(der, &own)?;
            } else {
                self.verify_chain(der, chain, now, self.checks_name && !has_names)?;
            }
        }
        if self.checks_name && has_names {
            verify_server_name(&der.try_into()?, name)?;
        } else if self.checks_name && !has_common_name(&own, name) {
            return Err(NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        text: &[u8],
        of: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        let (_, algorithms) =
            self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == by.scheme).ok_or(BadSignature)?;
        verify_signature(&fields(of)?, algorithms, text, by.signature())
            .map(|()| HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        text: &[u8],
        of: &CertificateDer<'_>,
        by: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid> {
        verify_tls13_signature_with_raw_key(text, &public_key(&fields(of)?)?, by, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn fields(der: &CertificateDer<'_>) -> Result<Certificate> {
    crate::certificate_fields(der).map_err(|_| BadEncoding.into())
}

fn is_version_1(certificate: &Certificate) -> bool {
    let fields = certificate.tbs_certificate();
    fields.version() == Version::V1 && fields.extensions().is_none()
}

fn extension(certificate: &Certificate, id: ObjectIdentifier) -> Option<&[u8]> {
    let found =
        certificate.tbs_certificate().extensions()?.iter().find(|extension| extension.extn_id == id)?;
    Some(found.extn_value.as_bytes())
}

fn has_name_constraints(certificate: &Certificate) -> bool {
    extension(certificate, rfc5280::ID_CE_NAME_CONSTRAINTS).is_some()
}

/// Like Java, this compares only the last common name, and never with an IP address.
fn has_common_name(certificate: &Certificate, host: &ServerName<'_>) -> bool {
    let ServerName::DnsName(host) = host else { return false };
    let attributes = certificate.tbs_certificate().subject().iter();
    let name = attributes.filter(|attribute| attribute.oid == rfc4519::COMMON_NAME).last();
    name.is_some_and(|name| name.value.value().eq_ignore_ascii_case(host.as_ref().as_bytes()))
}

fn public_key(certificate: &Certificate) -> Result<SubjectPublicKeyInfoDer<'static>> {
    Ok(certificate.tbs_certificate().subject_public_key_info().to_der().map_err(|_| BadEncoding)?.into())
}

/// Succeeds if the certificate's key has signed the text with one of these algorithms.
fn verify_signature(
    signer: &Certificate,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    text: &[u8],
    signature: &[u8],
) -> Result {
    let der = public_key(signer)?;
    let key = RawPublicKeyEntity::try_from(&der).map_err(|_| BadEncoding)?;
    let is_valid =
        algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, text, signature).is_ok());
    if is_valid { Ok(()) } else { Err(BadSignature.into()) }
}
