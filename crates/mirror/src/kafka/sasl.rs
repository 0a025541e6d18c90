//! Signs a connection in with PLAIN, SCRAM or OAUTHBEARER (RFC 7628), which MSK IAM uses too.

use std::collections::BTreeMap;
use std::error::Error as StdError;
use std::time::Duration;

use duramen_scram::{ClientExchange, Mechanism};
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest};
use serde_json::Value;
use url::form_urlencoded::Serializer;

use super::{Connection, msk, text, tls};
use crate::config::{Credentials, Login, TokenSource, read_text};
use crate::{Error, Result};

const TOKEN_TIMEOUT: Duration = Duration::from_secs(20);
/// The pauses before the repetitions of a token request that may succeed later.
const TOKEN_RETRY_DELAYS: [Duration; 3] =
    [Duration::from_millis(250), Duration::from_secs(1), Duration::from_secs(4)];
const MAX_TOKEN_RESPONSE_BYTES: usize = 1 << 20;

pub(super) type TokenResult = std::result::Result<String, Box<dyn StdError>>;

/// Returns the session's lifetime, if the broker limits it.
pub(super) async fn authenticate(
    connection: &mut Connection,
    login: Option<Login>,
) -> Result<Option<Duration>> {
    let mut exchange = Exchange { connection };
    let last = match login {
        None => return Ok(None),
        Some(Login::Plain(credentials)) => exchange.plain(&credentials).await?,
        Some(Login::Scram(mechanism, credentials)) => exchange.scram(mechanism, &credentials).await?,
        Some(Login::Bearer { source, extensions }) => exchange.bearer(&source, &extensions).await?,
    };
    Ok(u64::try_from(last.session_lifetime_ms).ok().filter(|millis| *millis > 0).map(Duration::from_millis))
}

struct Exchange<'a> {
    connection: &'a mut Connection,
}

impl Exchange<'_> {
    fn failed(&self, reason: impl std::fmt::Display) -> Error {
        Error::Authentication {
            address: self.connection.address.clone(),
            reason: format!("{:.500}", reason.to_string()),
        }
    }

    async fn select(&mut self, mechanism: &str) -> Result {
        let response =
            self.connection.call(&SaslHandshakeRequest::default().with_mechanism(text(mechanism))).await?;
        let offered = Vec::from_iter(response.mechanisms.iter().map(|name| name.as_str()));
        match response.error_code {
            0 => Ok(()),
            _ if offered.is_empty() => Err(self.failed("this listener doesn't use SASL")),
            _ => {
                Err(self
                    .failed(format!("this listener offers {}, but not {mechanism}", offered.join(" and "))))
            }
        }
    }

    async fn send(&mut self, message: String) -> Result<SaslAuthenticateResponse> {
        let response =
            self.connection.call(&SaslAuthenticateRequest::default().with_auth_bytes(message.into())).await?;
        match response.error_code {
            0 => Ok(response),
            _ => {
                Err(self.failed(response.error_message.as_deref().unwrap_or("the credentials were rejected")))
            }
        }
    }

    async fn plain(
        &mut self,
        Credentials { user, password }: &Credentials,
    ) -> Result<SaslAuthenticateResponse> {
        self.select("PLAIN").await?;
        self.send(format!("\0{user}\0{password}")).await
    }

    async fn scram(
        &mut self,
        mechanism: Mechanism,
        credentials: &Credentials,
    ) -> Result<SaslAuthenticateResponse> {
        self.select(mechanism.name()).await?;
        let exchange = ClientExchange::new(mechanism, &credentials.user);
        let challenge = self.send(exchange.first_message()).await?.auth_bytes;
        let (proof, expected) =
            exchange.respond(&challenge, &credentials.password).map_err(|error| self.failed(error))?;
        let last = self.send(proof).await?;
        match last.auth_bytes.starts_with(expected.as_bytes()) {
            true => Ok(last),
            false => Err(self.failed("the broker has not proved that it knows the password")),
        }
    }

    async fn bearer(
        &mut self,
        source: &TokenSource,
        extensions: &BTreeMap<String, String>,
    ) -> Result<SaslAuthenticateResponse> {
        let token = tokio::time::timeout(TOKEN_TIMEOUT, token(source))
            .await
            .unwrap_or_else(|elapsed| Err(elapsed.into()));
        let token = token.map_err(|error| {
            let causes = Vec::from_iter(
                std::iter::successors(Some(&*error), |&error| error.source()).map(ToString::to_string),
            );
            self.failed(format!("can't get a token: {}", causes.join(": ")))
        })?;
        self.select("OAUTHBEARER").await?;
        let extensions = Vec::from_iter(extensions.iter().map(|(name, value)| format!("{name}={value}\x01")));
        let response =
            self.send(format!("n,,\x01auth=Bearer {}\x01{}\x01", token.trim(), extensions.concat())).await?;
        // A rejection arrives as a further challenge.
        if response.auth_bytes.is_empty() {
            Ok(response)
        } else {
            Err(self.failed(String::from_utf8_lossy(&response.auth_bytes)))
        }
    }
}

async fn token(source: &TokenSource) -> TokenResult {
    match source {
        TokenSource::Text(token) => Ok(token.clone()),
        TokenSource::File(file) => Ok(read_text(file)?),
        TokenSource::Msk { region } => Box::pin(msk::token(region)).await,
        TokenSource::Endpoint { url, credentials, scope, trusted } => {
            let client = reqwest::Client::builder()
                .tls_backend_preconfigured(tls::for_token_endpoint(trusted)?)
                .build()?;
            let request = || request_token(&client, url, credentials, scope.as_deref());
            for delay in TOKEN_RETRY_DELAYS {
                match request().await {
                    Err(error) if error.downcast_ref().is_some_and(may_pass) => {
                        tokio::time::sleep(delay).await
                    }
                    result => return result,
                }
            }
            request().await
        }
    }
}

/// The client credentials grant of OAuth 2.
async fn request_token(
    client: &reqwest::Client,
    url: &str,
    credentials: &Credentials,
    scope: Option<&str>,
) -> TokenResult {
    let form = Serializer::new(String::new())
        .append_pair("grant_type", "client_credentials")
        .extend_pairs(scope.map(|scope| ("scope", scope)))
        .finish();
    let request = client.post(url).basic_auth(&credentials.user, Some(&credentials.password));
    let mut response = request
        .header("content-type", "application/x-www-form-urlencoded")
        .body(form)
        .send()
        .await?
        .error_for_status()?;
    let mut body = Vec::new();
    while body.len() < MAX_TOKEN_RESPONSE_BYTES
        && let Some(chunk) = response.chunk().await?
    {
        body.extend(chunk);
    }
    let document: Value = serde_json::from_slice(&body)?;
    Ok(document["access_token"].as_str().ok_or("the response has no access_token")?.to_owned())
}

/// Whether the same request to a token endpoint may succeed later.
fn may_pass(error: &reqwest::Error) -> bool {
    match error.status() {
        Some(status) => status.is_server_error() || status == reqwest::StatusCode::TOO_MANY_REQUESTS,
        None => !error.is_builder(),
    }
}
