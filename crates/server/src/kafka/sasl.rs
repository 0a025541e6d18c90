//! The SASL mechanisms. In each of them, the user name gives the tenant, and the password is a token.

use duramen_api::{Code, Error, Result};
use duramen_node::access::{Guard, Presented};
use duramen_scram::{Exchange, Mechanism};
use duramen_types::TenantName;
use duramen_types::access::Secret;

use crate::edge::{Edge, Origin};

const PLAIN: &str = "PLAIN";

/// The message that the client must send next.
pub(super) enum Sasl {
    Plain,
    ScramFirst(Mechanism),
    ScramFinal(Exchange),
}

pub(super) type Login = (Guard, TenantName);

pub(super) fn mechanisms() -> impl Iterator<Item = &'static str> {
    [PLAIN].into_iter().chain(Mechanism::ALL.iter().map(|mechanism| mechanism.name()))
}

pub(super) fn unauthenticated(reason: impl ToString) -> Error {
    Error::new(Code::Unauthenticated, reason.to_string())
}

impl Sasl {
    pub(super) fn new(mechanism: &str) -> Option<Self> {
        match mechanism {
            PLAIN => Some(Self::Plain),
            _ => Mechanism::ALL.iter().copied().find(|known| known.name() == mechanism).map(Self::ScramFirst),
        }
    }

    /// Returns the response to a message, and the login if that was the last one. After an error, the connection must be closed.
    pub(super) async fn step(
        &mut self,
        edge: &Edge,
        origin: &Origin,
        message: &[u8],
    ) -> Result<(String, Option<Login>)> {
        match self {
            Self::Plain => Ok((String::new(), Some(plain(edge, origin, message).await?))),
            Self::ScramFirst(mechanism) => {
                let exchange = Exchange::start(*mechanism, message).map_err(unauthenticated)?;
                let challenge = exchange.challenge();
                *self = Self::ScramFinal(exchange);
                Ok((challenge, None))
            }
            Self::ScramFinal(exchange) => {
                let proof = exchange.finish(message).map_err(unauthenticated)?;
                let (token, response) = edge.verify_scram(origin, &proof).await?;
                let guard = edge.enter_connection(origin, token).await?;
                Ok((response, Some((guard, parse_tenant(exchange.tenant())?))))
            }
        }
    }
}

/// Checks a PLAIN message: `authorisation id NUL user NUL password` (RFC 4616).
async fn plain(edge: &Edge, origin: &Origin, message: &[u8]) -> Result<Login> {
    let message = String::from_utf8_lossy(message);
    let (user, password) = match message.splitn(3, '\0').collect::<Vec<_>>()[..] {
        [identity, user, password] if identity.is_empty() || identity == user => (user, password),
        _ => return Err(unauthenticated("the SASL PLAIN message is malformed")),
    };
    let token = Presented::header(Some(format!("Bearer {password}").as_bytes()));
    let guard = edge.enter_connection(origin, token).await.map_err(|error| match error.code {
        Code::Unauthenticated if Secret::parse(password).is_err() => {
            unauthenticated("the password must be a token from `duramenctl token create`")
        }
        _ => error,
    })?;
    Ok((guard, parse_tenant(user)?))
}

/// The message doesn't quote the name, which may be a misplaced secret.
pub(super) fn parse_tenant(name: &str) -> Result<TenantName> {
    TenantName::parse(name).map_err(|_| Error::new(Code::UnknownTenant, "the SASL user name must be the name of a tenant, such as `default`, or TENANT:TOKEN_NAME with SCRAM"))
}
