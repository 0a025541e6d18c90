//! A client for the Object Lock calls of S3, which `object_store` lacks.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use duramen_text::when;
use duramen_types::HybridTime;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use http::Method;
use object_store::CredentialProvider as _;
use object_store::aws::AwsAuthorizer;
use object_store::client::{HttpClient, HttpConnector as _};
use serde::{Deserialize, Serialize};
use url::Url;

use super::credentials::{CredentialChain, causes};
use super::open::s3_settings;
use super::options::Scheme;
use super::response::element;
use crate::{At, Error, Operation, Result, Store};

/// A page of a listing has a thousand versions, whose keys may be long and escaped.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const DAY_SECONDS: u64 = 24 * 3600;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LockMode {
    Governance,
    Compliance,
}

impl LockMode {
    const fn as_xml(self) -> &'static str {
        match self {
            Self::Governance => "GOVERNANCE",
            Self::Compliance => "COMPLIANCE",
        }
    }

    fn in_response(body: &str) -> Option<Self> {
        let found = element(body, "Mode")?;
        [Self::Governance, Self::Compliance].into_iter().find(|mode| mode.as_xml() == found)
    }
}

/// The lock that a bucket puts on each new object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DefaultRetention {
    pub mode: LockMode,
    pub period: Duration,
    /// The store's time when it responded.
    pub now: HybridTime,
}

/// One stored version of an object. A lock belongs to a version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ObjectVersion {
    pub path: String,
    id: String,
    /// `false` if a later version or a delete marker hides it.
    pub is_latest: bool,
    pub modified: Option<HybridTime>,
}

/// Where a listing of versions continues.
type Markers = Vec<(&'static str, String)>;

pub(crate) struct RetentionClient<'a> {
    store: &'a Store,
    bucket: Url,
    region: String,
    client: HttpClient,
    credentials: Arc<CredentialChain>,
}

struct Response {
    body: String,
    date: Option<HybridTime>,
}

impl<'a> RetentionClient<'a> {
    /// Returns `None` unless the store is an S3 bucket with credentials. Nothing is contacted.
    pub(crate) async fn open(store: &'a Store) -> Result<Option<Self>> {
        let Some(location) = store.location().filter(|location| location.scheme == Scheme::S3) else {
            return Ok(None);
        };
        let settings = s3_settings(location, store.clock()).boxed().await?;
        // The store's chain is reloaded if S3 rejects its credentials.
        let Some(credentials) = store.inner.credentials.clone() else { return Ok(None) };
        let region = settings.region;
        let name = &location.bucket;
        let bucket = match (settings.endpoint, settings.path_style) {
            (Some(endpoint), true) => format!("{}/{name}", endpoint.trim_end_matches('/')),
            (Some(endpoint), false) => endpoint,
            (None, true) => format!("https://s3.{region}.amazonaws.com/{name}"),
            (None, false) => format!("https://{name}.s3.{region}.amazonaws.com"),
        };
        let invalid = |error: &dyn std::error::Error| Error::Config {
            url: Arc::clone(store.url()),
            problems: vec![causes(error)],
        };
        let bucket = Url::parse(&bucket).map_err(|error| invalid(&error))?;
        let client = settings.connector.connect(&settings.client_options).map_err(|error| invalid(&error))?;
        Ok(Some(Self { store, bucket, region, client, credentials }))
    }

    /// Returns `None` if the bucket has no Object Lock, or no default period.
    pub(crate) async fn default_retention(&self) -> Result<Option<DefaultRetention>> {
        let at = self.store.at(Operation::Read, "?object-lock");
        let mut url = self.bucket.clone();
        url.set_query(Some("object-lock"));
        let Response { body, date } = match self.send(&at, Method::GET, &url, "").await {
            Err(error) if error.is_missing() => return Ok(None),
            response => response?,
        };
        let number = |name| element(&body, name)?.parse::<u64>().ok().filter(|number| *number > 0);
        let days = number("Days").or_else(|| Some(number("Years")?.saturating_mul(365)));
        let Some((mode, days)) = LockMode::in_response(&body).zip(days) else { return Ok(None) };
        let now = date.ok_or_else(|| Error::Refused { at, reason: "its response has no date".to_owned() })?;
        Ok(Some(DefaultRetention {
            mode,
            period: Duration::from_secs(days.saturating_mul(DAY_SECONDS)),
            now,
        }))
    }

