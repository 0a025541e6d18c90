//! The crate's error type. An error names the operation, the object and the archive, and suggests a fix.

use std::fmt;
use std::sync::Arc;

use duramen_types::{BranchName, ClusterId, DecodeError, Index, ShardId, counted};

use crate::{AccessProblem, Owner};

/// The result type of archive operations.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The kind of store request that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Operation {
    Create,
    Read,
    Stat,
    List,
    Delete,
}

impl Operation {
    /// A stable name for logs and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Read => "read",
            Self::Stat => "stat",
            Self::List => "list",
            Self::Delete => "delete",
        }
    }
}

/// The context of a store error: the operation, the key and the archive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct At {
    pub operation: Operation,
    /// The key below the archive's prefix.
    pub key: Box<str>,
    /// The archive's URL as the user gave it, without secrets.
    pub url: Arc<str>,
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot {} {:?} in {}", self.operation.name(), self.key, self.url)
    }
}

/// The error type of archive operations.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    #[error("{0}: the object does not exist")]
    Missing(At),
    #[error("{0}: an object from another writer already exists at that key")]
    Exists(At),
    #[error("{at}: permission denied: {} ({reason})", denied_hint(.at.operation, .reason))]
    Denied { at: At, reason: String },
    #[error("{0}: the bucket or container does not exist; create it, or correct the archive URL")]
    NoBucket(At),
    /// Also used for most kinds of [`AccessProblem`].
    #[error("{}", no_credentials(.at, .reason))]
    NoCredentials { at: At, reason: String },
    /// The credential provider or the KMS did not respond. No request was sent to the store.
    #[error("{}", no_credentials_now(.at, *.attempts, .reason))]
    NoCredentialsNow { at: At, attempts: u32, reason: String },
    #[error(
        "{at}: the object store is throttling requests ({}): {reason}; if this continues, raise the store's request limit or archive \
         less often",
        counted(.attempts, "attempt")
    )]
    Throttled { at: At, attempts: u32, reason: String },
    #[error(
        "{at}: the object store is not available ({}): {reason}; check the endpoint and the network",
        counted(.attempts, "attempt")
    )]
    Unavailable { at: At, attempts: u32, reason: String },
    /// The store rejected the request, or its TLS certificate is not trusted.
    #[error("{at}: {}", rejection(.reason))]
    Refused { at: At, reason: String },
    #[error("{at}: the object store does not support this request: {reason}{}", unsupported_hint(.at.operation))]
    Unsupported { at: At, reason: String },
    #[error("{at}: the object has {found} bytes instead of {expected}, so it was truncated or replaced")]
    WrongSize { at: At, expected: u64, found: u64 },
    #[error("{at}: the object has {size} bytes, but the limit for this kind of object is {limit}")]
    TooLarge { at: At, size: u64, limit: u64 },
    #[error(
        "{0}: the data that was read back differs from the data that was written; the object store or the network is corrupting data"
    )]
    AlteredInStore(At),
    /// The object's contents do not match its key. It is corrupt, or another program wrote it.
    #[error("object {key:?} in {url} is corrupt: {source}")]
    Damaged { key: Box<str>, url: Arc<str>, source: DecodeError },
    /// The object is of a format version that this release does not know.
    #[error("{}", newer(.key, .url, .reason))]
    Newer { key: Box<str>, url: Arc<str>, reason: DecodeError },
    /// The object uses a feature that this release does not implement.
    #[error("object {key:?} in {url} uses {feature}, which this release cannot read; use a newer release")]
    NotSupported { key: Box<str>, url: Arc<str>, feature: &'static str },
    #[error("invalid configuration for the archive {url}: {}", .problems.join("; "))]
    Config { url: Arc<str>, problems: Vec<String> },
    #[error("there is no archive at {url} (archive.json was not found); check the URL and its prefix{}", mount_hint(.url))]
    NoArchive { url: Arc<str> },
    #[error(
        "archive.json is missing from {url}, although {found} exists; put it back from a copy of the archive, or run \
         `duramen-archiver rebuild-identity`. Don't restart any node before that"
    )]
    MissingIdentity { url: Arc<str>, found: Box<str> },
    #[error(
        "cannot create an archive at {url}, because it is not empty (it has {found:?} and no archive.json); choose an empty prefix"
    )]
    NotEmpty { url: Arc<str>, found: String },
    #[error(
        "the archive {url} was created with {found} shards, but this cluster has {expected}. For a new data directory, remove \
         cluster.shards; an existing one with a different shard count needs its own archive"
    )]
    ShardCount { url: Arc<str>, expected: u16, found: u16 },
    #[error(
        "the archive {url} has no branch {branch} (its branches: {}). If the branch used to exist, put branches/{branch}.json back from \
         a copy of the archive",
        join_names(.known)
    )]
    UnknownBranch { url: Arc<str>, branch: BranchName, known: Vec<BranchName> },
    #[error("branch {branch} already exists in {url}; choose another name")]
    BranchExists { url: Arc<str>, branch: BranchName },
    #[error("{}", owned(.url, .branch, *.owner, *.us))]
    Owned { url: Arc<str>, branch: BranchName, owner: ClusterId, us: ClusterId },
    /// Another writer committed the manifest first. Refresh the manifest log and upload again from its new end.
    #[error(
        "another writer committed {key:?} in {url} first; the upload must be repeated from the new end of the archive"
    )]
    Lost { key: Box<str>, url: Arc<str> },
    /// The rows to commit do not continue the archived history. Archiving of the shard stops.
    #[error("shard {shard} of branch {branch} cannot be continued at index {end}: {reason}")]
    Discontinuous { branch: BranchName, shard: ShardId, end: Index, reason: String },
    /// A required manifest, page or index range is missing.
    #[error("the history of shard {shard} of branch {branch} has a gap: {reason}")]
    Gap { branch: BranchName, shard: ShardId, reason: String },
    /// A manifest is missing although a later one exists. The shard is unreadable past the missing manifest.
    #[error(
        "manifest {key:?} is missing from {url}, although the later manifest {later:?} exists; put it back from a copy of the archive. \
         If this bucket is a lagging replica, the manifest may still arrive"
    )]
    MissingManifest { key: Box<str>, later: Box<str>, url: Arc<str> },
    #[error("branch {branch} cannot be created: {reason}")]
    BadCut { branch: BranchName, reason: String },
}

