//! A store's key settings, and the archive key once it is unwrapped.
//!
//! Invariant: a store with a key never reads or writes a plain object, except those that are
//! [always plain](crate::paths::is_always_plain). It uses one archive key for its whole life.

use futures::future::BoxFuture;
use tokio::sync::OnceCell;

use super::key_file::{Content, KeyFile, RECOVERY_NAME};
use super::key_source::WrappingKey;
use super::{ArchiveKey, ExpectedKeyId, KeySource, Secret, Wrapping};
use crate::descriptor::Descriptor;
use crate::{AccessProblem, Identity, Result, Store};

#[derive(Debug)]
pub(crate) struct Keyring {
    pub source: Option<KeySource>,
    pub expected: Option<ExpectedKeyId>,
    /// Set once the settings have been checked against the archive. It holds `None` for a plain archive.
    unlocked: OnceCell<Option<ArchiveKey>>,
}

impl Keyring {
    pub(crate) fn new(source: Option<KeySource>, expected: Option<ExpectedKeyId>) -> Self {
        Self { source, expected, unlocked: OnceCell::new() }
    }

    /// A keyring that assumes a plain archive without reading `archive.json` first.
    pub(crate) fn plain() -> Self {
        Self { source: None, expected: None, unlocked: OnceCell::from(None) }
    }

    /// The archive key, if it is in memory.
    pub(crate) fn cached(&self) -> Option<&ArchiveKey> {
        self.unlocked.get()?.as_ref()
    }

    /// Returns the archive key, or `None` for a plain archive. Only the first successful call sends requests.
    pub(crate) fn key<'a>(&'a self, store: &'a Store) -> BoxFuture<'a, Result<Option<&'a ArchiveKey>>> {
        let unlock = move || {
            Box::pin(async move {
                if self.source.is_some() || self.required_id().is_some() {
                    return self.unwrap(store, Descriptor::require(store).await?).await;
                }
                match Descriptor::read(store).await {
                    Ok(Some(descriptor)) => self.unwrap(store, descriptor).await,
                    Err(error) if !error.is_unreadable() => Err(error),
                    // The objects of a plain archive can be inspected without its `archive.json`.
                    _ => Ok(None),
                }
            })
        };
        Box::pin(async move { Ok(self.unlocked.get_or_try_init(unlock).await?.as_ref()) })
    }

    /// Checks a descriptor that was just read, and unwraps the archive key unless it is in memory.
    pub(crate) fn unlock<'a>(
        &'a self,
        store: &'a Store,
        descriptor: Descriptor,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.unlocked.get_or_try_init(|| self.unwrap(store, descriptor)).await?;
            self.check(store, descriptor)
        })
    }

    /// Checks a descriptor against the settings, and against the archive key in memory.
    pub(crate) fn check(&self, store: &Store, descriptor: Descriptor) -> Result<()> {
        let found = ExpectedKeyId(descriptor.key_id);
        if self.cached().is_some_and(|key| key.descriptor() != descriptor) {
            let reason = "archive.json was replaced while this process was using it; put the original back";
            return Err(AccessProblem::KeyIdMismatch.error(store, reason));
        }
        if let Some(expected) = self.expected.filter(|expected| *expected != found) {
            let reason = format!(
                "its key id is {found}, but {expected} was expected, so this is the wrong location or the \
                 archive was replaced. If you have moved the archive, set archive.key_id to the id that \
                 `duramen-archiver copy` printed"
            );
            return Err(AccessProblem::KeyIdMismatch.error(store, reason));
        }
        match (descriptor.key_id, &self.source) {
            (Some(_), None) => Err(AccessProblem::KeyMissing.error(
                store,
                "it is encrypted, and no key was given; set archive.key on a node, --key on a tool, or \
                 DURAMEN_ARCHIVE__KEY for both",
            )),
            (None, Some(_)) => Err(AccessProblem::NotEncrypted.error(
                store,
                "a key was given, but the archive is not encrypted; remove the key, and move the archive to an \
                 encrypted one with `duramen-archiver copy`",
            )),
            _ => Ok(()),
        }
    }

    /// Unwraps the archive key, even if it is in memory.
    pub(super) async fn unwrap(&self, store: &Store, descriptor: Descriptor) -> Result<Option<ArchiveKey>> {
        self.check(store, descriptor)?;
        let Some(source) = &self.source else { return Ok(None) };
        let key = source.load(store).await?;
        let found = Wrapping::find(store, &key, descriptor).await?.ok_or_else(|| {
            let reason = if key.has_name(RECOVERY_NAME) {
                format!("{source} is the recovery file of another archive or another copy")
            } else {
                format!(
                    "the key {source} does not open it; use a key that `duramen-archiver key list` shows, or the \
                     recovery file"
                )
            };
            AccessProblem::KeyWrong.error(store, reason)
        })?;
        Ok(Some(found))
    }

    /// Returns the descriptor for a new archive. With a key, this generates the archive key and stores its first wrapping, so a crash
    /// can't leave an archive that no key opens.
    pub(crate) fn describe_new<'a>(
        &'a self,
        store: &'a Store,
        identity: Identity,
    ) -> BoxFuture<'a, Result<Descriptor>> {
        Box::pin(async move {
            self.check_may_create(store)?;
            let Some(source) = &self.source else { return Ok(Descriptor { identity, key_id: None }) };
            let key = source.load_new(store).await?;
            let new = ArchiveKey { identity, secret: Secret::generate() };
            let wrapped = key.wrap(store, identity.archive, &new.secret).await?;
            Wrapping::write(store, new.id(), key.name(), &wrapped).await?;
            Ok(new.descriptor())
        })
    }

    /// Returns the descriptor that the configured key records, if that key is a recovery file.
    pub(crate) async fn recovered_descriptor(&self, store: &Store) -> Result<Option<Descriptor>> {
        let Some(source) = &self.source else { return Ok(None) };
        Ok(match source.load(store).await? {
            WrappingKey::File(KeyFile(Content::Recovery(key))) => Some(key.descriptor()),
            _ => None,
        })
    }

    /// Fails if an existing archive is expected, because a new one would have another key id.
    pub(super) fn check_may_create(&self, store: &Store) -> Result<()> {
        if let Some(id) = self.required_id() {
            let reason = format!(
                "an archive with the key id {id} was expected, but the location is empty; check the URL, or \
                 remove archive.key_id to create a new archive"
            );
            return Err(AccessProblem::KeyIdMismatch.error(store, reason));
        }
        Ok(())
    }

    fn required_id(&self) -> Option<super::KeyId> {
        self.cached().map(ArchiveKey::id).or_else(|| self.expected?.0)
    }
}
