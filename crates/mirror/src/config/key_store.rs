//! Key stores and trust stores in JKS, PKCS#12 or PEM, which are recognised by their content.

use duramen_tls::{CertificateFile, FileError, KeyFile, KeyPairError};
use jks::KeyStoreError;
use p12_keystore::{KeyStoreEntry, Pkcs12ImportPolicy};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::security::Certificates;

const JKS_MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const JCEKS_MAGIC: [u8; 4] = [0xce; 4];
const JKS_DIGEST_BYTES: usize = 20;

/// No message has a password or any of the store's content.
#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error("the store's password is wrong or missing, or the store is corrupt")]
    StorePassword,
    #[error("the key's password is wrong or missing")]
    KeyPassword,
    #[error("it is a JCEKS store; convert it with `keytool -importkeystore -deststoretype PKCS12`")]
    Jceks,
    #[error("the key's encryption is not supported; convert it with `openssl pkcs8 -topk8 -v2 aes-256-cbc`")]
    KeyEncryption,
    #[error("it has no {0}")]
    Missing(&'static str),
    #[error("it is not a valid JKS store ({0})")]
    Jks(KeyStoreError),
    #[error("it is not a supported PKCS#12 store ({0})")]
    Pkcs12(p12_keystore::error::Error),
    #[error(transparent)]
    Pem(#[from] FileError),
    #[error(transparent)]
    KeyPair(#[from] KeyPairError),
}

type Result<T> = std::result::Result<T, StoreError>;

enum Store {
    Jks(Box<jks::KeyStore>),
    Pkcs12(p12_keystore::KeyStore),
    Pem(Certificates),
}

impl Store {
    fn open(bytes: &[u8], password: Option<&str>) -> Result<Self> {
        if bytes.starts_with(&JCEKS_MAGIC) {
            return Err(StoreError::Jceks);
        } else if bytes.starts_with(&JKS_MAGIC) {
            return open_jks(bytes, password).map(|store| Self::Jks(Box::new(store)));
        }
        match CertificateFile::parse(bytes) {
            Err(FileError::Pkcs12) => {
                open_pkcs12(bytes, password, Pkcs12ImportPolicy::Strict).map(Self::Pkcs12)
            }
            file => Ok(Self::Pem(file?.certificates)),
        }
    }
}

/// Java hashes each character as two bytes, and the library each byte.
fn jks_password(password: &str) -> Vec<u8> {
    password.chars().map(|c| c as u8).collect()
}

/// Without a password, Java reads the certificates without checking the store's integrity.
fn open_jks(bytes: &[u8], password: Option<&str>) -> Result<jks::KeyStore> {
    let secret = jks_password(password.unwrap_or_default());
    // The library allocates by the counts in the file before it checks the digest.
    if password.is_some() {
        let (body, mut digest) = bytes.split_at(bytes.len().saturating_sub(JKS_DIGEST_BYTES));
        let mut decoder = jks::decoder::Decoder::new(&mut digest);
        for part in [&jks::common::password_bytes(&secret), jks::common::WHITENER_MESSAGE, body] {
            decoder.update_digest(part);
        }
        decoder.verify_digest().map_err(|_| StoreError::StorePassword)?;
    }
    let options =
        jks::KeyStoreOptions { ordered_aliases: true, case_exact_aliases: true, ..Default::default() };
    let mut store = jks::KeyStore::with_options(options);
    match store.load(bytes, &secret) {
        Ok(()) | Err(KeyStoreError::InvalidDigest) => Ok(store),
        Err(error) => Err(StoreError::Jks(error)),
    }
}

fn open_pkcs12(
    bytes: &[u8],
    password: Option<&str>,
    policy: Pkcs12ImportPolicy,
) -> Result<p12_keystore::KeyStore> {
    use p12_keystore::error::Error::{MacError, UnpadError};
    p12_keystore::KeyStore::from_pkcs12(bytes, password.unwrap_or_default(), policy).map_err(|error| {
        match error {
            MacError(_) | UnpadError => StoreError::StorePassword,
            error => StoreError::Pkcs12(error),
        }
    })
}

fn of_pkcs12(certificate: &p12_keystore::Certificate) -> CertificateDer<'static> {
    certificate.as_der().to_vec().into()
}

/// The certificates that Java would trust: the trusted entries, and each key's own certificate.
pub(super) fn trusted(bytes: &[u8], password: Option<&str>) -> Result<Certificates> {
    let entries = |store: &p12_keystore::KeyStore| {
        Vec::from_iter(store.entries().filter_map(|(_, entry)| match entry {
            KeyStoreEntry::Certificate(certificate) => Some(of_pkcs12(certificate)),
            KeyStoreEntry::PrivateKeyChain(chain) => chain.certs().first().map(of_pkcs12),
            KeyStoreEntry::Secret(_) => None,
        }))
    };
    let certificates = match Store::open(bytes, password)? {
        Store::Pem(certificates) => certificates,
        // Only `keytool` marks a certificate as trusted.
        Store::Pkcs12(store) if store.entries_len() == 0 => {
            entries(&open_pkcs12(bytes, password, Pkcs12ImportPolicy::Raw)?)
        }
        Store::Pkcs12(store) => entries(&store),
        Store::Jks(store) => Vec::from_iter(store.aliases().iter().filter_map(|alias| {
            let of_key = || store.get_private_key_entry_certificate_chain(alias).ok()?.into_iter().next();
            let certificate = store.get_trusted_certificate_entry(alias).ok().map(|entry| entry.certificate);
            Some(certificate.or_else(of_key)?.content.into())
        })),
    };
    if certificates.is_empty() { Err(StoreError::Missing("certificate")) } else { Ok(certificates) }
}

/// The store's first key with its certificates.
pub(super) fn identity(
    bytes: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
) -> Result<CertifiedKey> {
    const MISSING: StoreError = StoreError::Missing("private key with a certificate");
    let (chain, key): (Certificates, _) = match Store::open(bytes, password)? {
        Store::Pem(chain) => (chain, pem_key(bytes, key_password)?),
        Store::Pkcs12(store) => {
            let (_, entry) = store.private_key_chain().ok_or(MISSING)?;
            (
                entry.certs().iter().map(of_pkcs12).collect(),
                PrivateKeyDer::Pkcs8(entry.key().as_der().to_vec().into()),
            )
        }
        Store::Jks(store) => {
            let alias =
                store.aliases().into_iter().find(|alias| store.is_private_key_entry(alias)).ok_or(MISSING)?;
            let secret = jks_password(key_password.or(password).unwrap_or_default());
            let entry = store.get_private_key_entry(&alias, &secret).map_err(|_| StoreError::KeyPassword)?;
            let chain = entry.certificate_chain.into_iter().map(|certificate| certificate.content.into());
            (chain.collect(), PrivateKeyDer::Pkcs8(entry.private_key.into()))
        }
    };
    if chain.is_empty() { Err(MISSING) } else { Ok(duramen_tls::client_identity(chain, &key)?) }
}

fn pem_key(bytes: &[u8], password: Option<&str>) -> Result<PrivateKeyDer<'static>> {
    match KeyFile::parse(bytes) {
        Err(FileError::Encrypted) => {}
        file => return Ok(file?.key),
    }
    let der = duramen_tls::encrypted_key(bytes).ok_or(StoreError::KeyEncryption)?;
    let encrypted =
        pkcs8::EncryptedPrivateKeyInfoRef::try_from(&der[..]).map_err(|_| StoreError::KeyEncryption)?;
    let key =
        encrypted.decrypt(password.ok_or(StoreError::KeyPassword)?).map_err(|_| StoreError::KeyPassword)?;
    Ok(PrivateKeyDer::Pkcs8(key.as_bytes().to_vec().into()))
}
