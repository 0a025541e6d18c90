//! The requests that precede authentication: ApiVersions, and SASL PLAIN with the tenant as the user name and a token as the password.

use std::net::SocketAddr;

use bytes::Bytes;
use duramen_api::{Code, Error};
use duramen_node::kafka::{ErrorCode, Listener, Session};
use duramen_types::TenantName;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};

use super::apis::APIS;
use super::{Context, ProtocolError, Request, Response};
use crate::edge::Edge;

const MECHANISM: &str = "PLAIN";
const DEFAULT_TENANT: &[u8] = b"default";

/// A response, and the result of the authentication if this step has ended it.
type Step = (Response, Option<Result<Session, Error>>);

/// A connection that is not authenticated yet.
pub(crate) struct Handshake<'a> {
    edge: &'a Edge,
    client: SocketAddr,
    lacks_tls: bool,
    listener: Listener,
    /// The version of the accepted SaslHandshake request.
    sasl_version: Option<i16>,
    /// The name of the client library, if the client has sent it.
    software: String,
}

impl<'a> Handshake<'a> {
    pub(crate) const fn new(edge: &'a Edge, client: SocketAddr, lacks_tls: bool, listener: Listener) -> Self {
        Self { edge, client, lacks_tls, listener, sasl_version: None, software: String::new() }
    }

    /// After version 0 of SaslHandshake, the next frame holds the credentials without a request header.
    pub(crate) fn expects_bare_credentials(&self) -> bool {
        self.sasl_version == Some(0)
    }

    /// Admits a client that doesn't use SASL, if tokens are optional.
    pub(crate) async fn skip(&self) -> Result<Session, Error> {
        let unauthenticated = |message| Error::new(Code::Unauthenticated, message);
        if self.sasl_version.is_some() {
            return Err(unauthenticated("the client did not finish the SASL exchange"));
        }
        self.open(DEFAULT_TENANT, None).await.map_err(|error| match error.code {
            Code::Unauthenticated => unauthenticated(
                "this node requires SASL PLAIN, with the tenant as the user name and a token as the password",
            ),
            _ => error,
        })
    }

    pub(crate) async fn handle(&mut self, frame: &Bytes) -> Result<Step, ProtocolError> {
        if self.expects_bare_credentials() {
            let success = Response { parts: vec![Bytes::from_static(&[0; 4])], ..Response::default() };
            return Ok((success, Some(Ok(self.authenticate(frame).await?))));
        }
        let request = Request::parse(frame)?;
        let cx = Context::new(&request, self.edge, None);
        if request.api.key == ApiKey::ApiVersions
            && let Ok(versions) = request.decode::<ApiVersionsRequest>()
        {
            self.software = format!("{:.100}", versions.client_software_name.as_str());
        }
        match (request.api.key, self.sasl_version) {
            (ApiKey::SaslHandshake, None) => {
                let response = SaslHandshakeResponse::default().with_mechanisms(vec![MECHANISM.into()]);
                if request.decode::<SaslHandshakeRequest>()?.mechanism.as_str() != MECHANISM {
                    let response =
                        response.with_error_code(cx.error(&ErrorCode::UnsupportedSaslMechanism.into()));
                    return Ok((
                        cx.respond(&response)?,
                        Some(Err(Error::new(Code::Unauthenticated, "the only SASL mechanism is PLAIN"))),
                    ));
                }
                self.sasl_version = Some(cx.version);
                Ok((cx.respond(&response)?, None))
            }
            (ApiKey::SaslAuthenticate, Some(_)) => {
                let result =
                    self.authenticate(&request.decode::<SaslAuthenticateRequest>()?.auth_bytes).await;
                let response = match &result {
                    Ok(_) => SaslAuthenticateResponse::default().with_error_message(None),
                    // Clients treat an authentication error as fatal, but they retry if the connection is closed.
                    Err(error) if error.code.is_retryable() => return Err(error.clone().into()),
                    Err(error) => SaslAuthenticateResponse::default()
                        .with_error_code(cx.error(&ErrorCode::SaslAuthenticationFailed.into()))
                        .with_error_message(Some(error.message.clone().into())),
                };
                Ok((cx.respond(&response)?, Some(result)))
            }
            _ => Ok((respond_outside_sasl(&cx, &request)?, None)),
        }
    }

    /// Checks a PLAIN message: `authorisation id NUL user NUL password` (RFC 4616).
    async fn authenticate(&self, message: &[u8]) -> Result<Session, Error> {
        match message.splitn(3, |byte| *byte == 0).collect::<Vec<_>>()[..] {
            [identity, user, password] if identity.is_empty() || identity == user => self
                .open(user, Some(password))
                .await
                .map_err(|error| match str::from_utf8(password).map(duramen_types::access::Secret::parse) {
                    Ok(Err(_)) | Err(_) if error.code == Code::Unauthenticated => {
                        Error::new(error.code, "the password must be a token from `duramenctl token create`")
                    }
                    _ => error,
                }),
            _ => Err(Error::new(Code::Unauthenticated, "the SASL PLAIN message is malformed")),
        }
    }

    async fn open(&self, user: &[u8], token: Option<&[u8]>) -> Result<Session, Error> {
        let guard = self.edge.enter_connection(self.client, self.lacks_tls, token).await?;
        // The message doesn't quote the name, which may be a misplaced secret.
        let tenant = TenantName::parse(&String::from_utf8_lossy(user)).map_err(|_| {
            Error::new(
                Code::UnknownTenant,
                "the SASL user name must be the name of a tenant, such as `default`",
            )
        })?;
        let session = guard.kafka_session(tenant, self.listener.clone()).await?;
        session.set_software(&self.software);
        Ok(session)
    }
}

/// Responds to ApiVersions, and rejects a SASL request that comes at the wrong time.
pub(super) fn respond_outside_sasl(cx: &Context, request: &Request) -> Result<Response, ProtocolError> {
    let illegal = || cx.error(&ErrorCode::IllegalSaslState.into());
    match request.api.key {
        ApiKey::SaslHandshake => cx.respond(&SaslHandshakeResponse::default().with_error_code(illegal())),
        ApiKey::SaslAuthenticate => {
            cx.respond(&SaslAuthenticateResponse::default().with_error_code(illegal()))
        }
        _ => {
            let apis = APIS.iter().map(|api| {
                // librdkafka 2.0 compresses only if Produce is listed from version 0. It uses a newer version anyway.
                let lowest = if api.key == ApiKey::Produce { 0 } else { *api.versions.start() };
                ApiVersion::default()
                    .with_api_key(api.key as i16)
                    .with_min_version(lowest)
                    .with_max_version(*api.versions.end())
            });
            // A newer client gets this code as a part of the negotiation, so it doesn't count as an error.
            let code = if cx.version == request.version { 0 } else { ErrorCode::UnsupportedVersion as i16 };
            cx.respond(&ApiVersionsResponse::default().with_error_code(code).with_api_keys(apis.collect()))
        }
    }
}
