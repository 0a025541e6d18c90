//! Downloads the objects of a restore. Each is verified on arrival, and renamed into place only if it matches its manifest.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use duramen_archive::{Blocking, BranchView, ObjectKey, Outline, ReadAhead, Store, ViewRow, ViewSnapshot};
use duramen_failpoint::Point;
use duramen_types::{ArchiveId, Hash, Index, ShardId, counted};
use duramen_wal::datadir::DataDir;
use duramen_wal::durable::{self, Staged};
use duramen_wal::{Disk, File};
use futures::executor::block_on;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use tokio::sync::Mutex;

use super::{Details, HydrateOptions, MAX_PARALLELISM};
use crate::object::DiskSource;
use crate::{Error, Plan, Reach, Result, Step, plan};

/// The bytes fetched by one request.
const DOWNLOAD_CHUNK_BYTES: u64 = 8 << 20;
/// The bytes written by one system call. Writing a whole download chunk at once makes the kernel allocate and zero large blocks of memory,
/// which on a virtual machine took longer than the rest of the restore.
const WRITE_CHUNK_BYTES: usize = 128 << 10;
/// The size limit for an object that is downloaded into memory before its turn.
const MAX_PREFETCHED_BYTES: u64 = 256 << 10;
/// How many objects are prefetched for each unit of [`HydrateOptions::parallelism`].
const PREFETCHES_PER_DOWNLOAD: usize = 8;
/// The size limit for a metadata object that is copied into the outline.
const MAX_METADATA_BYTES: u64 = 64 << 20;
/// How often the progress in `restore.json` is updated.
const PROGRESS_SAVE_INTERVAL: Duration = Duration::from_secs(2);

/// Totals of the objects that were downloaded and of those that were already present.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FetchTotals {
    pub fetched: Reach,
    pub present: Reach,
}

/// An object that the restore needs.
enum NeededObject {
    Segment(ViewRow),
    Snapshot(ViewSnapshot),
}

impl NeededObject {
    fn key(&self) -> ObjectKey {
        match self {
            Self::Segment(row) => row.key(),
            Self::Snapshot(snapshot) => snapshot.key(),
        }
    }

    fn bytes(&self) -> u64 {
        match self {
            Self::Segment(row) => row.row.bytes,
            Self::Snapshot(snapshot) => snapshot.row.bytes,
        }
    }

    fn reach(&self) -> Reach {
        let (segments, snapshots) = match self {
            Self::Segment(_) => (1, 0),
            Self::Snapshot(..) => (0, 1),
        };
        Reach { segments, snapshots, bytes: self.bytes() }
    }
}

/// The nearest copy of a needed object.
enum Location {
    /// An earlier run has downloaded and verified it.
    Disk,
    /// The object is prefetched, but not verified.
    Memory(Bytes),
    Archive,
}

/// Downloads every object that the restore position needs into `hydrated/`.
pub(super) async fn fetch(
    view: &BranchView,
    dir: &DataDir,
    details: &Details,
    options: &HydrateOptions,
) -> Result<FetchTotals> {
    let total = details.plan.reach.unwrap_or_default();
    options.observer.tell(Step::Planned { objects: total.objects(), bytes: total.bytes });
    let downloader = Downloader {
        store: view.store().clone(),
        archive: view.identity().archive,
        disk: Arc::clone(dir.disk()),
        hydrated: dir.hydrated(),
        options,
        dir,
        details,
        progress: Mutex::new((FetchTotals::default(), view.store().clock().monotonic())),
        synced_dirs: Mutex::default(),
    };
    let wanted = wanted(view, &details.plan).await?;
    let parallelism = options.parallelism.clamp(1, MAX_PARALLELISM);
    let store = view.store().clone();
    let disk = Arc::clone(dir.disk());
    let hydrated = dir.hydrated();
    let on = options.blocking;
    let requests = wanted.map_ok(move |wanted| {
        let store = store.clone();
        let disk = Arc::clone(&disk);
        let path = hydrated.join(wanted.key().to_string());
        async move {
            let location = if is_present(on, &disk, &path, wanted.bytes()).await? {
                Location::Disk
            } else if wanted.bytes() <= MAX_PREFETCHED_BYTES {
                Location::Memory(store.get_range(&wanted.key(), 0..wanted.bytes()).await?)
            } else {
                Location::Archive
            };
            Ok((wanted, location))
        }
    });
    ReadAhead::up_to(parallelism * PREFETCHES_PER_DOWNLOAD)
        .run(requests)
        .try_for_each_concurrent(parallelism, |(wanted, location)| {
            downloader.ensure_present(wanted, location)
        })
        .await?;
    let (fetched, _) = downloader.progress.into_inner();
    Ok(fetched)
}

