//! The properties file of a Kafka client, with the keys of the Java client and the equivalent ones of librdkafka.
//!
//! A security key is taken out when it is used, so the remaining ones are the unsupported ones. No error quotes a secret.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};

use duramen_client::text::to_text;
use duramen_scram::Mechanism;
use rustls::sign::CertifiedKey;

use super::key_store::{self, StoreError};
use super::security::{Certificates, Credentials, Login, Security, Tls, TokenSource, Trust};
use super::{is_address, jaas, read_bytes};
use crate::{Error, Result};

/// The keys that change nothing about whom the client trusts, or how it signs in. Each may be the start of several.
const WITHOUT_EFFECT: [&str; 16] = [
    "sasl.kerberos.",
    "sasl.login.connect.",
    "sasl.login.read.",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "sasl.oauthbearer.method",
    "sasl.oauthbearer.scope.claim.name",
    "sasl.oauthbearer.sub.claim.name",
    "ssl.client.auth",
    "ssl.keymanager.algorithm",
    "ssl.keystore.type",
    "ssl.protocol",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
    "ssl.truststore.type",
    "oauth.ssl.truststore.type",
];
const JAAS_OPTIONS_WITHOUT_EFFECT: [&str; 6] = [
    "awsDebugCreds",
    "oauth.connect.timeout.seconds",
    "oauth.read.timeout.seconds",
    "oauth.username.claim",
    "serviceName",
    "unsecuredLoginStringClaim_sub",
];
/// The ends of the names of the callback handlers that only get a token in a supported way.
const OAUTH_HANDLERS: [&str; 2] =
    [".OAuthBearerLoginCallbackHandler", ".JaasClientOauthLoginCallbackHandler"];
const MSK_HANDLERS: [&str; 2] = [".IAMClientCallbackHandler", ".IAMOAuthBearerLoginCallbackHandler"];

/// The keys of a file, or the options of its login module.
pub(super) struct Properties<'a> {
    file: &'a Path,
    values: BTreeMap<String, String>,
}

impl<'a> Properties<'a> {
    pub(super) fn read(file: &'a Path) -> Result<Self> {
        let mut bytes = read_bytes(file)?;
        // Java reads Latin-1, and would take a byte order mark for a part of the first key.
        if bytes.first().is_some_and(|first| [0xef, 0xfe, 0xff].contains(first)) {
            let escape = |unit: u16| {
                if unit < 0x80 { char::from(unit as u8).to_string() } else { format!("\\u{unit:04x}") }
            };
            bytes = to_text(bytes).unwrap_or_default().encode_utf16().map(escape).collect::<String>().into();
        }
        let mut properties = Self { file, values: BTreeMap::new() };
        let values = java_properties::read(&bytes[..]).map_err(|error| {
            properties.invalid(format!(
                "line {} has an invalid escape sequence",
                error.line_number().unwrap_or_default()
            ))
        })?;
        properties.values = values.into_iter().map(|(key, value)| (key, value.trim().to_owned())).collect();
        Ok(properties)
    }

    fn invalid(&self, reason: impl Display) -> Error {
        Error::Config(format!("{}: {reason}", self.file.display()))
    }

    /// The value of the first of these keys that has one.
    fn take(&mut self, keys: &[&str]) -> Option<String> {
        let values = Vec::from_iter(keys.iter().filter_map(|key| self.values.remove(*key)));
        values.into_iter().find(|value| !value.is_empty())
    }

    pub(super) fn bootstrap(mut self) -> Result<Vec<String>> {
        let servers = self
            .take(&["bootstrap.servers"])
            .ok_or_else(|| self.invalid("add bootstrap.servers=HOST:PORT"))?;
        let servers = servers.split(',').map(str::trim).filter(|server| !server.is_empty());
        let servers = Vec::from_iter(
            servers.map(|server| server.split_once("://").map_or(server, |(_, rest)| rest).to_owned()),
        );
        if servers.is_empty() || !servers.iter().all(|server| is_address(server)) {
            return Err(self.invalid("bootstrap.servers must be a list of HOST:PORT, separated by commas"));
        }
        Ok(servers)
    }