    /// Lists the versions of all objects in key order, and each object's newest one first. Delete markers are left out.
    pub(crate) fn versions(&self) -> BoxStream<'_, Result<ObjectVersion>> {
        let pages = stream::try_unfold(Some(Markers::new()), move |markers| async move {
            let Some(markers) = markers else { return Ok::<_, Error>(None) };
            let prefix = self.key_of("");
            let mut url = self.bucket.clone();
            url.query_pairs_mut()
                .append_key_only("versions")
                .append_pair("encoding-type", "url")
                .append_pair("prefix", &prefix)
                .extend_pairs(markers);
            let at = self.store.at(Operation::List, "?versions");
            let body = self.send(&at, Method::GET, &url, "").await?.body;
            let Some((versions, next)) = parse_versions(&body, &prefix) else {
                return Err(Error::Refused { at, reason: "its list of versions is incomplete".to_owned() });
            };
            Ok(Some((stream::iter(versions).map(Ok), next)))
        });
        pages.try_flatten().boxed()
    }

    /// Returns the mode and the end of a version's lock.
    pub(crate) async fn retention(&self, version: &ObjectVersion) -> Result<Option<(LockMode, HybridTime)>> {
        let at = self.store.at(Operation::Read, &version.path);
        let body = self.send(&at, Method::GET, &self.retention_url(version), "").await?.body;
        let until =
            element(&body, "RetainUntilDate").and_then(|text| when::parse(&text, HybridTime::ZERO).ok());
        Ok(LockMode::in_response(&body).zip(until))
    }

    /// Sets the lock of a version. S3 rejects a shorter or a weaker lock.
    pub(crate) async fn set_retention(
        &self,
        version: &ObjectVersion,
        mode: LockMode,
        until: HybridTime,
    ) -> Result<()> {
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{}</Mode><RetainUntilDate>{:.19}Z</RetainUntilDate></Retention>",
            mode.as_xml(),
            when::format(until)
        );
        // The request is idempotent, so it is classified and retried like a read.
        let at = self.store.at(Operation::Stat, &version.path);
        self.send(&at, Method::PUT, &self.retention_url(version), &body).await.map(drop)
    }

    fn key_of(&self, path: &str) -> String {
        format!("{}/{path}", self.store.inner.prefix).trim_start_matches('/').to_owned()
    }

    fn retention_url(&self, version: &ObjectVersion) -> Url {
        // The signature needs every reserved character to be escaped.
        let escape = |byte: u8| match byte {
            b'-' | b'.' | b'_' | b'~' | b'/' => char::from(byte).to_string(),
            _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
            _ => format!("%{byte:02X}"),
        };
        let key: String = self.key_of(&version.path).bytes().map(escape).collect();
        let mut url = self.bucket.clone();
        url.set_path(&format!("{}/{key}", self.bucket.path().trim_end_matches('/')));
        url.query_pairs_mut().append_key_only("retention").append_pair("versionId", &version.id);
        url
    }

    async fn send(&self, at: &At, method: Method, url: &Url, body: &str) -> Result<Response> {
        let attempt = || self.store.counted_attempt(at, 0, self.exchange(method.clone(), url, body)).boxed();
        self.store.retry(at.operation, attempt).await
    }

    /// Reports a failure as `object_store` would, so that it is classified like that of any other request.
    async fn exchange(&self, method: Method, url: &Url, body: &str) -> object_store::Result<Response> {
        let failed = |source: Box<dyn std::error::Error + Send + Sync>| object_store::Error::Generic {
            store: "S3",
            source,
        };
        let mut request = http::Request::builder().method(method).uri(url.as_str());
        if !body.is_empty() {
            // S3 requires a checksum for this call.
            let checksum =
                BASE64_STANDARD.encode(ring::digest::digest(&ring::digest::SHA256, body.as_bytes()));
            request = request
                .header("x-amz-sdk-checksum-algorithm", "SHA256")
                .header("x-amz-checksum-sha256", checksum);
        }
        let mut request = request.body(body.to_owned().into()).map_err(|error| failed(error.into()))?;
        let credential = self.credentials.get_credential().await?;
        AwsAuthorizer::new(&credential, "s3", &self.region).try_authorize(&mut request, None)?;
        let (head, body) =
            self.client.execute(request).await.map_err(|error| failed(error.into()))?.into_parts();
        let mut pieces = body.bytes_stream();
        let mut bytes = Vec::new();
        while bytes.len() < MAX_RESPONSE_BYTES
            && let Some(piece) = pieces.try_next().await.map_err(|error| failed(error.into()))?
        {
            bytes.extend_from_slice(&piece);
        }
        let body = String::from_utf8_lossy(&bytes).into_owned();
        if head.status.is_success() {
            let date = head.headers.get(http::header::DATE).and_then(|date| parse_date(date.to_str().ok()?));
            return Ok(Response { body, date });
        }
        let source = format!("status code: {}: {body}", head.status).into();
        Err(match head.status.as_u16() {
            // The latter is the response for a delete marker.
            404 | 405 => object_store::Error::NotFound { path: url.path().to_owned(), source },
            _ => failed(source),
        })
    }
}