/// Writes the view's metadata to `outline/`, so that the downloaded objects can be read without the archive.
pub(super) async fn outline(view: &BranchView, dir: &DataDir, options: &HydrateOptions) -> Result<()> {
    let Outline { mut objects, copies } = view.outline().await?;
    for key in copies {
        match view.store().get(&key, MAX_METADATA_BYTES).await {
            Ok(bytes) => objects.push((key, bytes)),
            // The manifests hold the same information, but only the archive has all of them.
            Err(error) if error.is_damage() => {
                tracing::warn!(%error, "a metadata object is corrupt and was not downloaded; the node will need the archive to read \
                    part of the history");
            }
            Err(error) => return Err(error.into()),
        }
    }
    for (key, bytes) in objects {
        let disk = Arc::clone(dir.disk());
        let path = dir.outline().join(key.to_string());
        let write = {
            let path = path.clone();
            move || {
                path.parent().map_or(Ok(()), |folder| disk.create_dir(folder))?;
                durable::write_file(&*disk, &path, &bytes)
            }
        };
        blocking(options.blocking, &path, "write", write).await?;
    }
    Ok(())
}

/// Counts the objects that [`fetch`] would download into `hydrated`, and those already present. Changes nothing.
pub(super) async fn count(
    view: &BranchView,
    options: &HydrateOptions,
    hydrated: &Path,
    plan: &Plan,
) -> Result<FetchTotals> {
    let mut counted = FetchTotals::default();
    let mut wanted = wanted(view, plan).await?;
    while let Some(wanted) = wanted.try_next().await? {
        let path = hydrated.join(wanted.key().to_string());
        let there = is_present(options.blocking, &options.disk, &path, wanted.bytes()).await?;
        let side = if there { &mut counted.present } else { &mut counted.fetched };
        *side = side.plus(wanted.reach());
    }
    Ok(counted)
}

/// The objects that the plan needs, shard by shard.
async fn wanted(view: &BranchView, plan: &Plan) -> Result<BoxStream<'static, Result<NeededObject>>> {
    let shards =
        stream::iter(plan.shards.clone()).map(|planned| objects(view, planned.shard, planned.cut.end));
    let shards: Vec<_> = shards.buffered(plan::SHARD_CONCURRENCY).try_collect().await?;
    Ok(stream::iter(shards).flatten().boxed())
}

/// The objects that one shard needs, in order. Keeps one manifest page in memory.
async fn objects(
    view: &BranchView,
    shard: ShardId,
    end: Index,
) -> Result<BoxStream<'static, Result<NeededObject>>> {
    let rows = view.readable(shard).await?;
    let needs = plan::history(view).needs_of_both_views(view.branch(), &rows, end).await?;
    // Replay starts at this snapshot. Any later snapshot before `end` is corrupt.
    let snapshot =
        rows.snapshot_at(needs.replayed).await?.map(|snapshot| Ok(NeededObject::Snapshot(snapshot)));
    let segments = rows.cursor(needs.start(), None).until(end).err_into();
    let needed = segments.try_filter(move |row| std::future::ready(needs.has(row)));
    Ok(stream::iter(snapshot).chain(needed.map_ok(NeededObject::Segment)).boxed())
}

struct Downloader<'a> {
    store: Store,
    archive: ArchiveId,
    disk: Arc<dyn Disk>,
    hydrated: PathBuf,
    options: &'a HydrateOptions,
    dir: &'a DataDir,
    details: &'a Details,
    progress: Mutex<(FetchTotals, Duration)>,
    /// Directories that have been synced, so that the files found in them are durable.
    synced_dirs: Mutex<BTreeSet<PathBuf>>,
}

