//! The requests that precede authentication: ApiVersions, SaslHandshake and SaslAuthenticate.

use bytes::Bytes;
use duramen_api::{Code, Error};
use duramen_config::ClientCertificates;
use duramen_node::access::Presented;
use duramen_node::kafka::{ErrorCode, Listener, Session};
use kafka_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};

use super::apis::APIS;
use super::sasl::{Login, Sasl, mechanisms, parse_tenant, unauthenticated};
use super::{Context, ProtocolError, Request, Response};
use crate::edge::{Edge, Origin};

const DEFAULT_TENANT: &str = "default";
const FEATURES: [(&str, i16); 2] = [("group.version", 1), ("transaction.version", 2)];

/// A response, and the result of the authentication if this step has ended it.
type Step = (Response, Option<Result<Session, Error>>);

/// A connection that is not authenticated yet.
pub(crate) struct Handshake<'a> {
    edge: &'a Edge,
    origin: Origin,
    listener: Listener,
    /// The version of the accepted SaslHandshake request, and the exchange that it has begun.
    sasl: Option<(i16, Sasl)>,
    /// The name of the client library, if the client has sent it.
    software: String,
}

impl<'a> Handshake<'a> {
    pub(crate) const fn new(edge: &'a Edge, origin: Origin, listener: Listener) -> Self {
        Self { edge, origin, listener, sasl: None, software: String::new() }
    }

    /// After version 0 of SaslHandshake, the frames of the exchange have no headers.
    pub(crate) const fn expects_bare_credentials(&self) -> bool {
        matches!(self.sasl, Some((0, _)))
    }

    /// Admits a client that doesn't use SASL, if it has a mapped certificate or if tokens are optional.
    pub(crate) async fn skip(&self) -> Result<Session, Error> {
        if self.sasl.is_some() {
            return Err(unauthenticated("the client did not finish the SASL exchange"));
        }
        let listen = &self.edge.config.listen;
        let needs_sasl =
            self.origin.certificate.is_none() && listen.client_certificates != ClientCertificates::Required;
        let alternative = if listen.client_ca.is_some() {
            ", or a client certificate from a CA in listen.client_ca"
        } else {
            ""
        };
        let guard =
            self.edge.enter_connection(&self.origin, Presented::without_tenant()).await.map_err(|error| {
                match error.code {
                    Code::Unauthenticated if needs_sasl => unauthenticated(format!(
                        "this node requires SASL PLAIN or SCRAM with a token as the password{alternative}"
                    )),
                    _ => error,
                }
            })?;
        let tenant = guard.own_tenant().cloned().map_or_else(|| parse_tenant(DEFAULT_TENANT), Ok)?;
        self.open((guard, tenant)).await
    }

    pub(crate) async fn handle(&mut self, frame: &Bytes) -> Result<Step, ProtocolError> {
        if self.expects_bare_credentials() {
            let (message, session) = self.authenticate(frame).await?;
            let length = u32::try_from(message.len())
                .expect("it is about as long as the request, whose size is limited");
            let parts = vec![Bytes::copy_from_slice(&length.to_be_bytes()), message];
            return Ok((Response { parts, ..Response::default() }, session.map(Ok)));
        }
        let request = Request::parse(frame)?;
        let cx = Context::new(&request, self.edge, None);
        if request.api.key == ApiKey::ApiVersions
            && let Ok(versions) = request.decode::<ApiVersionsRequest>()
        {
            self.software = format!("{:.100}", versions.client_software_name.as_str());
        }
        match (request.api.key, &self.sasl) {
            (ApiKey::SaslHandshake, None) => {
                let response =
                    SaslHandshakeResponse::default().with_mechanisms(mechanisms().map(Into::into).collect());
                let Some(sasl) = Sasl::new(&request.decode::<SaslHandshakeRequest>()?.mechanism) else {
                    let response =
                        response.with_error_code(cx.error(&ErrorCode::UnsupportedSaslMechanism.into()));
                    return Ok((
                        cx.respond(&response)?,
                        Some(Err(unauthenticated(
                            "the SASL mechanisms are PLAIN, SCRAM-SHA-256 and SCRAM-SHA-512",
                        ))),
                    ));
                };
                self.sasl = Some((cx.version, sasl));
                Ok((cx.respond(&response)?, None))
            }
            (ApiKey::SaslAuthenticate, Some(_)) => {
                let result =
                    self.authenticate(&request.decode::<SaslAuthenticateRequest>()?.auth_bytes).await;
                let response = match &result {
                    Ok((message, _)) => SaslAuthenticateResponse::default()
                        .with_auth_bytes(message.clone())
                        .with_error_message(None),
                    // Clients treat an authentication error as fatal, but they retry if the connection is closed.
                    Err(error) if error.code.is_retryable() => return Err(error.clone().into()),
                    Err(error) => SaslAuthenticateResponse::default()
                        .with_error_code(cx.error(&ErrorCode::SaslAuthenticationFailed.into()))
                        .with_error_message(Some(error.message.clone().into())),
                };
                Ok((cx.respond(&response)?, result.map(|(_, session)| session).transpose()))
            }
            _ => Ok((respond_outside_sasl(&cx, &request)?, None)),
        }
    }

    async fn authenticate(&mut self, message: &[u8]) -> Result<(Bytes, Option<Session>), Error> {
        let (_, sasl) = self.sasl.as_mut().expect("the callers have checked that an exchange has begun");
        Ok(match sasl.step(self.edge, &self.origin, message).await? {
            (response, Some(login)) => (response.into(), Some(self.open(login).await?)),
            (response, None) => (response.into(), None),
        })
    }

    async fn open(&self, (guard, tenant): Login) -> Result<Session, Error> {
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
        _ => cx.respond(&api_versions(cx.version == request.version)),
    }
}

fn api_versions(is_supported: bool) -> ApiVersionsResponse {
    // With the whole list in an error, franz-go would never ask again, and so never learn the features.
    let apis = APIS.iter().filter(|api| is_supported || api.key == ApiKey::ApiVersions).map(|api| {
        // librdkafka 2.0 compresses only if Produce is listed from version 0. It uses a newer version anyway.
        let lowest = if api.key == ApiKey::Produce { 0 } else { *api.versions.start() };
        ApiVersion::default()
            .with_api_key(api.key as i16)
            .with_min_version(lowest)
            .with_max_version(*api.versions.end())
    });
    let response = ApiVersionsResponse::default().with_api_keys(apis.collect());
    if !is_supported {
        // A newer client gets this code as a part of the negotiation, so it doesn't count as an error.
        return response.with_error_code(ErrorCode::UnsupportedVersion as i16);
    }
    let supported = FEATURES.map(|(name, level)| {
        SupportedFeatureKey::default().with_name(name.into()).with_min_version(1).with_max_version(level)
    });
    let finalized = FEATURES.map(|(name, level)| {
        FinalizedFeatureKey::default()
            .with_name(name.into())
            .with_min_version_level(level)
            .with_max_version_level(level)
    });
    response
        .with_supported_features(supported.into())
        .with_finalized_features_epoch(1)
        .with_finalized_features(finalized.into())
}