/// The message of an [`AccessProblem`], if `key` is the code of one.
fn access_message(key: &str, url: &str, reason: &str) -> Option<String> {
    AccessProblem::from_code(key).map(|_| format!("cannot use the archive at {url} ({key}): {reason}"))
}

fn no_credentials(at: &At, reason: &str) -> String {
    access_message(&at.key, &at.url, reason).unwrap_or_else(|| {
        format!(
            "{at}: no usable credentials: {reason}; fix that source, or provide credentials through AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, AWS_PROFILE, a web identity, or a container or instance role. If the URL has `profile`, only that \
             profile counts. For a public bucket, set `anonymous`"
        )
    })
}

fn no_credentials_now(at: &At, attempts: u32, reason: &str) -> String {
    access_message(&at.key, &at.url, reason).unwrap_or_else(|| {
        let attempts = counted(attempts, "attempt");
        format!(
            "{at}: credentials are temporarily unavailable ({attempts}): {reason}; if this continues, \
             check the credential source"
        )
    })
}

fn owned(url: &str, branch: &BranchName, owner: ClusterId, us: ClusterId) -> String {
    if owner == Owner::KEPT {
        return format!(
            "branch {branch} of {url} keeps a point in time, which a node would change; read it with `duramen-restore export`, or start \
             the node on a copy from `duramen-restore hydrate --copy --branch {branch} --latest --to DIR`"
        );
    }
    if us == Owner::KEPT {
        return format!(
            "branch {branch} of {url} can't be kept, because cluster {owner} has already started on it; choose another name"
        );
    }
    format!(
        "branch {branch} of {url} is written by cluster {owner}, but this node belongs to cluster {us}. If that cluster's data was \
         lost, restore it with `duramen-restore hydrate --to DIR --latest`. If that cluster is still running, create a separate branch \
         for this node with `duramen-restore branch`"
    )
}

fn newer(key: &str, url: &str, reason: &DecodeError) -> String {
    match reason {
        DecodeError::Invalid { reason, .. } => access_message(key, url, reason),
        _ => None,
    }
    .unwrap_or_else(|| format!("object {key:?} in {url} was written by a newer release: {reason}"))
}

