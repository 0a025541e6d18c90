//! Where the user's key is, and how it wraps and unwraps an archive key.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use duramen_types::ArchiveId;
use parking_lot::Mutex;

use super::key_command::KeyCommand;
use super::key_file::{Content, InvalidKeyFile, parse_secret};
use super::{KeyFile, Secret, cobblestone};
use crate::store::kms::{KeyArn, KmsKey};
use crate::{AccessProblem, Blocking, Result, Store};

/// The value of `archive.key`: `file:PATH`, `aws-kms:ARN` or `command:PROGRAM ARGUMENTS`.
#[derive(Debug, Clone)]
pub struct KeySource(Provider);

#[derive(Debug, Clone)]
enum Provider {
    File(Arc<KeyPath>),
    Kms(KeyArn),
    Command(Arc<KeyCommand>),
    Memory(KeyFile),
}

#[derive(Debug)]
struct KeyPath {
    path: PathBuf,
    /// The content, if the path is a pipe or a device, which can be read only once.
    piped: Mutex<Option<Result<KeyFile, InvalidKeyFile>>>,
}

impl KeyPath {
    fn read(&self) -> std::io::Result<Result<KeyFile, InvalidKeyFile>> {
        let mut piped = self.piped.lock();
        if let Some(content) = &*piped {
            return Ok(content.clone());
        }
        let is_regular = self.path.metadata()?.is_file();
        let content = KeyFile::decode(duramen_text::encoding::read_small_bytes(&self.path)?);
        if !is_regular {
            *piped = Some(content.clone());
        }
        Ok(content)
    }
}

/// Why the text of a key source is invalid. The message never quotes the value, which may be a key that was pasted by mistake.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidKeySource {
    #[error("the key must be file:PATH, aws-kms:ARN or command:PROGRAM ARGUMENTS")]
    Provider,
    #[error(
        "file: must be followed by the path of a key file, and command: by a program, and not by the key itself"
    )]
    Pasted,
    #[error(
        "a KMS alias can be pointed at another key; use the key's own ARN, which `aws kms describe-key` shows"
    )]
    Alias,
    #[error("a KMS key must be written as aws-kms:arn:aws:kms:REGION:ACCOUNT:key/ID")]
    Arn,
    #[error("command: must be followed by a program and its arguments, with balanced quotes")]
    Command,
    #[error("a key command runs without a shell; put a pipeline or a redirection in a script")]
    Shell,
}

impl FromStr for KeySource {
    type Err = InvalidKeySource;

    fn from_str(text: &str) -> Result<Self, InvalidKeySource> {
        match text.trim().split_once(':') {
            // A path can look like base64 without padding.
            Some(("file", text))
                if parse_secret(text).is_some() && (text.ends_with('=') || !text.contains('/')) =>
            {
                Err(InvalidKeySource::Pasted)
            }
            Some(("file", path)) if !path.is_empty() => {
                Ok(Self(Provider::File(Arc::new(KeyPath { path: path.into(), piped: Mutex::default() }))))
            }
            Some(("aws-kms", arn)) if arn.contains("alias/") => Err(InvalidKeySource::Alias),
            Some(("aws-kms", arn)) => {
                KeyArn::parse(arn).map(|arn| Self(Provider::Kms(arn))).ok_or(InvalidKeySource::Arn)
            }
            Some(("command", text)) => Ok(Self(Provider::Command(Arc::new(KeyCommand::parse(text)?)))),
            _ => Err(InvalidKeySource::Provider),
        }
    }
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Provider::File(file) => write!(f, "file:{}", file.path.display()),
            Provider::Kms(arn) => arn.fmt(f),
            Provider::Command(command) => write!(f, "command:{}", command.text),
            Provider::Memory(file) => file.fmt(f),
        }
    }
}

impl KeySource {
    /// A key that the caller holds in memory. The bytes must be random.
    pub fn from_bytes(key: [u8; 32]) -> Self {
        Self(Provider::Memory(KeyFile(Content::Key(Secret::new(key)))))
    }

    /// The path of a `file:` key.
    pub fn path(&self) -> Option<&Path> {
        match &self.0 {
            Provider::File(file) => Some(&file.path),
            Provider::Kms(_) | Provider::Command(_) | Provider::Memory(_) => None,
        }
    }

