//! Archive URLs, and the store options that a URL's query or a configuration file sets.

use std::sync::Arc;
use std::time::Duration;

use duramen_types::access::redacted_archive;
use serde::{Deserialize, Serialize};
use url::Url;

use super::key_options;
use super::location::{LOCATION_HINT, parse_location};
use crate::encryption::{ExpectedKeyId, KeySource};
use crate::{Error, Result};

/// Options for connecting to an object store. Every field can also be set by a query parameter of the archive's URL, which takes
/// precedence: `s3://bucket/prefix?endpoint=http://127.0.0.1:9000&path_style=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreOptions {
    /// The server of an S3-compatible store, as a URL. Default: `AWS_ENDPOINT_URL_S3`, `AWS_ENDPOINT_URL` or
    /// the profile's, else Amazon's.
    pub endpoint: Option<String>,
    /// Whether the bucket is part of the path instead of the host name. Default: `true` with an `endpoint`.
    pub path_style: Option<bool>,
    /// The region of an S3 bucket. Default: `AWS_REGION` or the profile's, else `us-east-1`.
    pub region: Option<String>,
    /// Whether a non-loopback endpoint may be used without TLS. Default: `false`.
    pub allow_http: bool,
    /// Whether S3 requests go unsigned, for a public bucket. Default: `false`.
    pub anonymous: bool,
    /// The checksum that S3 verifies on arrival and keeps. Default: `sha256`, which the signature needs anyway.
    pub checksum: Checksum,
    /// The timeout of one request. One second is added for each MiB transferred. Default: `30s`.
    #[serde(with = "duration")]
    pub request_timeout: Duration,
    /// How many times a request is attempted before its error is returned, at least 1. Default: 6.
    pub attempts: u32,
    /// The longest pause between two attempts; pauses start at 100 ms and double. Default: `10s`.
    #[serde(with = "duration")]
    pub max_backoff: Duration,
    /// The minimum time for which a request is retried, even if that exceeds `attempts`. It lets long jobs survive an outage instead of
    /// starting over. Default: `0s`, so that only `attempts` applies.
    #[serde(with = "duration")]
    pub patience: Duration,
    /// The key of an encrypted archive: `file:PATH`, `aws-kms:ARN` or `command:PROGRAM ARGUMENTS`.
    /// A new archive is encrypted if this is set. A different value in the
    /// URL is an error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key id that the archive must have, or `none` to require a plain archive. Default: any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_id: Option<String>,
}

/// The checksum sent with every upload to S3.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Checksum {
    Sha256,
    Crc64nvme,
    /// For stores that reject checksum headers. The request signature still covers each upload.
    None,
}

/// The query parameters that an archive URL accepts.
const PARAMETERS: [&str; 13] = [
    "endpoint",
    "path_style",
    "region",
    "profile",
    "allow_http",
    "anonymous",
    "checksum",
    "request_timeout",
    "attempts",
    "max_backoff",
    "patience",
    "key",
    "key_id",
];

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            endpoint: None,
            path_style: None,
            region: None,
            allow_http: false,
            anonymous: false,
            checksum: Checksum::Sha256,
            request_timeout: Duration::from_secs(30),
            attempts: 6,
            max_backoff: Duration::from_secs(10),
            patience: Duration::ZERO,
            key: None,
            key_id: None,
        }
    }
}

mod duration {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer, de::Error as _};

    pub fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&humantime::format_duration(*value))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        let text = String::deserialize(deserializer)?;
        humantime::parse_duration(&text)
            .map_err(|error| D::Error::custom(format!("{text:?} is not a duration: {error}")))
    }
}

/// The kind of store that a URL names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scheme {
    Memory,
    File,
    S3,
    Gcs,
    Azure,
}

/// A parsed and validated archive URL.
#[derive(Debug, Clone)]
pub(crate) struct StoreUrl {
    pub scheme: Scheme,
    /// The URL without its query and user info, which is safe to display.
    pub display_url: Arc<str>,
    /// The bucket or container; empty for memory and directories.
    pub bucket: String,
    pub url: Url,
    pub options: StoreOptions,
    /// The AWS profile of this store and its KMS key. Only the URL can name it, because [`StoreOptions`] is released.
    pub profile: Option<String>,
    pub key: Option<KeySource>,
    pub key_id: Option<ExpectedKeyId>,
}

impl StoreOptions {
    /// Validates these options for the archive at `url`, and reports all problems at once. Nothing is contacted.
    pub fn validate(&self, url: &str) -> Result<()> {
        StoreUrl::parse(url, self).map(|_| ())
    }

