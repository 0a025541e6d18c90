//! Certificate and key files in PEM or DER. Other common formats are recognised, so that the error can say how to convert them.

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::pem::{self, Block};

/// Why a file is unusable. The message never quotes the file's contents, which could be a private key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    #[error("PEM block {block} is incomplete or malformed; copy it again, including its BEGIN and END lines")]
    Malformed { block: usize },
    #[error("PEM block {block} is not a valid X.509 certificate; replace it or remove it")]
    InvalidCertificate { block: usize },
    #[error(
        "PEM block {block} is a TRUSTED CERTIFICATE, which only OpenSSL reads; convert it with `openssl x509 -in FILE`"
    )]
    OpenSslTrust { block: usize },
    #[error("it contains no {wanted} in PEM or DER format")]
    Missing { wanted: &'static str },
    #[error("it contains a PEM block of type {label}, but no {wanted}; check that this is the right file")]
    WrongKind { wanted: &'static str, label: String },
    #[error("the private key is encrypted; remove its passphrase with `openssl pkey -in FILE`")]
    Encrypted,
    #[error(
        "it is a PKCS#12 keystore (.p12 or .pfx); convert it to PEM with `openssl pkcs12 -nodes -in FILE`"
    )]
    Pkcs12,
    #[error(
        "it is a PKCS#7 bundle (.p7b); convert it with `openssl pkcs7 -print_certs -inform {encoding} -in FILE`"
    )]
    Pkcs7 { encoding: &'static str },
    #[error(
        "it is a Java keystore (JKS); convert it with `keytool -importkeystore -srckeystore FILE -destkeystore out.p12`, and then to PEM \
         with `openssl pkcs12 -nodes -in out.p12`"
    )]
    JavaKeystore,
    #[error(
        "it is PEM that was encoded in Base64 again, as in a Kubernetes secret's manifest; decode it with `base64 -d FILE`"
    )]
    Base64,
}

/// The certificates of a file.
#[derive(Debug)]
#[non_exhaustive]
pub struct CertificateFile {
    /// In the order of the file, and never empty.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The labels of blocks that have no effect, such as revocation lists. A private key is not listed, because one file may hold both.
    pub unused: Vec<String>,
}

impl CertificateFile {
    /// Returns every certificate in the file, or fails.
    pub fn parse(bytes: &[u8]) -> Result<Self, FileError> {
        let blocks = pem::blocks(bytes)?;
        let mut file = Self { certificates: Vec::new(), unused: Vec::new() };
        for block in &blocks {
            match block.label.as_str() {
                // Windows gives PKCS#7 bundles the label of a certificate, so the contents decide.
                "CERTIFICATE" | "X509 CERTIFICATE" | "PKCS7" | "PKCS #7 SIGNED DATA" => {
                    let der = block.decode()?;
                    let invalid = FileError::InvalidCertificate { block: block.number };
                    file.certificates
                        .push(certificate(&der).ok_or_else(|| other_format(&der, "PEM").unwrap_or(invalid))?);
                }
                "TRUSTED CERTIFICATE" => return Err(FileError::OpenSslTrust { block: block.number }),
                label if label.ends_with("PRIVATE KEY") || label == "EC PARAMETERS" => {}
                label => file.unused.push(label.to_owned()),
            }
        }
        if file.certificates.is_empty() {
            file.certificates.push(certificate(bytes).ok_or_else(|| missing("certificate", bytes, &blocks))?);
        }
        Ok(file)
    }
}

/// The first private key of a file.
#[derive(Debug)]
#[non_exhaustive]
pub struct KeyFile {
    pub key: PrivateKeyDer<'static>,
    pub has_further_keys: bool,
}

impl KeyFile {
    pub fn parse(bytes: &[u8]) -> Result<Self, FileError> {
        const LABELS: [&str; 4] =
            ["PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "ENCRYPTED PRIVATE KEY"];
        // A PKCS#12 file starts like a PKCS#8 key, so it must be recognised first.
        if let Some(error) = other_format(bytes, "DER") {
            return Err(error);
        }
        let blocks = pem::blocks(bytes)?;
        let keys: Vec<_> = blocks.iter().filter(|block| LABELS.contains(&block.label.as_str())).collect();
        // The contents decide the key's format, because some tools write the wrong label.
        let key = match keys.iter().find(|block| !block.is_encrypted()) {
            Some(block) => {
                block.decode()?.try_into().map_err(|_| FileError::Malformed { block: block.number })?
            }
            None if keys.is_empty() => {
                bytes.to_vec().try_into().map_err(|_| missing("TLS private key", bytes, &blocks))?
            }
            None => return Err(FileError::Encrypted),
        };
        Ok(Self { key, has_further_keys: keys.len() > 1 })
    }
}

/// The first encrypted PKCS#8 key of a PEM file.
pub fn encrypted_key(bytes: &[u8]) -> Option<Vec<u8>> {
    pem::blocks(bytes).ok()?.iter().find(|block| block.label == "ENCRYPTED PRIVATE KEY")?.decode().ok()
}

fn certificate(der: &[u8]) -> Option<CertificateDer<'static>> {
    // This is the most lenient parser in rustls. It accepts X.509 version 1, which old root certificates use.
    RootCertStore::empty().add(der.into()).ok().map(|()| der.to_vec().into())
}

/// Explains why a file lacks what is `wanted`.
fn missing(wanted: &'static str, bytes: &[u8], blocks: &[Block]) -> FileError {
    match blocks.last() {
        Some(block) => FileError::WrongKind { wanted, label: block.label.clone() },
        None => other_format(bytes, "DER").unwrap_or(FileError::Missing { wanted }),
    }
}

/// Recognises an unsupported format by its first bytes.
fn other_format(bytes: &[u8], encoding: &'static str) -> Option<FileError> {
    const PKCS12_VERSION: &[u8] = b"\x02\x01\x03";
    const PKCS7_CONTENT_TYPE: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07";
    match bytes {
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => Some(FileError::JavaKeystore),
        // An ASN.1 sequence. Above 0x80, the second byte counts the length bytes that follow.
        [0x30, length, rest @ ..] => match rest.get(usize::from(length.saturating_sub(0x80))..)? {
            fields if fields.starts_with(PKCS12_VERSION) => Some(FileError::Pkcs12),
            fields if fields.starts_with(PKCS7_CONTENT_TYPE) => Some(FileError::Pkcs7 { encoding }),
            _ => None,
        },
        // "-----BEGIN" in Base64.
        _ => bytes.starts_with(b"LS0tLS1CRUdJT").then_some(FileError::Base64),
    }
}
