//! The error type of the binary decoders.

/// The bytes are not valid in the format that they were decoded as.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The input ends before the value does.
    #[error("{what} is truncated: expected {needed} more bytes at byte {at}")]
    Truncated { what: &'static str, at: usize, needed: usize },
    /// Bytes are left over after the value.
    #[error("{what} has {extra} unexpected bytes after its end")]
    Trailing { what: &'static str, extra: usize },
    /// A field holds a value that the format does not allow.
    #[error("{what} is invalid: {reason}")]
    Invalid { what: &'static str, reason: String },
    /// A checksum does not match the bytes it covers.
    #[error("{what} fails its checksum: stored {stored:#010x}, computed {computed:#010x}")]
    Checksum { what: &'static str, stored: u32, computed: u32 },
    /// The format version is newer than this release supports.
    #[error(
        "{what} has format version {found}, but this release only reads versions up to {supported}; use a newer release"
    )]
    Version { what: &'static str, found: u32, supported: u32 },
    /// A value is larger than its limit.
    #[error("{what} has size {size}, which exceeds the limit of {limit}")]
    TooLarge { what: &'static str, size: u64, limit: u64 },
}

impl DecodeError {
    /// Creates a [`DecodeError::Invalid`] from the name of the format or field and a reason.
    pub fn invalid(what: &'static str, reason: impl Into<String>) -> Self {
        Self::Invalid { what, reason: reason.into() }
    }
}