    fn set(&mut self, name: &str, value: &str) -> std::result::Result<(), String> {
        let flag = || match value {
            "true" | "1" | "" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(format!("{name} must be true or false, not {value:?}")),
        };
        let duration =
            || humantime::parse_duration(value).map_err(|error| format!("{name}={value:?}: {error}"));
        match name {
            "endpoint" => self.endpoint = Some(value.to_owned()),
            "path_style" => self.path_style = Some(flag()?),
            "region" => self.region = Some(value.to_owned()),
            "allow_http" => self.allow_http = flag()?,
            "anonymous" => self.anonymous = flag()?,
            "checksum" => {
                self.checksum = match value {
                    "sha256" => Checksum::Sha256,
                    "crc64nvme" => Checksum::Crc64nvme,
                    "none" => Checksum::None,
                    _ => return Err(format!("checksum must be sha256, crc64nvme or none, not {value:?}")),
                }
            }
            "request_timeout" => self.request_timeout = duration()?,
            "attempts" => {
                self.attempts =
                    value.parse().map_err(|_| format!("attempts must be a number, not {value:?}"))?
            }
            "max_backoff" => self.max_backoff = duration()?,
            "patience" => self.patience = duration()?,
            "key" => key_options::set(&mut self.key, name, value).map_or(Ok(()), Err)?,
            "key_id" => key_options::set(&mut self.key_id, name, value).map_or(Ok(()), Err)?,
            _ => {
                let known = PARAMETERS.join(", ");
                return Err(format!("the URL has an unknown parameter {name:?} (valid parameters: {known})"));
            }
        }
        Ok(())
    }

    fn problems(&self, scheme: Scheme, problems: &mut Vec<String>) {
        if scheme != Scheme::S3 {
            for (set, name) in [
                (self.endpoint.is_some(), "endpoint"),
                (self.path_style.is_some(), "path_style"),
                (self.region.is_some(), "region"),
                (self.anonymous, "anonymous"),
            ] {
                if set {
                    problems.push(format!("{name} applies only to s3:// archives"));
                }
            }
        }
        match self.endpoint.as_deref().map(Url::parse) {
            None => {}
            Some(Err(error)) => problems.push(format!("the endpoint is not a URL: {error}")),
            Some(Ok(url)) => match url.scheme() {
                "https" => {}
                "http" if self.allow_http || is_loopback_url(&url) => {}
                "http" => {
                    problems.push("the endpoint doesn't use TLS: use https, or set allow_http".to_owned())
                }
                other => {
                    problems.push(format!("the endpoint must begin with https:// or http://, not {other}://"))
                }
            },
        }
        if self.request_timeout.is_zero() {
            problems.push("request_timeout must be greater than zero".to_owned());
        }
        if self.attempts == 0 {
            problems.push("attempts must be at least 1".to_owned());
        }
    }
}

