//! Verifies the content of segments and snapshots against their manifests.

use std::sync::Arc;

use bytes::Bytes;
use duramen_archive::{BytesSource, ObjectKey, RangeSource, Snapshot, SnapshotRow, ViewRow};
use duramen_types::{BranchName, Hash, Index};

use super::ShardWalk;
use crate::Result;

/// Larger segments are read in chunks, twice: once for their hash and once for their content.
const MAX_IN_MEMORY_BYTES: u64 = 64 << 20;
const READ_CHUNK_BYTES: u64 = 8 << 20;

impl ShardWalk<'_> {
    /// Verifies one segment and its manifest row. Returns whether the segment is intact.
    ///
    /// A full verification also compares the snapshots `inside` a merged segment with the replayed state.
    pub(super) async fn segment(
        &mut self,
        key: &ObjectKey,
        row: &ViewRow,
        manifest: &ObjectKey,
        inside: &[SnapshotRow],
    ) -> Result<bool> {
        let context = self.context;
        let prefetched = self.prefetch.take(row).await?;
        if !context.is_full() {
            let checked = async {
                let (length, source): (_, Arc<dyn RangeSource>) = match prefetched {
                    Some(object) => {
                        (object.len() as u64, Arc::new(BytesSource::new(key.to_string(), object)))
                    }
                    None => (context.store.size(key).await?, row.source(&context.store)),
                };
                if length != row.row.bytes {
                    return Ok(Some(length));
                }
                let reader = row.open_from(source, context.identity.archive).await?;
                reader.verify_structure().await?;
                self.filters(&reader, row, manifest).await.map(|()| None)
            };
            return match context.absorb_segment(key, checked.await)? {
                None => Ok(false),
                Some(Some(length)) => {
                    context
                        .add_finding(key, format!("wrong size: {length} bytes instead of {}", row.row.bytes));
                    Ok(false)
                }
                Some(None) => {
                    context.count_object(row.row.bytes);
                    Ok(true)
                }
            };
        }
        let Some((source, hash)) = self.load(key, row, prefetched).await? else { return Ok(false) };
        context.count_object(row.row.bytes);
        if hash != row.row.hash {
            context
                .add_finding(key, format!("its hash is {hash}, but its manifest expects {}", row.row.hash));
        }
        let verified = async {
            let reader = row.open_from(source, context.identity.archive).await?;
            reader.verify_full().await?;
            self.filters(&reader, row, manifest).await.map(|()| reader)
        };
        let Some(reader) = context.absorb_segment(key, verified.await)? else { return Ok(false) };
        for snapshot in inside.iter().map(Some).chain([None]) {
            let end = snapshot.map_or(row.visible.end, |snapshot| snapshot.index);
            match context.absorb_segment(key, self.replay.apply(&reader, &(row.visible.start..end)).await)? {
                Some(Ok(())) => {}
                Some(Err(problem)) => {
                    context.add_finding(key, problem);
                    return Ok(false);
                }
                None => return Ok(false),
            }
            if let Some(snapshot) = snapshot {
                self.snapshot(&row.branch, snapshot, manifest, end).await?;
            }
        }
        self.entries(row, manifest);
        Ok(hash == row.row.hash)
    }

    /// Returns a source of the object's bytes, and the hash of the whole object.
    async fn load(
        &self,
        key: &ObjectKey,
        row: &ViewRow,
        prefetched: Option<Bytes>,
    ) -> Result<Option<(Arc<dyn RangeSource>, Hash)>> {
        let bytes = row.row.bytes;
        let context = self.context;
        if bytes <= MAX_IN_MEMORY_BYTES {
            let object = match prefetched {
                Some(object) => Ok(object),
                None => context.store.get(key, MAX_IN_MEMORY_BYTES).await,
            };
            let Some(object) = context.absorb(key, object)? else { return Ok(None) };
            if u64::try_from(object.len()).ok() != Some(bytes) {
                context.add_finding(key, format!("wrong size: {} bytes instead of {bytes}", object.len()));
                return Ok(None);
            }
            let hash = Hash::from_bytes(blake3::hash(&object).into());
            return Ok(Some((Arc::new(BytesSource::new(key.to_string(), object)), hash)));
        }
        let mut hasher = blake3::Hasher::new();
        let mut at = 0_u64;
        while at < bytes {
            let end = bytes.min(at.saturating_add(READ_CHUNK_BYTES));
            let piece = context.store.get_range(key, at..end).await;
            let Some(piece) = context.absorb(key, piece)? else { return Ok(None) };
            hasher.update(&piece);
            at = end;
        }
        Ok(Some((row.source(&context.store), Hash::from_bytes(hasher.finalize().into()))))
    }

    /// Verifies one snapshot, and compares it with the replayed state if that is available. The walk has reached `position`.
    pub(super) async fn snapshot(
        &mut self,
        branch: &BranchName,
        row: &SnapshotRow,
        manifest: &ObjectKey,
        position: Index,
    ) -> Result<()> {
        let context = self.context;
        let key = row.key(branch, self.shard);
        if row.index < self.skip() {
            return Ok(());
        }
        if !context.is_full() {
            if let Some(bytes) = context.absorb(&key, context.store.size(&key).await)? {
                context.count_object(bytes);
                if bytes != row.bytes {
                    context.add_finding(&key, format!("wrong size: {bytes} bytes instead of {}", row.bytes));
                }
            }
            return Ok(());
        }
        let bytes = context.store.get(&key, duramen_archive::MAX_PUT_BYTES).await;
        let Some(bytes) = context.absorb(&key, bytes)? else { return Ok(()) };
        context.count_object(row.bytes);
        let hash = Hash::from_bytes(blake3::hash(&bytes).into());
        if hash != row.hash || u64::try_from(bytes.len()).ok() != Some(row.bytes) {
            context.add_finding(&key, format!("its hash is {hash}, but its manifest expects {}", row.hash));
        }
        let decoded = Snapshot::decode(&bytes).and_then(|snapshot| {
            snapshot.check(context.identity.archive, branch, self.shard, row).map(|()| snapshot)
        });
        let Some(snapshot) = context.decoded(&key, decoded.map_err(Into::into))? else { return Ok(()) };
        if snapshot.state.time() != row.time {
            let time = snapshot.state.time();
            let stated = row.time;
            context.add_finding(
                manifest,
                format!("gives {key} the time {stated}, but that snapshot has time {time}"),
            );
        }
        match self.replay.at(row.index) {
            Some(state) if *state == snapshot.state => {}
            Some(_) => {
                context.add_finding(&key, "its state differs from the result of replaying the history")
            }
            None if position == row.index => self.replay.resume(snapshot.state),
            None => {}
        }
        Ok(())
    }
}
