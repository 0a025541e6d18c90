//! The names by which an administrator refers to client certificates.

use std::fmt;

use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, SubjectAltName};
use x509_cert::name::Name;

use crate::certificate_fields;

const MAX_NAME_BYTES: usize = 2048;
/// The names that keytool and OpenSSL print for attribute types, and that the parser lacks, with their OIDs.
const ATTRIBUTE_ALIASES: [(&str, &str); 4] =
    [("T=", "2.5.4.12="), ("DNQ=", "2.5.4.46="), ("GENERATION=", "2.5.4.44="), ("OID.", "")];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ClientName {
    /// The whole distinguished name, in the notation of RFC 4514.
    Subject(String),
    /// A subject alternative name, such as a SPIFFE id.
    Uri(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidClientName {
    #[error(
        "a subject must be a whole distinguished name, such as CN=shop,O=Acme; `duramenctl token create --subject-of FILE` takes it from a certificate"
    )]
    Subject,
    #[error("a URI must have a scheme, and no spaces or wildcards, as in spiffe://example.org/shop")]
    Uri,
}

impl ClientName {
    /// A certificate's URIs, followed by its subject unless that is empty.
    pub fn all_of(certificate: &CertificateDer<'_>) -> Vec<Self> {
        let Ok(certificate) = certificate_fields(certificate) else { return Vec::new() };
        let fields = certificate.tbs_certificate();
        let mut names = Vec::new();
        if let Ok(Some((_, SubjectAltName(alternatives)))) = fields.get_extension() {
            for alternative in alternatives {
                if let GeneralName::UniformResourceIdentifier(uri) = alternative {
                    names.push(Self::Uri(uri.to_string()));
                }
            }
        }
        if !fields.subject().is_empty() {
            names.push(Self::Subject(fields.subject().to_string()));
        }
        names
    }

    /// The subject of a chain's only certificate that is not a CA's.
    pub fn subject_of(chain: &[CertificateDer<'_>]) -> Option<Self> {
        let is_authority = |der: &CertificateDer<'_>| {
            certificate_fields(der).is_ok_and(|found| {
                matches!(
                    found.tbs_certificate().get_extension(),
                    Ok(Some((_, BasicConstraints { ca: true, .. })))
                )
            })
        };
        let [own] = Vec::from_iter(chain.iter().filter(|der| !is_authority(der)))[..] else { return None };
        Self::all_of(own).pop().filter(|name| matches!(name, Self::Subject(_)))
    }

    /// Converts a name that a person has typed to the form that [`Self::all_of`] returns.
    pub fn normalised(self) -> Result<Self, InvalidClientName> {
        match self {
            Self::Subject(text) => {
                let name = (text.len() <= MAX_NAME_BYTES).then(|| to_rfc_4514(&text)?.parse::<Name>().ok());
                let name = name.flatten().ok_or(InvalidClientName::Subject)?.to_string();
                // A type without a name is compared by its encoding, which keytool doesn't print.
                if text.contains("OID.") && name.contains("=#") {
                    return Err(InvalidClientName::Subject);
                }
                Ok(Self::Subject(name))
            }
            Self::Uri(uri) => {
                let uri = uri.trim_start_matches("URI:").to_owned();
                let is_plain = uri.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'*');
                (is_plain && uri.contains(':') && uri.len() <= MAX_NAME_BYTES)
                    .then_some(Self::Uri(uri))
                    .ok_or(InvalidClientName::Uri)
            }
        }
    }
}

/// Converts keytool's spaces and quotes to RFC 4514, and removes the label that OpenSSL prints first. `None` for other separators.
fn to_rfc_4514(subject: &str) -> Option<String> {
    let mut result = String::new();
    let mut is_quoted = false;
    let mut characters =
        subject.trim_start().trim_start_matches("subject=").trim_end_matches(['\r', '\n']).chars().peekable();
    let mut attribute_start = 0;
    while let Some(character) = characters.next() {
        match character {
            // The parser miscounts a backslash before an escaped comma, unless it is written in hexadecimal.
            '\\' if characters.next_if_eq(&'\\').is_some() => result.push_str(r"\5c"),
            '\\' => result.extend([character, characters.next()?]),
            '"' => is_quoted = !is_quoted,
            ',' | '+' | ';' | '#' if is_quoted => result.extend(['\\', character]),
            ';' => return None,
            ' ' if !is_quoted && characters.peek() == Some(&'+') => {}
            ',' | '+' => {
                result.push(character);
                attribute_start = result.len();
                while characters.next_if_eq(&' ').is_some() {}
            }
            _ => result.push(character),
        }
        let attribute = &result[attribute_start..];
        if let Some((_, oid)) =
            ATTRIBUTE_ALIASES.iter().find(|(alias, _)| attribute.eq_ignore_ascii_case(alias))
        {
            result.replace_range(attribute_start.., oid);
        }
    }
    let has_slashes = ["/CN=", "/O=", "/OU="].iter().any(|separator| result.contains(separator));
    (!is_quoted && !has_slashes).then_some(result)
}

/// Stored mappings are identified by this text, so it must never change.
impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subject(subject) => write!(f, "subject {subject}"),
            Self::Uri(uri) => write!(f, "URI {}", uri.as_bytes().escape_ascii()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_subjects_have_one_stable_form() {
        for (typed, expected) in [
            ("cn=shop, OU=Web Team,  O=Acme", Some("CN=shop,OU=Web Team,O=Acme")),
            ("subject=CN=Z\\C3\\BCrich,O=Acme\\, Inc.\n", Some("CN=Zürich,O=Acme\\, Inc.")),
            (
                "emailAddress=a@example.org,UID=a,serialNumber=1,L=b,ST=c,C=DE,DC=org",
                Some("EMAIL=a@example.org,UID=a,SERIALNUMBER=1,L=b,ST=c,C=DE,DC=org"),
            ),
            // OpenSSL's other notations have the opposite order, so they would never match.
            ("/O=Acme/CN=shop", None),
            ("O = Acme, CN = shop", None),
            ("shop", None),
            ("CN=a/O=b", None),
            ("CN=a;O=b", None),
            (r#"OU=a + OU=b, O="Acme, Inc.""#, Some(r"OU=a+OU=b,O=Acme\, Inc.")),
            (r"CN=a\\\,b", Some(r"CN=a\\\,b")),
            ("", None),
            ("CN=T=a, T=Dr, GIVENNAME=A, SURNAME=B", Some("CN=T=a,TITLE=Dr,GN=A,SN=B")),
            ("title=Dr,GN=A,SN=B", Some("TITLE=Dr,GN=A,SN=B")),
            ("OID.2.5.4.17=8000", Some("POSTALCODE=8000")),
            ("OID.2.5.4.97=VATDE-1", None),
        ] {
            let found = ClientName::Subject(typed.to_owned()).normalised().ok();
            assert_eq!(
                found.map(|name| name.to_string()),
                expected.map(|name| format!("subject {name}")),
                "{typed}"
            );
        }
    }
}
