//! A client for the `Encrypt` and `Decrypt` calls of AWS KMS. It finds credentials, certificates and proxies as the S3 client does.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use duramen_types::ArchiveId;
use futures::{FutureExt as _, TryStreamExt as _};
use http::StatusCode;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{HttpClient, HttpConnector as _};
use object_store::{ClientOptions, CredentialProvider as _};
use serde_json::{Value, json};
use url::Url;

use super::aws_endpoints;
use super::connector::Connector;
use super::credentials::{CredentialChain, NoCredentials, causes};
use super::open::{configured_endpoint, credential_chain, environment};
use super::options::is_loopback_url;
use super::response::ErrorClass;
use super::tls::{self, CaBundle};
use crate::encryption::Secret;
use crate::error::{PROXY_HINT, is_about_credentials};
use crate::{AccessProblem, Error, Limits, Operation, Result, Store, StoreOptions};

/// A restarting node waits for all attempts before it accepts appends, so these are lower than the store's limits.
const MAX_ATTEMPT_TIME: Duration = Duration::from_secs(3);
const MAX_ATTEMPTS: u32 = 3;
const MAX_RESPONSE_BYTES: usize = 64 << 10;
const MAX_MESSAGE_CHARS: usize = 400;

const POLICY_HINT: &str =
    "check that the key is enabled, and that the credentials have kms:Decrypt, and kms:Encrypt for a new key";
const CREDENTIALS_HINT: &str = "check AWS_ACCESS_KEY_ID, or the credential source that you use";

type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyArn {
    partition: String,
    region: String,
    account: String,
    id: String,
}

impl KeyArn {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let ["arn", partition, "kms", region, account, resource] = text.split(':').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        // The region becomes part of a host name.
        let word = |text: &str| {
            let is_valid = (1..=48).contains(&text.len())
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            is_valid.then(|| text.to_owned())
        };
        Some(Self {
            partition: word(partition)?,
            region: word(region)?,
            account: word(account)?,
            id: word(resource.strip_prefix("key/")?)?,
        })
    }

    /// Returns whether this and the key called `name` are one multi-Region key, so that they decrypt each other's output.
    pub(crate) fn is_replica_of(&self, name: &str) -> bool {
        let other = name.strip_prefix("aws-kms:").and_then(Self::parse);
        self.id.starts_with("mrk-")
            && other.is_some_and(|other| *self == Self { region: self.region.clone(), ..other })
    }

    fn arn(&self) -> String {
        let Self { partition, region, account, id } = self;
        format!("arn:{partition}:kms:{region}:{account}:key/{id}")
    }
}

impl fmt::Display for KeyArn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "aws-kms:{}", self.arn())
    }
}

pub(crate) struct KmsKey {
    pub arn: KeyArn,
    endpoint: Url,
    client: HttpClient,
    credentials: Arc<CredentialChain>,
}

impl KmsKey {
    /// Reads the AWS settings. Nothing is contacted.
    pub(crate) async fn open(arn: KeyArn, store: &Store) -> Result<Self> {
        let configure = async {
            tls::install_crypto_provider();
            let options = StoreOptions { region: Some(arn.region.clone()), ..StoreOptions::default() };
            let profile = store.location().and_then(|location| location.profile.as_deref());
            let bundle = CaBundle::for_aws(profile).await?;
            let environment = environment(&options, profile, &bundle).await?;
            let allows_http = |url: &Url| {
                is_loopback_url(url) || store.location().is_some_and(|store| store.options.allow_http)
            };
            let endpoint = match configured_endpoint(&environment, "KMS") {
                Some(configured) => configured,
                None => aws_endpoints::kms(&environment, &arn.partition, &arn.region)?,
            };
            let endpoint = Url::parse(&endpoint)
                .ok()
                .filter(|url| url.scheme() == "https" || (url.scheme() == "http" && allows_http(url)))
                .ok_or("the KMS endpoint is not an https:// URL; set AWS_ENDPOINT_URL_KMS")?;
            let client = Connector::new(bundle.client_config()?, Some(&endpoint))
                .connect(&ClientOptions::new().with_allow_http(endpoint.scheme() == "http"))?;
            let credentials = credential_chain(&environment, &options, profile, bundle, store.clock())
                .ok_or("there are no AWS credentials")?;
            Ok::<_, Cause>(Self { arn, endpoint, client, credentials })
        };
        configure
            .boxed()
            .await
            .map_err(|cause| Error::Config { url: Arc::clone(store.url()), problems: vec![causes(&*cause)] })
    }