    pub(super) fn security(mut self, bootstrap: &[String]) -> Result<Security> {
        let protocol = self.take(&["security.protocol"]).unwrap_or_else(|| "PLAINTEXT".to_owned());
        let used: &[&str] = match protocol.to_ascii_uppercase().as_str() {
            "PLAINTEXT" => &[],
            "SSL" => &["ssl."],
            "SASL_PLAINTEXT" => &["sasl."],
            "SASL_SSL" => &["ssl.", "sasl."],
            _ => {
                return Err(
                    self.invalid("security.protocol must be PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")
                );
            }
        };
        let has_providers = self.values.contains_key("config.providers");
        self.values
            .retain(|key, _| key.starts_with("security.") || used.iter().any(|layer| key.starts_with(layer)));
        if let Some((key, _)) = self.values.iter().find(|(_, value)| has_providers && value.contains("${")) {
            return Err(self.invalid(format!(
                "{key} refers to a config provider, which is not supported; write its value there"
            )));
        }
        let mut security = Security::default();
        if used.contains(&"ssl.") {
            security.tls = Some(self.tls()?);
        }
        if used.contains(&"sasl.") {
            let trusted = security.tls.as_ref().map(|tls| tls.trust.own_certificates()).unwrap_or_default();
            security.login = Some(self.login(bootstrap, trusted)?);
        }
        self.check_all_used(&[], "").map(|()| security)
    }

    fn check_all_used(&self, ignored: &[&str], place: &str) -> Result {
        let has_effect =
            |key: &str| !WITHOUT_EFFECT.iter().chain(ignored).any(|start| key.starts_with(start));
        match self.values.iter().find(|(key, value)| has_effect(key) && !value.is_empty()) {
            Some((key, _)) => Err(self.invalid(format!(
                "{key:.100}{place} is not supported; remove it if the connection works without it"
            ))),
            None => Ok(()),
        }
    }

    /// Java resolves a relative path from the working directory. A service's is seldom the intended one, so the file's is tried too.
    fn path(&self, text: &str) -> PathBuf {
        let path = Path::new(text);
        if path.exists() { path.to_owned() } else { self.file.parent().unwrap_or(self.file).join(path) }
    }

    /// The joined content of the files that the keys in `files` name, and of the values of the keys in `texts`. It comes with the keys
    /// and files for a message.
    fn take_store(&mut self, files: &[&str], texts: &[&str]) -> Result<Option<(Vec<u8>, String)>> {
        let mut parts = Vec::new();
        let mut origins = Vec::new();
        for key in files {
            let Some(path) = self.take(&[key]).map(|path| self.path(&path)) else { continue };
            parts.push(read_bytes(&path).map_err(|error| self.invalid(format!("{key}: {error}")))?);
            origins.push(format!("{key} ({})", path.display()));
        }
        for key in texts {
            let Some(text) = self.take(&[key]) else { continue };
            parts.push(text.into_bytes());
            origins.push((*key).to_owned());
        }
        Ok((!parts.is_empty()).then(|| (parts.join(&b'\n'), origins.join(" and "))))
    }

    fn unusable_store(&self, origin: &str, password_key: &str, error: &StoreError) -> Error {
        let advice = match error {
            StoreError::StorePassword => format!("; check {password_key}"),
            StoreError::KeyPassword => "; check ssl.key.password".to_owned(),
            _ => String::new(),
        };
        self.invalid(format!("can't use {origin}: {error}{advice}"))
    }