/// Returns whether a URL's host is a loopback host, for which TLS is not required.
pub(crate) fn is_loopback_url(url: &Url) -> bool {
    match url.host() {
        Some(url::Host::Domain(name)) => name == "localhost",
        Some(url::Host::Ipv4(address)) => address.is_loopback(),
        Some(url::Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

/// Prefixes the endpoint's host with the bucket, unless the endpoint already contains the bucket. Fails if the host cannot take a prefix.
pub(crate) fn with_bucket(endpoint: &str, bucket: &str) -> std::result::Result<String, String> {
    let mut url = Url::parse(endpoint).map_err(|error| format!("the endpoint is not a URL: {error}"))?;
    let host = url.host_str().unwrap_or_default().to_owned();
    let is_there = host.strip_prefix(bucket).is_some_and(|rest| rest.starts_with('.'))
        || url.path().trim_matches('/').rsplit('/').next() == Some(bucket);
    if !is_there && url.set_host(Some(&format!("{bucket}.{host}"))).is_err() {
        return Err(format!(
            "path_style=false adds the bucket name to the endpoint's host name, which is not possible for {host}: use a DNS name in the \
             endpoint, or remove path_style"
        ));
    }
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

impl StoreUrl {
    pub(crate) fn parse(text: &str, options: &StoreOptions) -> Result<Self> {
        let reject = |display_url: &str, problems| Err(Error::Config { url: display_url.into(), problems });
        let hidden = redacted_archive(text);
        let place = hidden.split('?').next().unwrap_or(&hidden);
        let url = match parse_location(text) {
            Ok(url) => url,
            Err(error) => return reject(place, vec![error.to_string()]),
        };
        // A secret key that contains a slash is parsed as a port and a path.
        let has_key = place.contains("://***@") && url.path().contains('@');
        let display_url = if has_key { place.to_owned() } else { display_url(&url) };
        let scheme = match url.scheme() {
            "memory" => Scheme::Memory,
            "file" => Scheme::File,
            "s3" => Scheme::S3,
            "gs" => Scheme::Gcs,
            "az" => Scheme::Azure,
            other => {
                let problem = format!("the URL scheme {other}: is not supported; {LOCATION_HINT}");
                return reject(&display_url, vec![problem]);
            }
        };
        let mut problems = Vec::new();
        let mut options = options.clone();
        if url.query_pairs().any(|(name, _)| name == "attempts") {
            // An explicit attempt count is a hard limit.
            options.patience = Duration::ZERO;
        }
        let mut profile = None;
        for (name, value) in url.query_pairs() {
            if name == "profile" {
                profile = Some(value.into_owned());
                continue;
            }
            match options.set(&name, &value) {
                // Don't echo the parameter, because it may be part of a password.
                Err(_) if hidden.ends_with("?***") => problems.push(
                    "a parameter is unknown or invalid: remove the credentials from the endpoint, or write any & in the endpoint as \
                     %26".to_owned(),
                ),
                set => problems.extend(set.err()),
            }
        }
        let bucket = url.host_str().unwrap_or_default().to_owned();
        match scheme {
            Scheme::Memory => {}
            Scheme::File if !bucket.is_empty() => {
                problems.push(format!(
                    "{bucket:?} is parsed as a host name: a directory URL needs three slashes, as in file:///srv/archive"
                ));
            }
            Scheme::File if url.to_file_path().is_err() => {
                problems.push("the URL does not name a directory".to_owned())
            }
            Scheme::File => {}
            Scheme::S3 | Scheme::Gcs | Scheme::Azure if bucket.is_empty() => {
                problems.push(format!("the URL has no bucket name; {LOCATION_HINT}"));
            }
            Scheme::S3 | Scheme::Gcs | Scheme::Azure => {}
        }
        if has_key || !url.username().is_empty() || url.password().is_some() {
            problems.push(
                "the URL must not contain credentials: put them in environment variables or a profile"
                    .to_owned(),
            );
        }
        options.problems(scheme, &mut problems);
        match profile.as_deref() {
            None => {}
            Some("") => problems.push("profile must name an AWS profile".to_owned()),
            Some(_) if options.anonymous => problems.push("profile can't be used with anonymous".to_owned()),
            Some(_) if scheme != Scheme::S3 && !options.key.iter().any(|key| key.contains("aws-kms:")) => {
                problems.push("profile applies only to s3:// archives and AWS KMS keys".to_owned());
            }
            Some(_) => {}
        }
        if let (Some(endpoint), Some(false), true) =
            (&options.endpoint, options.path_style, problems.is_empty())
            && let Err(problem) = with_bucket(endpoint, &bucket)
        {
            problems.push(problem);
        }
        let mut location = Self {
            scheme,
            display_url: display_url.into(),
            bucket,
            url,
            options,
            profile,
            key: None,
            key_id: None,
        };
        problems.extend(key_options::parse(&mut location));
        if problems.is_empty() { Ok(location) } else { reject(&location.display_url, problems) }
    }

    pub(crate) fn directory(&self) -> Option<std::path::PathBuf> {
        if self.scheme == Scheme::File { self.url.to_file_path().ok() } else { None }
    }

    /// The server that the options name, without credentials.
    pub(crate) fn endpoint(&self) -> Option<String> {
        Some(display_url(&Url::parse(self.options.endpoint.as_ref()?).ok()?).trim_end_matches('/').to_owned())
    }
}

/// Returns an archive's URL with its known parameters, but without user info or unknown parameters, which may be secret. A
/// directory path becomes an absolute `file:` URL.
pub fn without_secrets(url: &str) -> String {
    let Ok(url) = parse_location(url) else { return String::new() };
    let plain = display_url(&url);
    let parameters = url.query_pairs().filter(|(name, _)| PARAMETERS.contains(&&**name));
    let parameters = parameters.map(|(name, value)| match Url::parse(&value) {
        Ok(endpoint) if name == "endpoint" => {
            format!("{name}={}", display_url(&endpoint).trim_end_matches('/'))
        }
        _ => format!("{name}={value}"),
    });
    let parameters: Vec<_> = parameters.collect();
    if parameters.is_empty() { plain } else { format!("{plain}?{}", parameters.join("&")) }
}

fn display_url(url: &Url) -> String {
    let mut display_url = url.clone();
    display_url.set_query(None);
    display_url.set_fragment(None);
    // These fail only for URLs without a host, which have no user info either.
    let _ = display_url.set_username("");
    let _ = display_url.set_password(None);
    display_url.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem_list(url: &str) -> Vec<String> {
        match StoreUrl::parse(url, &StoreOptions::default()) {
            Err(Error::Config { problems, .. }) => problems,
            other => panic!("{other:?}"),
        }
    }

    fn problems(url: &str) -> String {
        match StoreUrl::parse(url, &StoreOptions::default()) {
            Err(error) => error.to_string(),
            Ok(location) => panic!("accepted {location:?}"),
        }
    }

    #[test]
    fn url_query_sets_options() {
        let url =
            "s3://bucket/a/b?endpoint=http://127.0.0.1:9000&path_style=true&region=eu-1&request_timeout=5s";
        let location = StoreUrl::parse(url, &StoreOptions::default()).unwrap();
        assert_eq!(&*location.display_url, "s3://bucket/a/b");
        assert_eq!(location.options.endpoint.as_deref(), Some("http://127.0.0.1:9000"));
        assert_eq!(location.options.path_style, Some(true));
        assert_eq!(location.options.region.as_deref(), Some("eu-1"));
        assert_eq!(location.options.request_timeout, Duration::from_secs(5));
    }

    #[test]
    fn all_problems_are_reported_at_once_without_secrets() {
        let url = "s3://key:secret@bucket/?endpoint=http://example.com&attempts=0&colour=red&anonymous=maybe";
        let found = problem_list(url);
        let text = problems(url);
        let facts = ["\"colour\"", "\"maybe\"", "credentials", "allow_http", "attempts"];
        assert_eq!(found.len(), facts.len(), "{found:?}");
        for (problem, fact) in found.iter().zip(facts) {
            assert!(problem.contains(fact), "{fact} is not in {problem}");
            assert!(text.contains(problem.as_str()), "{problem} is not in {text}");
        }
        assert!(!text.contains("secret"), "{text}");
    }

    #[test]
    fn bucket_prefixes_the_host_unless_the_endpoint_has_it() {
        for (endpoint, expected) in [
            ("https://oss-cn-beijing.aliyuncs.com", "https://acme-log.oss-cn-beijing.aliyuncs.com"),
            ("http://localhost:9000/", "http://acme-log.localhost:9000"),
            ("https://acme-log.obs.example.com", "https://acme-log.obs.example.com"),
            ("http://127.0.0.1:9000/acme-log", "http://127.0.0.1:9000/acme-log"),
        ] {
            assert_eq!(with_bucket(endpoint, "acme-log").as_deref(), Ok(expected));
        }
        let text = problems("s3://acme-log/prod?endpoint=http://127.0.0.1:9000&path_style=false");
        assert!(text.contains("path_style") && text.contains("127.0.0.1"), "{text}");
    }

    #[test]
    fn without_secrets_keeps_options_and_drops_credentials() {
        for url in
            ["s3://b/p?endpoint=http://127.0.0.1:9000&path_style=true", "file:///var/archive", "s3://b/p"]
        {
            assert_eq!(without_secrets(url), url);
        }
        let kept = without_secrets("s3://key:secret@b/p?endpoint=https://me:secret@host/x&token=secret");
        assert_eq!(kept, "s3://b/p?endpoint=https://host/x");
        assert_eq!(without_secrets("/var/archive"), "file:///var/archive");
    }

    #[test]
    fn invalid_urls_get_a_specific_hint() {
        for (url, facts) in [
            ("var/archive", &["file:///absolute/path", "./"][..]),
            ("s3:/bucket", &["s3://bucket", "./"]),
            ("ftp://host/x", &["ftp:", "file:", "s3:"]),
            ("file://var/archive", &["\"var\"", "file:///"]),
            ("s3:///prefix", &["bucket"]),
            ("memory:?region=x", &["region", "s3://"]),
        ] {
            let found = problem_list(url);
            assert!(
                found.iter().any(|problem| facts.iter().all(|fact| problem.contains(fact))),
                "{url}: {found:?}"
            );
        }
    }

    #[test]
    fn unknown_parameter_error_lists_the_valid_parameters() {
        let text = problems("s3://bucket/x?endpont=http://127.0.0.1:9000");
        // `StoreUrl::parse` takes the profile.
        for name in PARAMETERS.into_iter().filter(|name| *name != "profile") {
            assert!(text.contains(name), "{name} is not in {text}");
            let message = StoreOptions::default().set(name, "?").err().unwrap_or_default();
            // Only the error for an unknown parameter lists all parameters.
            assert!(!PARAMETERS.iter().all(|known| message.contains(known)), "{name}: {message}");
        }
    }

    #[test]
    fn options_round_trip_and_reject_unknown_fields() {
        let options = StoreOptions { attempts: 3, ..StoreOptions::default() };
        let text = serde_json::to_string(&options).unwrap();
        assert!(text.contains("\"30s\""), "{text}");
        assert_eq!(serde_json::from_str::<StoreOptions>(&text).unwrap(), options);
        assert!(serde_json::from_str::<StoreOptions>("{\"endpiont\":\"x\"}").is_err());
    }
}