impl Downloader<'_> {
    /// Downloads the object unless it is already present. A file gets its final name only once it is complete and verified.
    async fn ensure_present(&self, wanted: NeededObject, location: Location) -> Result<()> {
        let wanted = &wanted;
        let path = self.hydrated.join(wanted.key().to_string());
        if matches!(location, Location::Disk) {
            self.sync_ancestors(&path).await?;
            self.options.observer.tell(Step::Done { objects: 1, bytes: wanted.bytes() });
            let was_fetched = false;
            return self.count(wanted, was_fetched).await;
        }
        let staged = self.stage(&path).await?;
        if let Err(error) = self.download_and_verify(wanted, &location, staged.file()).await {
            if error.is_damage() {
                self.blocking(&path, "remove", move || staged.discard()).await?;
            }
            return Err(error);
        }
        duramen_failpoint::reached(Point::HydrateVerified);
        self.blocking(&path, "store", move || staged.publish()).await?;
        duramen_failpoint::reached(Point::HydrateStored);
        self.options.observer.tell(Step::Done { objects: 1, bytes: 0 });
        let was_fetched = true;
        self.count(wanted, was_fetched).await
    }

    /// Downloads the object into `file` and verifies it against its manifest.
    async fn download_and_verify(
        &self,
        wanted: &NeededObject,
        location: &Location,
        file: &File,
    ) -> Result<()> {
        match wanted {
            // The part checksums and the history chain cover every byte, so a hash of the whole segment would be redundant.
            NeededObject::Segment(row) => {
                self.download(wanted, location, file, |_| {}).await?;
                self.verify(row, file).await
            }
            NeededObject::Snapshot(snapshot) => {
                let mut hasher = blake3::Hasher::new();
                self.download(wanted, location, file, |piece| {
                    hasher.update(piece);
                })
                .await?;
                let found = Hash::from_bytes(hasher.finalize().into());
                let expected = snapshot.row.hash;
                if found == expected {
                    return Ok(());
                }
                Err(Error::Altered {
                    key: wanted.key().to_string(),
                    url: Arc::clone(self.store.url()),
                    reason: format!("its hash is {found} instead of {expected}"),
                })
            }
        }
    }

    /// Makes a file from an earlier attempt survive a power cut. That attempt may have been killed between a rename and its fsync.
    async fn sync_ancestors(&self, path: &Path) -> Result<()> {
        for folder in path.ancestors().skip(1).take_while(|folder| folder.starts_with(&self.hydrated)) {
            if self.synced_dirs.lock().await.insert(folder.to_owned()) {
                let disk = Arc::clone(&self.disk);
                let at = folder.to_owned();
                self.blocking(folder, "fsync", move || disk.sync_dir(&at)).await?;
            }
        }
        Ok(())
    }

    async fn stage(&self, path: &Path) -> Result<Staged> {
        let disk = Arc::clone(&self.disk);
        let at = path.to_owned();
        let create = move || {
            if let Some(folder) = at.parent() {
                disk.create_dir(folder)?;
            }
            Staged::create(disk, &at)
        };
        self.blocking(path, "create", create).await
    }

    /// Downloads the object into `file` in chunks, and passes the bytes to `seen` before writing them.
    async fn download(
        &self,
        wanted: &NeededObject,
        location: &Location,
        file: &File,
        mut seen: impl FnMut(&[u8]),
    ) -> Result<()> {
        let key = wanted.key();
        let mut at = 0_u64;
        while at < wanted.bytes() {
            let end = wanted.bytes().min(at.saturating_add(DOWNLOAD_CHUNK_BYTES));
            let pieces = match location {
                // A prefetched object is smaller than one chunk.
                Location::Memory(object) => vec![object.clone()],
                Location::Disk | Location::Archive => self.store.get_pieces(&key, at..end).await?,
            };
            pieces.iter().for_each(|piece| seen(piece));
            let file = Arc::clone(file);
            let length = end.saturating_sub(at);
            self.blocking(&self.hydrated.join(key.to_string()), "write", move || {
                write_in_parts(&file, &pieces, at)
            })
            .await?;
            self.options.observer.tell(Step::Done { objects: 0, bytes: length });
            at = end;
        }
        Ok(())
    }

    /// Verifies the chain, blocks and batches of a downloaded segment by reading it back from the page cache.
    ///
    /// Runs on a blocking thread, so that hashing and decompression can use every core.
    async fn verify(&self, row: &ViewRow, file: &File) -> Result<()> {
        let archive = self.archive;
        let row = row.clone();
        let source = DiskSource { name: row.key().to_string(), file: Arc::clone(file) };
        let prove = async move { row.open_from(Arc::new(source), archive).await?.verify_full().await };
        match self.options.blocking.run(move || block_on(prove)).await {
            Ok(verified) => Ok(verified?),
            Err(error) => Err(Error::Interrupted(error.to_string())),
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        path: &Path,
        action: &'static str,
        run: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> Result<T> {
        blocking(self.options.blocking, path, action, run).await
    }

    async fn count(&self, wanted: &NeededObject, fetched: bool) -> Result<()> {
        let mut progress = self.progress.lock().await;
        let (done, noted) = &mut *progress;
        let side = if fetched { &mut done.fetched } else { &mut done.present };
        *side = side.plus(wanted.reach());
        let now = self.store.clock().monotonic();
        if now.saturating_sub(*noted) < PROGRESS_SAVE_INTERVAL {
            return Ok(());
        }
        *noted = now;
        let all = done.fetched.plus(done.present);
        let total = self.details.plan.reach.unwrap_or_default();
        let text = format!(
            "{} of {} are downloaded and verified",
            all.objects(),
            counted(total.objects(), "object")
        );
        super::note(self.dir, &self.store, self.details, text)
    }
}

async fn is_present(on: Blocking, disk: &Arc<dyn Disk>, path: &Path, bytes: u64) -> Result<bool> {
    let disk = Arc::clone(disk);
    let at = path.to_owned();
    let found = move || match disk.open_read(&at) {
        Ok(file) => file.len().map(|len| len == bytes),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    };
    blocking(on, path, "inspect", found).await
}

fn write_in_parts(file: &File, pieces: &[Bytes], mut at: u64) -> std::io::Result<()> {
    for part in pieces.iter().flat_map(|piece| piece.chunks(WRITE_CHUNK_BYTES)) {
        file.write_all_at(part, at)?;
        at += part.len() as u64;
    }
    Ok(())
}

async fn blocking<T: Send + 'static>(
    on: Blocking,
    path: &Path,
    action: &'static str,
    run: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T> {
    match on.run(run).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(source)) => Err(Error::Io { action, path: path.to_owned(), source }),
        Err(error) => Err(Error::Interrupted(error.to_string())),
    }
}