/// Returns an extra hint for a `file:` archive, whose directory may be empty because its file system is not mounted.
fn mount_hint(url: &str) -> &'static str {
    if url.starts_with("file:") { ", and that the file system is mounted" } else { "" }
}

impl Error {
    /// Returns the problem with the archive's key or location, if that is the cause.
    pub fn access_problem(&self) -> Option<AccessProblem> {
        match self {
            Self::NoCredentials { at, .. } | Self::NoCredentialsNow { at, .. } => {
                AccessProblem::from_code(&at.key)
            }
            Self::Newer { key, .. } => AccessProblem::from_code(key),
            _ => None,
        }
    }

    /// Returns whether the same call may succeed later without operator action.
    pub const fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Throttled { .. }
                | Self::Unavailable { .. }
                | Self::NoCredentialsNow { .. }
                | Self::Lost { .. }
        )
    }

    /// Returns whether the error shows that stored data is corrupt, missing or replaced. A failure to query the store, for any reason, does
    /// not count.
    pub const fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Missing(_)
                | Self::WrongSize { .. }
                | Self::TooLarge { .. }
                | Self::Damaged { .. }
                | Self::AlteredInStore(_)
                | Self::Gap { .. }
                | Self::MissingManifest { .. }
                | Self::MissingIdentity { .. }
                | Self::Discontinuous { .. }
        )
    }

    /// Returns whether the data is permanently unreadable, because it is corrupt or needs a newer release.
    pub(crate) const fn is_unreadable(&self) -> bool {
        self.is_damage() || self.is_newer()
    }

    /// Returns whether an object needs a newer release.
    pub const fn is_newer(&self) -> bool {
        matches!(self, Self::Newer { .. } | Self::NotSupported { .. })
    }

    /// Returns whether the error proves that this is not the requested archive, or that this release cannot use it.
    ///
    /// Other errors prove no such thing. A rejected request, a wrong access key, clock skew, an outage or a malformed response may all be
    /// temporary.
    pub const fn is_wrong_archive(&self) -> bool {
        matches!(
            self,
            Self::NoBucket(_)
                | Self::NoArchive { .. }
                | Self::NotEmpty { .. }
                | Self::ShardCount { .. }
                | Self::UnknownBranch { .. }
                | Self::Owned { .. }
                | Self::Newer { .. }
                | Self::NotSupported { .. }
                | Self::Config { .. }
        )
    }

    /// Returns whether the store rejected the credentials themselves, so that different credentials might work.
    pub(crate) fn is_about_credentials(&self) -> bool {
        matches!(self, Self::Denied { reason, .. } if any_word(reason, is_about_credentials))
    }

    /// Returns whether the call may have changed the archive despite failing.
    pub const fn may_have_had_effect(&self) -> bool {
        match self {
            Self::Throttled { at, .. } | Self::Unavailable { at, .. } => {
                matches!(at.operation, Operation::Create | Operation::Delete)
            }
            Self::AlteredInStore(_) => true,
            _ => false,
        }
    }

    /// The key of the object that is missing, corrupt or of a newer format.
    pub fn object(&self) -> Option<&str> {
        match self {
            Self::Missing(at)
            | Self::AlteredInStore(at)
            | Self::WrongSize { at, .. }
            | Self::TooLarge { at, .. } => Some(&at.key),
            Self::Damaged { key, .. }
            | Self::NotSupported { key, .. }
            | Self::Newer { key, .. }
            | Self::MissingManifest { key, .. } => Some(key),
            _ => None,
        }
    }

    /// Returns whether the requested object does not exist.
    pub const fn is_missing(&self) -> bool {
        matches!(self, Self::Missing(_))
    }
}

/// Returns whether a store's error code means that the credentials are invalid, as opposed to lacking a permission.
pub(crate) fn is_about_credentials(code: &str) -> bool {
    matches!(
        code,
        "InvalidAccessKeyId"
            | "SignatureDoesNotMatch"
            | "InvalidToken"
            | "InvalidTokenId"
            | "ExpiredToken"
            | "ExpiredTokenException"
            | "TokenRefreshRequired"
            | "InvalidClientTokenId"
            | "UnrecognizedClientException"
            | "AuthenticationFailed"
            | "InvalidAuthenticationInfo"
    )
}