    /// The trust store whose keys start with `prefix`.
    fn trust_store(&mut self, prefix: &str) -> Result<Option<Certificates>> {
        let [location, ca_location, certificates, ca_pem, password_key] = [
            "truststore.location",
            "ca.location",
            "truststore.certificates",
            "ca.pem",
            "truststore.password",
        ]
        .map(|name| format!("{prefix}{name}"));
        let password = self.take(&[&password_key]);
        let Some((bytes, origin)) = self.take_store(&[&location, &ca_location], &[&certificates, &ca_pem])?
        else {
            return Ok(None);
        };
        let trusted = key_store::trusted(&bytes, password.as_deref());
        trusted.map(Some).map_err(|error| self.unusable_store(&origin, &password_key, &error))
    }

    fn identity(&mut self) -> Result<Option<CertifiedKey>> {
        const PASSWORD: &str = "ssl.keystore.password";
        let password = self.take(&[PASSWORD]);
        let key_password = self.take(&["ssl.key.password"]);
        let files = ["ssl.keystore.location", "ssl.certificate.location", "ssl.key.location"];
        let texts =
            ["ssl.keystore.certificate.chain", "ssl.keystore.key", "ssl.certificate.pem", "ssl.key.pem"];
        let Some((bytes, origin)) = self.take_store(&files, &texts)? else { return Ok(None) };
        let identity = key_store::identity(&bytes, password.as_deref(), key_password.as_deref());
        identity.map(Some).map_err(|error| self.unusable_store(&origin, PASSWORD, &error))
    }

    fn tls(&mut self) -> Result<Tls> {
        let algorithm = self.values.remove("ssl.endpoint.identification.algorithm");
        let checks_name = match algorithm.unwrap_or_else(|| "https".to_owned()).to_ascii_lowercase().as_str()
        {
            "https" => true,
            "" | "none" => false,
            _ => return Err(self.invalid("ssl.endpoint.identification.algorithm must be https or empty")),
        };
        let protocols = self.take(&["ssl.enabled.protocols"]).unwrap_or_else(|| "TLSv1.2".to_owned());
        if !protocols.contains("TLSv1.2") && !protocols.contains("TLSv1.3") {
            return Err(self.invalid("ssl.enabled.protocols must include TLSv1.2 or TLSv1.3"));
        }
        // Without the name, a certificate of any public authority would prove nothing.
        let trust = self
            .trust_store("ssl.")?
            .map_or(Trust::System, |certificates| Trust::Store { certificates, checks_name });
        Ok(Tls { trust, identity: self.identity()?, requires_tls_1_3: !protocols.contains("TLSv1.2") })
    }

    fn login(&mut self, bootstrap: &[String], trusted: Certificates) -> Result<Login> {
        let text = self.take(&["sasl.jaas.config"]);
        let values = text.as_deref().map(jaas::options).transpose();
        let values =
            values.map_err(|reason| self.invalid(format!("sasl.jaas.config is malformed: {reason}")))?;
        let mut options = Self { file: self.file, values: values.unwrap_or_default() };

        let mechanism = self.take(&["sasl.mechanism", "sasl.mechanisms"]).unwrap_or_default();
        let login = match mechanism.to_ascii_uppercase().as_str() {
            "PLAIN" => Login::Plain(self.credentials(&mut options)?),
            "SCRAM-SHA-256" => Login::Scram(Mechanism::Sha256, self.credentials(&mut options)?),
            "SCRAM-SHA-512" => Login::Scram(Mechanism::Sha512, self.credentials(&mut options)?),
            "AWS_MSK_IAM" => {
                self.take_handlers(&MSK_HANDLERS);
                self.msk_login(bootstrap)?
            }
            "OAUTHBEARER" if self.take_handlers(&MSK_HANDLERS) => self.msk_login(bootstrap)?,
            "OAUTHBEARER" => self.oauth_login(&mut options, trusted)?,
            _ => {
                return Err(self.invalid(
                    "sasl.mechanism must be PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or AWS_MSK_IAM; Kerberos is not supported",
                ));
            }
        };
        // A quotation mark in a password can make the rest of it look like an option.
        let is_misquoted =
            |name: &String| !name.chars().all(|c| c.is_ascii_alphabetic() || c == '.' || c == '_');
        if options.values.keys().any(is_misquoted) {
            return Err(self.invalid("sasl.jaas.config is malformed: check its quotation marks"));
        }
        options.check_all_used(&JAAS_OPTIONS_WITHOUT_EFFECT, " in sasl.jaas.config").map(|()| login)
    }

