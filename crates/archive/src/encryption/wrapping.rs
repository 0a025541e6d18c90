//! `_keys/{id}`: the archive key, encrypted with one of the user's keys. Wrappings are only ever added.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use duramen_types::{DecodeError, HybridTime};
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::key_file::Content;
use super::key_source::WrappingKey;
use super::{ArchiveKey, KeyFile, KeyId};
use crate::descriptor::Descriptor;
use crate::document::Document;
use crate::paths::{self, DocumentKey};
use crate::{AccessProblem, FormatError, Result, Store};

const DOCUMENT: Document = Document { format: "duramen-key", oldest: 1, version: 1 };
const MAX_OBJECT_BYTES: u64 = 16 << 10;
const MAX_NAME_BYTES: usize = 256;
/// This is not valid base64, so every release skips the object when it looks for the archive key.
const RETIRED: &str = "(retired)";

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Wrapping {
    pub(super) key_id: KeyId,
    /// The public name of the wrapping key. It is only compared and displayed, and never used as an address.
    pub(super) key: String,
    pub(super) created: HybridTime,
    /// Base64. It is empty in the record of an exported recovery file, and [`RETIRED`] in the record of a retirement.
    wrapped: String,
}

impl Wrapping {
    pub(super) async fn write(store: &Store, key_id: KeyId, key: String, wrapped: &[u8]) -> Result<()> {
        Self::append(store, key_id, key, BASE64_STANDARD.encode(wrapped)).await
    }

    pub(super) async fn write_retirement(store: &Store, key_id: KeyId, key: String) -> Result<()> {
        Self::append(store, key_id, key, RETIRED.to_owned()).await
    }

    pub(super) fn is_retirement(&self) -> bool {
        self.wrapped == RETIRED
    }

    async fn append(store: &Store, key_id: KeyId, key: String, wrapped: String) -> Result<()> {
        // The order of the objects decides which keys count, so it must not depend on this machine's clock.
        let earlier: Vec<_> = Self::each(store).try_collect().await?;
        let times = earlier.into_iter().filter_map(|(_, wrapping)| Some(wrapping?.created.next()));
        let created = times.fold(store.clock().now(), HybridTime::max);
        let wrapping = Self { key_id, key, created, wrapped };
        let id = Uuid::from_bytes(store.random().bytes16());
        store.create_document(&DocumentKey::Wrapping(id), DOCUMENT.encode(&wrapping)).await?;
        duramen_failpoint::reached_named("key.wrapped");
        Ok(())
    }

    /// Returns the path of each object in `_keys/`, with its content if that is a readable wrapping.
    pub(super) fn each(store: &Store) -> BoxStream<'_, Result<(String, Option<Self>)>> {
        let objects = store.list(paths::KEYS, None).and_then(move |object| async move {
            let Some(key) = DocumentKey::parse(&object.path) else { return Ok((object.path, None)) };
            match store.read_document(&key, MAX_OBJECT_BYTES, Self::decode).await {
                Err(error) if error.is_unreadable() => Ok((object.path, None)),
                read => Ok((object.path, read?)),
            }
        });
        objects.boxed()
    }

    /// Returns the archive key if `key` opens the archive. Invalid objects and the leftovers of a lost creation race are skipped.
    pub(super) async fn find(
        store: &Store,
        key: &WrappingKey,
        descriptor: Descriptor,
    ) -> Result<Option<ArchiveKey>> {
        let is_right = |found: &ArchiveKey| found.descriptor() == descriptor;
        if let WrappingKey::File(KeyFile(Content::Recovery(found))) = key {
            return Ok(Some(found.clone()).filter(is_right));
        }
        let identity = descriptor.identity;
        let mut wrappings = Self::each(store);
        let mut denial = None;
        while let Some((_, wrapping)) = wrappings.try_next().await? {
            let wrapping =
                wrapping.filter(|found| Some(found.key_id) == descriptor.key_id && key.has_name(&found.key));
            let Some(wrapped) = wrapping.and_then(|found| BASE64_STANDARD.decode(found.wrapped).ok()) else {
                continue;
            };
            match key.unwrap(store, identity.archive, &wrapped).await {
                Ok(secret) => {
                    if let Some(found) = secret.map(|secret| ArchiveKey { identity, secret }).filter(is_right)
                    {
                        return Ok(Some(found));
                    }
                }
                // The KMS may have rejected only this ciphertext.
                Err(error) if error.access_problem() == Some(AccessProblem::KeyDenied) => {
                    denial = Some(error)
                }
                Err(error) => return Err(error),
            }
        }
        denial.map_or(Ok(None), Err)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, FormatError> {
        let wrapping: Self = DOCUMENT.decode(bytes)?;
        if wrapping.key.len() > MAX_NAME_BYTES || !wrapping.key.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(DecodeError::invalid(DOCUMENT.format, "the name of its key is invalid").into());
        }
        Ok(wrapping)
    }
}