    pub(crate) async fn encrypt(
        &self,
        store: &Store,
        archive: ArchiveId,
        secret: &Secret,
    ) -> Result<Vec<u8>> {
        let output =
            self.call(store, archive, ["Encrypt", "Plaintext", "CiphertextBlob"], secret.expose()).await?;
        output.ok_or_else(|| self.denied(store, "it can't encrypt", POLICY_HINT))
    }

    /// Returns `None` if the ciphertext doesn't belong to this key and archive.
    pub(crate) async fn decrypt(
        &self,
        store: &Store,
        archive: ArchiveId,
        wrapped: &[u8],
    ) -> Result<Option<Secret>> {
        Ok(self
            .call(store, archive, ["Decrypt", "CiphertextBlob", "Plaintext"], wrapped)
            .await?
            .and_then(Secret::from_vec))
    }

    /// Calls `action` with the store's retry policy. `input` and `output` name the fields that hold the bytes.
    async fn call(
        &self,
        store: &Store,
        archive: ArchiveId,
        [action, input, output]: [&str; 3],
        bytes: &[u8],
    ) -> Result<Option<Vec<u8>>> {
        let body = json!({
            "KeyId": self.arn.arn(),
            "EncryptionContext": { "duramen:archive": archive },
            input: BASE64_STANDARD.encode(bytes),
        });
        let limits = store.inner.limits;
        let attempt = || async {
            let exchange = async {
                let credential = within(limits.request_timeout, self.credentials.get_credential()).await??;
                within(limits.request_timeout.min(MAX_ATTEMPT_TIME), self.send(action, &body, &credential))
                    .await?
            };
            match exchange.await {
                Ok((status, response)) => self.interpret(store, status, &response, output),
                Err(cause) => Err(match cause.source().and_then(|source| source.downcast_ref()) {
                    Some(NoCredentials { reason, is_transient: false }) => {
                        self.denied(store, reason, CREDENTIALS_HINT)
                    }
                    _ => self.unavailable(store, &causes(&*cause)),
                }),
            }
        };
        store
            .with_limits(Limits { attempts: limits.attempts.min(MAX_ATTEMPTS), ..limits })
            .retry(Operation::Read, || attempt().boxed())
            .await
    }

    /// Returns the response's status and its JSON, which is null if it is malformed.
    async fn send(
        &self,
        action: &str,
        body: &Value,
        credential: &AwsCredential,
    ) -> Result<(StatusCode, Value), Cause> {
        let mut request = http::Request::post(self.endpoint.as_str())
            .header("content-type", "application/x-amz-json-1.1")
            .header("x-amz-target", format!("TrentService.{action}"))
            .body(body.to_string().into())?;
        AwsAuthorizer::new(credential, "kms", &self.arn.region).try_authorize(&mut request, None)?;
        let (head, body) = self.client.execute(request).await?.into_parts();
        let mut pieces = body.bytes_stream();
        let mut bytes = Vec::new();
        while bytes.len() < MAX_RESPONSE_BYTES
            && let Some(piece) = pieces.try_next().await?
        {
            bytes.extend_from_slice(&piece);
        }
        Ok((head.status, serde_json::from_slice(&bytes).unwrap_or_default()))
    }