/// Returns whether a store's response says that an immutability policy, a retention policy or a legal hold protects the object.
pub(crate) fn is_lock(response: &str) -> bool {
    // An item of an Azure batch has no code, only a reason such as "the blob is immutable due to a policy".
    any_word(response, |word| {
        word.starts_with("BlobImmutableDueTo")
            || matches!(word, "RetentionPolicyNotMet" | "ObjectUnderActiveHold")
    }) || response.contains("is immutable due to")
}

/// Returns whether any word of `reason` satisfies the predicate. The store's error code is one of those words.
fn any_word(reason: &str, predicate: impl Fn(&str) -> bool) -> bool {
    reason.split(|c: char| !c.is_ascii_alphanumeric()).any(predicate)
}

/// The hint for a denial that is not in the format of the service.
pub(crate) const PROXY_HINT: &str =
    "a proxy or firewall seems to block the request; check its rules, the endpoint, HTTPS_PROXY and NO_PROXY";

/// Returns the hint for a permission error with this reason.
fn denied_hint(operation: Operation, reason: &str) -> &'static str {
    if any_word(reason, |word| word.starts_with("ExpiredToken")) {
        "the session token has expired; get new credentials, and update AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, \
         or the profile's credentials file"
    } else if any_word(reason, is_about_credentials) {
        "the object store does not accept the credentials; check the access key, secret key and session token in AWS_ACCESS_KEY_ID, \
         AWS_SECRET_ACCESS_KEY and AWS_SESSION_TOKEN, or in the credential source that you use. If the URL has `profile`, only that \
         profile counts"
    } else if any_word(reason, |word| word == "RequestTimeTooSkewed") {
        "this machine's clock differs too much from the object store's; correct this machine's clock"
    } else if reason.to_ascii_lowercase().contains("<html") {
        PROXY_HINT
    } else {
        permission_hint(operation)
    }
}

/// The start of the reason in an [`Error::Refused`] for a failed TLS handshake. The enum is released, so it can't get a new variant.
pub(crate) const UNTRUSTED_CERTIFICATE: &str = "the object store's TLS certificate is not trusted";

fn rejection(reason: &str) -> String {
    if reason.starts_with(UNTRUSTED_CERTIFICATE) {
        return reason.to_owned();
    }
    format!("the object store rejected the request: {reason}{}", rejected_hint(reason))
}

/// Returns the hint to append to the message of a rejected request, or an empty string.
fn rejected_hint(reason: &str) -> &'static str {
    if is_lock(reason) {
        "; a retention policy or a legal hold protects the object, so it can be deleted only after that has ended"
    } else if any_word(reason, |word| matches!(word, "InvalidObjectState" | "BlobArchived")) {
        "; the object is in a storage class that can't be read immediately, so restore it from that class, and remove the lifecycle \
         rule that moves objects under this prefix"
    } else if reason.contains("redirect") || any_word(reason, |word| word == "PermanentRedirect") {
        "; set the bucket's region"
    } else {
        ""
    }
}

const fn unsupported_hint(operation: Operation) -> &'static str {
    match operation {
        Operation::Create => {
            "; an archive needs create-only PUT (`If-None-Match: *`), which Amazon S3, MinIO, gs://, az:// and local directories support"
        }
        _ => "",
    }
}

const fn permission_hint(operation: Operation) -> &'static str {
    match operation {
        Operation::Create => "grant s3:PutObject on the prefix (or write permission on the directory)",
        Operation::Read | Operation::Stat => {
            "grant s3:GetObject on the prefix and s3:ListBucket on the bucket (or read permission on the directory). Without \
             s3:ListBucket, S3 also reports a missing object as denied"
        }
        Operation::List => "grant s3:ListBucket on the bucket (or read permission on the directory)",
        Operation::Delete => {
            "deleting needs credentials with s3:DeleteObject on the prefix (or write permission on the directory), and no retention \
             policy may protect the object"
        }
    }
}

fn join_names(branches: &[BranchName]) -> String {
    if branches.is_empty() {
        return "none".to_owned();
    }
    branches.iter().map(BranchName::as_str).collect::<Vec<_>>().join(", ")
}