    /// Takes out the callback handlers of these classes, and tells whether there was one.
    fn take_handlers(&mut self, classes: &[&str]) -> bool {
        let count = self.values.len();
        self.values.retain(|key, value| {
            !key.ends_with(".callback.handler.class") || !classes.iter().any(|class| value.ends_with(class))
        });
        self.values.len() < count
    }

    fn credentials(&mut self, options: &mut Self) -> Result<Credentials> {
        let user = self.take(&["sasl.username"]).or(options.take(&["username"]));
        let password = self.take(&["sasl.password"]).or(options.take(&["password"]));
        let missing =
            || self.invalid("this sasl.mechanism needs sasl.jaas.config with a username and a password");
        user.zip(password).map(|(user, password)| Credentials { user, password }).ok_or_else(missing)
    }

    /// A broker's name ends with its region, unless it has an alias.
    fn msk_login(&self, bootstrap: &[String]) -> Result<Login> {
        let in_name = bootstrap
            .iter()
            .find_map(|server| Some(server.split_once(".amazonaws.com")?.0.rsplit_once('.')?.1));
        let in_variable =
            || ["AWS_REGION", "AWS_DEFAULT_REGION"].iter().find_map(|name| std::env::var(name).ok());
        let region = in_name.map(str::to_owned).or_else(in_variable);
        let region =
            region.ok_or_else(|| self.invalid("the brokers' names have no AWS region, so set AWS_REGION"))?;
        Ok(Login::Bearer { source: TokenSource::Msk { region }, extensions: BTreeMap::new() })
    }

    fn oauth_login(&mut self, options: &mut Self, mut trusted: Certificates) -> Result<Login> {
        self.take_handlers(&OAUTH_HANDLERS);
        let extensions = options.values.extract_if(.., |name, _| name.starts_with("extension_"));
        let extensions =
            extensions.map(|(name, value)| (name["extension_".len()..].to_owned(), value)).collect();
        if let Some(token) = options.take(&["oauth.access.token"]) {
            return Ok(Login::Bearer { source: TokenSource::Text(token), extensions });
        }
        let url = self
            .take(&["sasl.oauthbearer.token.endpoint.url"])
            .or(options.take(&["oauth.token.endpoint.uri"]));
        let file_url = url.as_deref().filter(|url| url.starts_with("file:"));
        let file = file_url.and_then(|url| url::Url::parse(url).ok()?.to_file_path().ok());
        if let Some(file) =
            file.or_else(|| options.take(&["oauth.access.token.location"]).map(|path| self.path(&path)))
        {
            return Ok(Login::Bearer { source: TokenSource::File(file), extensions });
        }

        let user = self
            .take(&["sasl.oauthbearer.client.credentials.client.id", "sasl.oauthbearer.client.id"])
            .or(options.take(&["clientId", "oauth.client.id"]));
        let password = self
            .take(&["sasl.oauthbearer.client.credentials.client.secret", "sasl.oauthbearer.client.secret"])
            .or(options.take(&["clientSecret", "oauth.client.secret"]));
        let scope = self.take(&["sasl.oauthbearer.scope"]).or(options.take(&["scope", "oauth.scope"]));
        for prefix in ["ssl.", "oauth.ssl."] {
            trusted.extend(options.trust_store(prefix)?.unwrap_or_default());
        }
        let (Some(url), Some(user), Some(password)) = (url, user, password) else {
            return Err(self.invalid(
                "OAUTHBEARER needs sasl.oauthbearer.token.endpoint.url, a client id and a client secret",
            ));
        };
        let source =
            TokenSource::Endpoint { url, credentials: Credentials { user, password }, scope, trusted };
        Ok(Login::Bearer { source, extensions })
    }
}

#[cfg(test)]
mod tests;
