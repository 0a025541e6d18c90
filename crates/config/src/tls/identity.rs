//! A node's own certificate, with its validity period and its flaws.

use duramen_tls::{KeyPairError, certificate_fields, pair_key};
use duramen_types::HybridTime;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use x509_cert::Certificate;
use x509_cert::der::oid::db::rfc5280;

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
    ) -> Result<Self, KeyPairError> {
        let key = pair_key(&mut chain, key)?;
        let own = certificate_fields(&chain[0])?;
        let mut warnings = Vec::new();
        let mut extensions = own.tbs_certificate().extensions().into_iter().flatten();
        if !extensions.any(|extension| extension.extn_id == rfc5280::ID_CE_SUBJECT_ALT_NAME) {
            warnings.push("the certificate has no subjectAltName, so most clients will reject it; issue it again with that extension".to_owned());
        }
        // This is only a warning, because clients may find a path that avoids the expired certificate.
        for issuer in chain[1..].iter().flat_map(|der| certificate_fields(der)) {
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
    pub(super) fn of(certificate: &Certificate) -> Self {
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
