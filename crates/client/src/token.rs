//! The token that a client sends, which is read from its file again when a node rejects it.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use tonic::metadata::AsciiMetadataValue;

use crate::{Credentials, Error, ErrorCode};

#[derive(Debug)]
pub(crate) struct TokenSource {
    file: Option<PathBuf>,
    header: RwLock<Option<AsciiMetadataValue>>,
    rotations: AtomicU64,
}

impl TokenSource {
    pub(crate) fn new(credentials: &Credentials) -> Self {
        Self {
            file: credentials.token_file.clone(),
            header: RwLock::new(header(credentials)),
            rotations: AtomicU64::new(0),
        }
    }

    /// The value of the `authorization` header.
    pub(crate) fn header(&self) -> Option<AsciiMetadataValue> {
        self.header.read().clone()
    }

    /// How often the token has changed. A call reads this before it builds its request.
    pub(crate) fn rotations(&self) -> u64 {
        self.rotations.load(Ordering::Acquire)
    }

    /// Makes an `unauthenticated` error retryable if the file has a newer token than the call used. `rotations` is from the call's start.
    pub(crate) fn reload_after(&self, mut error: Error, rotations: u64) -> Error {
        if let (Error::Node(rejection), Some(file)) = (&mut error, &self.file)
            && rejection.code == Some(ErrorCode::Unauthenticated)
        {
            let mut current = self.header.write();
            match Credentials::default().with_token_file(file).map(|credentials| header(&credentials)) {
                Ok(found) if found == *current => {}
                Ok(found) => {
                    *current = found;
                    self.rotations.fetch_add(1, Ordering::AcqRel);
                    tracing::info!(file = %file.display(), "loaded a new token");
                }
                // The file may be in the middle of being replaced.
                Err(unreadable) => {
                    rejection.message = format!("{}; {unreadable}", rejection.message);
                    rejection.retryable = true;
                }
            }
            rejection.retryable |= self.rotations() != rotations;
        }
        error
    }
}

fn header(credentials: &Credentials) -> Option<AsciiMetadataValue> {
    let mut value = AsciiMetadataValue::try_from(format!("Bearer {}", credentials.token()?.expose())).ok()?;
    value.set_sensitive(true);
    Some(value)
}