    /// Errors quote only the response's code and message, because other parts may hold a key.
    fn interpret(
        &self,
        store: &Store,
        status: StatusCode,
        response: &Value,
        output: &str,
    ) -> Result<Option<Vec<u8>>> {
        if status.is_success()
            && let Some(Ok(bytes)) = response[output].as_str().map(|text| BASE64_STANDARD.decode(text))
        {
            return Ok(Some(bytes));
        }
        let code = response["__type"].as_str();
        let message = response["message"].as_str().or(response["Message"].as_str()).unwrap_or_default();
        let reason = format!(
            "{} (HTTP {}) {message}",
            code.unwrap_or("the response is not from a KMS"),
            status.as_u16()
        );
        let reason: String =
            reason.trim_end().chars().filter(|c| !c.is_control()).take(MAX_MESSAGE_CHARS).collect();
        match classify(status, code) {
            AccessProblem::KeyWrong => Ok(None),
            AccessProblem::KeyDenied => Err(self.denied(store, &reason, denial_hint(code))),
            _ => Err(self.unavailable(store, &reason)),
        }
    }

    fn unavailable(&self, store: &Store, reason: &str) -> Error {
        let reason = format!(
            "the KMS at {} is not available: {reason}; check the network and AWS_ENDPOINT_URL_KMS, or use the \
             recovery file",
            self.endpoint.origin().ascii_serialization()
        );
        AccessProblem::KmsUnavailable.error(store, reason)
    }

    fn denied(&self, store: &Store, reason: &str, hint: &str) -> Error {
        let reason = format!(
            "the KMS at {} does not allow the use of {}: {reason}; {hint}",
            self.endpoint.origin().ascii_serialization(),
            self.arn.arn()
        );
        AccessProblem::KeyDenied.error(store, reason)
    }
}

async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> Result<T, Cause> {
    tokio::time::timeout(limit, future).await.map_err(|_| format!("no response within {limit:?}").into())
}

fn without_namespace(code: Option<&str>) -> Option<&str> {
    code?.rsplit('#').next()
}

fn classify(status: StatusCode, code: Option<&str>) -> AccessProblem {
    let code = without_namespace(code);
    let is_retried =
        matches!(code.and_then(ErrorClass::of), Some(ErrorClass::Transient | ErrorClass::Throttled));
    match (status.as_u16(), code) {
        (_, Some("InvalidCiphertextException" | "IncorrectKeyException")) => AccessProblem::KeyWrong,
        (400 | 401 | 403, _) if !is_retried => AccessProblem::KeyDenied,
        _ => AccessProblem::KmsUnavailable,
    }
}

fn denial_hint(code: Option<&str>) -> &'static str {
    match without_namespace(code) {
        None => PROXY_HINT,
        Some("ExpiredToken" | "ExpiredTokenException") => {
            "the session has expired, so get new credentials, including AWS_SESSION_TOKEN if you set it"
        }
        Some(
            "InvalidSignatureException"
            | "IncompleteSignatureException"
            | "SignatureDoesNotMatch"
            | "RequestExpired",
        ) => "check the secret key (AWS_SECRET_ACCESS_KEY) and this machine's clock",
        Some(code) if is_about_credentials(code) => CREDENTIALS_HINT,
        Some(_) => POLICY_HINT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_outages_and_throttling_are_retried() {
        for (status, code, expected) in [
            (400, Some("DisabledException"), AccessProblem::KeyDenied),
            (400, Some("KMSInvalidStateException"), AccessProblem::KeyDenied),
            (400, Some("InvalidCiphertextException"), AccessProblem::KeyWrong),
            (400, Some("com.amazon.coral.availability#ThrottlingException"), AccessProblem::KmsUnavailable),
            (500, Some("KeyUnavailableException"), AccessProblem::KmsUnavailable),
            (200, None, AccessProblem::KmsUnavailable),
        ] {
            assert_eq!(classify(StatusCode::from_u16(status).unwrap(), code), expected, "{code:?}");
        }
    }

    #[test]
    fn only_a_multi_region_key_matches_across_regions() {
        let matches = |own: &str, other: &str| {
            let own = KeyArn::parse(&format!("arn:aws:kms:eu-west-1:1:key/{own}")).unwrap();
            own.is_replica_of(&format!("aws-kms:arn:aws:kms:us-east-1:1:key/{other}"))
        };
        assert_eq!(
            [matches("mrk-a", "mrk-a"), matches("mrk-a", "mrk-b"), matches("a", "a")],
            [true, false, false]
        );
    }
}