    pub(super) const fn is_command(&self) -> bool {
        matches!(self.0, Provider::Command(_))
    }

    /// Loads a key that will encrypt. A command runs twice, because one that generates a key would leave the archive unreadable.
    pub(super) async fn load_new(&self, store: &Store) -> Result<WrappingKey> {
        let key = self.load(store).await?;
        if self.is_command() && self.load(store).await?.name() != key.name() {
            return Err(AccessProblem::KeyWrong.error(
                store,
                format!("`{self}` prints another key each time; it must fetch or decrypt a stored key"),
            ));
        }
        Ok(key)
    }

    /// Reads the file or the AWS settings, or runs the command. Only a pipe is cached, so a key check sees what a restart would see.
    pub(super) async fn load(&self, store: &Store) -> Result<WrappingKey> {
        let file = match &self.0 {
            Provider::File(file) => Arc::clone(file),
            Provider::Kms(arn) => return Ok(WrappingKey::Kms(KmsKey::open(arn.clone(), store).await?)),
            Provider::Command(command) => {
                let printed = Box::pin(command.run()).await;
                return printed
                    .map(WrappingKey::File)
                    .map_err(|error| error.problem().error(store, format!("`{self}` {error}")));
            }
            Provider::Memory(file) => return Ok(WrappingKey::File(file.clone())),
        };
        let read = Blocking::for_current_runtime().run(move || file.read()).await;
        let content = read.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            AccessProblem::KeyMissing.error(
                store,
                format!("cannot read the key {self}: {error}; check the path and its permissions"),
            )
        })?;
        content.map(WrappingKey::File).map_err(|error| {
            AccessProblem::KeyWrong.error(store, format!("{self} is not a valid key: {error}"))
        })
    }
}

pub(super) enum WrappingKey {
    File(KeyFile),
    Kms(KmsKey),
}

impl WrappingKey {
    /// The public name by which wrappings refer to this key.
    pub(super) fn name(&self) -> String {
        match self {
            Self::File(file) => file.to_string(),
            Self::Kms(key) => key.arn.to_string(),
        }
    }

    pub(super) fn has_name(&self, name: &str) -> bool {
        name == self.name() || matches!(self, Self::Kms(key) if key.arn.is_replica_of(name))
    }

    /// Wraps a secret, and checks that the result can be unwrapped. A key policy may allow only one direction.
    pub(super) async fn wrap(&self, store: &Store, archive: ArchiveId, secret: &Secret) -> Result<Vec<u8>> {
        let wrapped = match self {
            Self::File(KeyFile(Content::Key(key))) => {
                cobblestone::encrypt(key, &context(archive), &[secret.expose()]).concat()
            }
            Self::File(KeyFile(Content::Recovery(_))) => {
                let reason = "a recovery file only opens the archive that it came from; use a key file or a KMS key here";
                return Err(AccessProblem::KeyWrong.error(store, reason));
            }
            Self::Kms(key) => key.encrypt(store, archive, secret).await?,
        };
        match self.unwrap(store, archive, &wrapped).await? {
            Some(unwrapped) if unwrapped.expose() == secret.expose() => Ok(wrapped),
            _ => {
                Err(AccessProblem::KeyWrong
                    .error(store, format!("{} can't decrypt its own output", self.name())))
            }
        }
    }

    /// Returns `None` if the bytes were not wrapped by this key for this archive.
    pub(super) async fn unwrap(
        &self,
        store: &Store,
        archive: ArchiveId,
        wrapped: &[u8],
    ) -> Result<Option<Secret>> {
        match self {
            Self::File(KeyFile(Content::Key(key))) => {
                Ok(cobblestone::decrypt(key, &context(archive), wrapped).ok().and_then(Secret::from_vec))
            }
            Self::File(KeyFile(Content::Recovery(_))) => Ok(None),
            Self::Kms(key) => key.decrypt(store, archive, wrapped).await,
        }
    }
}

fn context(archive: ArchiveId) -> Vec<u8> {
    [&b"duramen key wrapping"[..], archive.as_bytes()].concat()
}