/// Returns a page's versions, and the start of the next page if there is one. Returns `None` unless the page is whole.
fn parse_versions(body: &str, prefix: &str) -> Option<(Vec<ObjectVersion>, Option<Markers>)> {
    let (body, _) = body.split_once("</ListVersionsResult>")?;
    let key = |text: &str, name: &str| {
        let escaped = format!("key={}", element(text, name)?.replace('&', "%26"));
        Some(url::form_urlencoded::parse(escaped.as_bytes()).next()?.1.into_owned())
    };
    let version = |text: &str| {
        let (text, _) = text.split_once("</Version>")?;
        Some(ObjectVersion {
            path: key(text, "Key")?.strip_prefix(prefix)?.to_owned(),
            id: element(text, "VersionId")?.into_owned(),
            is_latest: element(text, "IsLatest")? == "true",
            modified: element(text, "LastModified")
                .and_then(|time| when::parse(&time, HybridTime::ZERO).ok()),
        })
    };
    let versions = body.split("<Version>").skip(1).map(version).collect::<Option<_>>()?;
    if element(body, "IsTruncated")? != "true" {
        return Some((versions, None));
    }
    let mut next = vec![("key-marker", key(body, "NextKeyMarker")?)];
    let id = element(body, "NextVersionIdMarker").filter(|id| !id.is_empty());
    next.extend(id.map(|id| ("version-id-marker", id.into_owned())));
    Some((versions, Some(next)))
}

fn parse_date(text: &str) -> Option<HybridTime> {
    let since_1970 = httpdate::parse_http_date(text).ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
    Some(HybridTime::ZERO.after(since_1970))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "<ListVersionsResult><NextKeyMarker>my+log/b</NextKeyMarker><NextVersionIdMarker>v3</NextVersionIdMarker>\
        <IsTruncated>true</IsTruncated>\
        <DeleteMarker><Key>my+log/a</Key><VersionId>v1</VersionId><IsLatest>true</IsLatest></DeleteMarker>\
        <Version><Key>my+log/a</Key><VersionId>v2</VersionId><IsLatest>false</IsLatest></Version>\
        <Version><Key>my%20log/b</Key><VersionId>v3</VersionId><IsLatest>true</IsLatest>\
        <LastModified>1970-01-01T00:00:01.500Z</LastModified></Version></ListVersionsResult>";

    #[test]
    fn page_has_its_versions_and_the_next_markers() {
        let (versions, next) = parse_versions(PAGE, "my log/").unwrap();
        let modified = Some(HybridTime::from_micros(1_500_000));
        let hidden =
            ObjectVersion { path: "a".to_owned(), id: "v2".to_owned(), is_latest: false, modified: None };
        assert_eq!(
            versions,
            [hidden, ObjectVersion { path: "b".to_owned(), id: "v3".to_owned(), is_latest: true, modified }]
        );
        assert_eq!(
            next.unwrap(),
            [("key-marker", "my log/b".to_owned()), ("version-id-marker", "v3".to_owned())]
        );
    }

    #[test]
    fn truncated_response_is_not_taken_for_the_last_page() {
        assert!((0..PAGE.len()).all(|end| parse_versions(&PAGE[..end], "my log/").is_none()));
    }
}
