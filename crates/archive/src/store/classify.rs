//! Classifies `object_store` errors into this crate's error variants.

use std::error::Error as StdError;
use std::io::ErrorKind;

use object_store::Error as StoreError;
use object_store::client::{HttpError, HttpErrorKind};
use rustls::CertificateError;

use super::credentials::{NoCredentials, causes};
use super::response::{ErrorClass, ErrorResponse};
use crate::error::{UNTRUSTED_CERTIFICATE, is_lock};
use crate::{At, Error, Operation};

/// Converts an `object_store` error. `attempts` is set to 1 here, and corrected after the last attempt has failed.
pub(super) fn classify(at: At, error: &StoreError) -> Error {
    let whole = causes(error);
    let response = ErrorResponse::of(&whole);
    tracing::debug!(%at, error = %whole, "a request to the object store failed");
    if at.operation == Operation::Delete && is_lock(&response.summary) {
        return Error::Refused { at, reason: response.summary };
    }
    // A conflict on a create means that the object may exist. The caller reads it back to find out.
    let is_conflict = at.operation == Operation::Create
        && matches!(error, StoreError::AlreadyExists { .. } | StoreError::Precondition { .. });
    if let Some(class) = response.class()
        && !is_conflict
    {
        let reason = response.summary;
        return match class {
            ErrorClass::Transient => Error::Unavailable { at, attempts: 1, reason },
            ErrorClass::Throttled => Error::Throttled { at, attempts: 1, reason },
            ErrorClass::Denied => Error::Denied { at, reason },
            ErrorClass::Rejected => Error::Refused { at, reason },
        };
    }
    let reason = || response.summary.clone();
    match error {
        StoreError::NotFound { .. } => {
            if whole.contains("NoSuchBucket")
                || whole.contains("ContainerNotFound")
                || at.operation == Operation::List
            {
                Error::NoBucket(at)
            } else {
                Error::Missing(at)
            }
        }
        StoreError::AlreadyExists { .. }
        | StoreError::Precondition { .. }
        | StoreError::NotModified { .. } => match at.operation {
            Operation::Create => Error::Exists(at),
            // The request conflicted with another request.
            _ => Error::Unavailable { at, attempts: 1, reason: reason() },
        },
        StoreError::PermissionDenied { .. } | StoreError::Unauthenticated { .. } => {
            Error::Denied { at, reason: reason() }
        }
        StoreError::NotSupported { .. } | StoreError::NotImplemented { .. } => {
            Error::Unsupported { at, reason: reason() }
        }
        StoreError::InvalidPath { .. } | StoreError::UnknownConfigurationKey { .. } => {
            Error::Refused { at, reason: reason() }
        }
        StoreError::JoinError { .. } => Error::Unavailable { at, attempts: 1, reason: reason() },
        // The enum is non-exhaustive. Errors without a specific variant are classified by their causes.
        _ => classify_by_causes(at, error, response),
    }
}

fn classify_by_causes(at: At, error: &StoreError, response: ErrorResponse) -> Error {
    let ErrorResponse { status, summary: reason, .. } = response;
    let mut cause: Option<&(dyn StdError + 'static)> = Some(error);
    while let Some(found) = cause {
        if let Some(missing) = found.downcast_ref::<NoCredentials>() {
            let reason = missing.reason.clone();
            return if missing.is_transient {
                Error::NoCredentialsNow { at, attempts: 1, reason }
            } else {
                Error::NoCredentials { at, reason }
            };
        }
        if let Some(http) = found.downcast_ref::<HttpError>() {
            if let Some(rustls::Error::InvalidCertificate(problem)) = tls_error(http) {
                let reason =
                    format!("{UNTRUSTED_CERTIFICATE} ({problem}); {}", certificate_hint(&at, problem));
                return Error::Refused { at, reason };
            }
            // hyper-util keeps this error's type private.
            let reason = reason.replace("tunnel error", "the proxy in HTTPS_PROXY or ALL_PROXY did not open a tunnel (check its address and password, and NO_PROXY)");
            return match http.kind() {
                HttpErrorKind::Decode => Error::Refused { at, reason },
                _ => Error::Unavailable { at, attempts: 1, reason },
            };
        }
        if let Some(io) = found.downcast_ref::<std::io::Error>() {
            return match io.kind() {
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => Error::Denied { at, reason },
                ErrorKind::NotFound => Error::Missing(at),
                ErrorKind::NotADirectory | ErrorKind::IsADirectory | ErrorKind::InvalidFilename => {
                    Error::Refused { at, reason }
                }
                _ => Error::Unavailable { at, attempts: 1, reason },
            };
        }
        cause = found.source();
    }
    match status {
        // `object_store` reports listing errors without a specific variant.
        Some(401 | 403) => Error::Denied { at, reason },
        Some(404) if at.operation == Operation::List => Error::NoBucket(at),
        Some(429 | 503) => Error::Throttled { at, attempts: 1, reason },
        Some(501) => Error::Unsupported { at, reason },
        Some(408 | 409 | 500..=599) => Error::Unavailable { at, attempts: 1, reason },
        _ => Error::Refused { at, reason },
    }
}

/// Finds a TLS error among the causes of `error`.
fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a rustls::Error> {
    match error.downcast_ref::<std::io::Error>() {
        // The `source` of an I/O error skips the error that it wraps.
        Some(io) => tls_error(io.get_ref()?),
        None => error.downcast_ref().or_else(|| tls_error(error.source()?)),
    }
}

fn certificate_hint(at: &At, problem: &CertificateError) -> &'static str {
    use CertificateError as Problem;
    match problem {
        Problem::Expired
        | Problem::ExpiredContext { .. }
        | Problem::NotValidYet
        | Problem::NotValidYetContext { .. } => "renew the certificate, or correct this machine's clock",
        Problem::NotValidForName | Problem::NotValidForNameContext { .. } => {
            "use an endpoint whose host is among the certificate's subject alternative names"
        }
        _ if at.url.starts_with("s3:") => {
            "set AWS_CA_BUNDLE to a PEM file with its CA, or with the certificate itself if it is self-signed"
        }
        _ => {
            "set SSL_CERT_FILE to a PEM file with its CA, or with the certificate itself if it is self-signed"
        }
    }
}
