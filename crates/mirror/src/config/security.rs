//! The certificates and credentials of one connection. Their files are read again for each connection, so they can be rotated.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use duramen_scram::Mechanism;
use duramen_tls::{CertificateFile, KeyFile};
use rustls::pki_types::CertificateDer;
use rustls::sign::CertifiedKey;

use super::properties::Properties;
use super::{KafkaConfig, Sasl, read_bytes, read_text, unusable};
use crate::Result;

pub(crate) type Certificates = Vec<CertificateDer<'static>>;

/// None of these types implements `Debug`, because they have secrets.
#[derive(Default)]
pub(crate) struct Security {
    pub(crate) tls: Option<Tls>,
    pub(crate) login: Option<Login>,
}

pub(crate) struct Tls {
    pub(crate) trust: Trust,
    pub(crate) identity: Option<CertifiedKey>,
    pub(crate) requires_tls_1_3: bool,
}

/// Which brokers are trusted.
pub(crate) enum Trust {
    System,
    Certificates(Certificates),
    /// The trust store of a properties file, whose brokers may have the older certificates that Java accepts.
    Store {
        certificates: Certificates,
        checks_name: bool,
    },
}

impl Trust {
    pub(super) fn own_certificates(&self) -> Certificates {
        match self {
            Self::System => Vec::new(),
            Self::Certificates(certificates) | Self::Store { certificates, .. } => certificates.clone(),
        }
    }
}

pub(crate) enum Login {
    Plain(Credentials),
    Scram(Mechanism, Credentials),
    Bearer { source: TokenSource, extensions: BTreeMap<String, String> },
}

pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: String,
}

pub(crate) enum TokenSource {
    Text(String),
    File(PathBuf),
    /// The endpoint may have a public certificate, even if the brokers have private ones, so `trusted` adds to the system's.
    Endpoint {
        url: String,
        credentials: Credentials,
        scope: Option<String>,
        trusted: Certificates,
    },
    Msk {
        region: String,
    },
}

impl Security {
    pub(crate) fn load(config: &KafkaConfig) -> Result<Self> {
        if let Some(file) = &config.properties_file {
            return Properties::read(file)?.security(&config.bootstrap);
        }
        let trust = config
            .ca_file
            .as_deref()
            .map(certificates)
            .transpose()?
            .map_or(Trust::System, Trust::Certificates);
        let login = config.sasl.map(|sasl| login(config, sasl, &trust)).transpose()?;
        let files = config.cert_file.as_deref().zip(config.key_file.as_deref());
        let identity = files.map(|(cert_file, key_file)| identity(cert_file, key_file)).transpose()?;
        Ok(Self { tls: config.tls.then_some(Tls { trust, identity, requires_tls_1_3: false }), login })
    }
}

fn login(config: &KafkaConfig, sasl: Sasl, trust: &Trust) -> Result<Login> {
    let password = config.password_file.as_deref().map(read_text).transpose()?.unwrap_or_default();
    let credentials = Credentials {
        user: config.username.clone().unwrap_or_default(),
        password: password.trim_end_matches(['\r', '\n']).to_owned(),
    };
    let source = match (sasl, config.token_file.clone(), config.token_url.clone()) {
        (Sasl::Plain, ..) => return Ok(Login::Plain(credentials)),
        (Sasl::ScramSha256, ..) => return Ok(Login::Scram(Mechanism::Sha256, credentials)),
        (Sasl::ScramSha512, ..) => return Ok(Login::Scram(Mechanism::Sha512, credentials)),
        (_, Some(file), _) => TokenSource::File(file),
        (_, _, Some(url)) => TokenSource::Endpoint {
            url,
            credentials,
            scope: config.scope.clone(),
            trusted: trust.own_certificates(),
        },
        _ => TokenSource::Msk { region: config.region.clone().unwrap_or_default() },
    };
    Ok(Login::Bearer { source, extensions: config.extensions.clone() })
}

fn identity(cert_file: &Path, key_file: &Path) -> Result<CertifiedKey> {
    let key = KeyFile::parse(&read_bytes(key_file)?).map_err(|error| unusable(key_file, error))?.key;
    duramen_tls::client_identity(certificates(cert_file)?, &key).map_err(|error| unusable(key_file, error))
}

fn certificates(file: &Path) -> Result<Certificates> {
    Ok(CertificateFile::parse(&read_bytes(file)?).map_err(|error| unusable(file, error))?.certificates)
}
