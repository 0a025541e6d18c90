//! Decides which client certificate a command presents.

use std::path::PathBuf;

use duramen_client::{Credentials, ErrorCode};

use super::Environment;
use crate::cli::Cli;
use crate::context::Context;
use crate::error::CommandError;

#[derive(Debug, Clone, Default)]
pub struct CertificateFiles {
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

impl CertificateFiles {
    /// Selects the client certificate and its key from the flags, the environment and the context, in that order. A key never comes from a
    /// source with a lower precedence than its certificate's.
    pub(super) fn select(cli: &Cli, context: Option<&Context>, environment: Environment<'_>) -> Self {
        let variable = |name| if cli.context.is_some() { None } else { environment(name).map(PathBuf::from) };
        Self { cert: cli.cert.clone(), key: cli.cert_key.clone() }
            .or(Self { cert: variable("DURAMEN_CERT"), key: variable("DURAMEN_CERT_KEY") })
            .or(context.map(Context::certificate).unwrap_or_default())
    }

    fn or(self, other: Self) -> Self {
        if self.cert.is_some() { self } else { Self { cert: other.cert, key: self.key.or(other.key) } }
    }

    pub fn add_to(&self, credentials: Credentials) -> Result<Credentials, CommandError> {
        let advice = "pass the certificate with --cert, and its private key with --cert-key";
        match (&self.cert, &self.key) {
            (Some(cert), key) => {
                credentials.with_certificate(cert, key.as_ref().unwrap_or(cert)).map_err(|error| {
                    CommandError::from(error).with_advice_for(ErrorCode::InvalidArgument, advice)
                })
            }
            (None, Some(_)) => {
                Err(CommandError::usage("there is a private key, but no client certificate", advice))
            }
            (None, None) => Ok(credentials),
        }
    }
}
