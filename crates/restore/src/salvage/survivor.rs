//! The surviving data directories, which are locked and read but never written.
//!
//! [`DataDir`](duramen_wal::datadir::DataDir) is not used here, because opening a directory with it writes to the lock file.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use duramen_archive::{Identity, Owner, Store};
use duramen_types::{ArchiveId, BranchName, ClusterId, Entry, Index, NodeId, ShardId};
use duramen_wal::datadir::{self, MEMBER_VERSION, NodeDescription};
use duramen_wal::{Disk, File, LockGuard, durable};

use super::access::Access;
use super::description::{Description, archive_url, malformed};
use super::error::{Result, SalvageError};
use super::replica::{Location, Replica, checksum};
use crate::{Error, HydrateOptions};

/// The size limit for the JSON files of a data directory.
const MAX_JSON_BYTES: u64 = 64 << 20;
/// The size of a WAL record before its payload (`docs/internals/format/`).
const RECORD_HEADER_BYTES: u64 = 27;

/// The stopped nodes of one cluster.
#[derive(Debug)]
pub(super) struct Survivors {
    pub cluster: ClusterId,
    /// The number of data shards.
    pub shards: u16,
    pub binding: Option<Binding>,
    pub all: Vec<Survivor>,
    pub access: Access,
}

/// The archive and branch that the cluster wrote to.
#[derive(Debug, Clone)]
pub(super) struct Binding {
    pub archive: ArchiveId,
    pub branch: BranchName,
    /// Where a survivor last used the archive.
    pub url: Option<String>,
    /// A survivor that is bound to the archive, for messages.
    dir: PathBuf,
}

/// One stopped node.
#[derive(Debug)]
pub(super) struct Survivor {
    pub dir: PathBuf,
    pub description: Description,
    pub damage: Vec<String>,
    /// Indexed by shard. Empty until the WAL is read.
    replicas: Vec<Replica>,
    /// The WAL segments that [`Location::segment`] refers to.
    segments: Vec<PathBuf>,
    _lock: Option<LockGuard>,
}

impl Survivors {
    /// Locks the directories in `from`, and checks that they belong to one cluster and that `to` is none of them.
    pub(super) async fn lock(
        disk: &Arc<dyn Disk>,
        from: &[PathBuf],
        to: &Path,
        store: Option<&Store>,
    ) -> Result<Self> {
        check_paths(from, to)?;
        let mut all = from.iter().map(|dir| Survivor::lock(&**disk, dir)).collect::<Result<Vec<_>>>()?;
        let mut access = Access::default();
        for survivor in &mut all {
            survivor.damage.extend(access.merge_from(&**disk, &survivor.dir).err().map(|error| {
                let file = survivor.dir.join(datadir::ACCESS);
                format!("{}: {error}; repeat any recent `duramenctl token revoke`", file.display())
            }));
        }
        let (_, cluster) =
            agreed(&all, "cluster", |node| Some(node.cluster))?.ok_or(SalvageError::NoSurvivors)?;
        let intact = all.iter().position(|survivor| survivor.description.damage.is_none());
        let Survivor { description, dir, .. } = &mut all[intact.unwrap_or_default()];
        if intact.is_none() {
            description.complete(&**disk, dir, store).await?;
        }
        let shards = description.node.shards;
        for survivor in all.iter_mut().filter(|survivor| survivor.description.damage.is_some()) {
            survivor.description.node.shards = shards;
        }
        agreed(&all, "a cluster with shard count", |node| Some(node.shards))?;
        let archive = agreed(&all, "archive", |node| node.archive)?;
        let branch = agreed(&all, "branch", |node| node.branch.clone())?;
        let binding = archive.zip(branch).map(|((survivor, archive), (_, branch))| {
            let dir = survivor.dir.clone();
            let branch = BranchName::parse(&branch).map_err(|error| malformed(&dir, &error))?;
            Ok::<_, SalvageError>(Binding { archive, branch, url: archive_url(&**disk, &dir), dir })
        });
        Ok(Self { cluster, shards, binding: binding.transpose()?, all, access })
    }

    /// The survivors' node numbers, sorted.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        let mut nodes: Vec<_> = self.all.iter().map(|survivor| survivor.description.node.node).collect();
        nodes.sort_unstable();
        nodes
    }

    pub(super) fn shard_ids(&self) -> impl Iterator<Item = ShardId> + use<> {
        (0..=self.shards).map(ShardId::new)
    }

    /// Reads every WAL. Of the entries before a shard's index in `archived`, only the newest are kept in memory.
    pub(super) async fn read(
        mut self,
        archived: BTreeMap<ShardId, Index>,
        options: &HydrateOptions,
    ) -> Result<Self> {
        let disk = Arc::clone(&options.disk);
        let read = options.blocking.run(move || {
            let mut last_shard = 0;
            for survivor in &mut self.all {
                last_shard = last_shard.max(survivor.read(&*disk, &archived)?);
            }
            Ok::<_, Error>((self, last_shard))
        });
        let (survivors, last_shard) = read.await.map_err(|error| Error::Interrupted(error.to_string()))??;
        survivors.check_shard_count(last_shard)?;
        Ok(survivors)
    }

    /// Rejects a corrupt count in `node.json`, which would drop whole shards or hide their streams. The WALs end with `last_shard`.
    fn check_shard_count(&self, last_shard: u16) -> Result<()> {
        // An archive has a count of its own, which was compared already.
        let has_all_shards =
            self.binding.is_none() && self.all.iter().any(|survivor| survivor.damage.is_empty());
        if last_shard > self.shards || (has_all_shards && last_shard < self.shards) {
            return Err(self.wrong_shard_count("the WAL", last_shard));
        }
        Ok(())
    }

    fn wrong_shard_count(&self, witness: &'static str, found: u16) -> SalvageError {
        SalvageError::ShardCount { dir: self.all[0].dir.clone(), named: self.shards, witness, found }
    }

    /// Checks that `store` holds the archive of `binding`, and that this cluster owns the branch.
    pub(super) async fn check_archive(&self, binding: &Binding, store: &Store) -> Result<()> {
        let Identity { archive: found, shards, .. } = Identity::open(store).await.map_err(Error::from)?;
        if found != binding.archive {
            let dir = binding.dir.clone();
            let url = Arc::clone(store.url());
            return Err(Error::OtherArchive { dir, url, expected: binding.archive, found }.into());
        }
        if shards != self.shards {
            return Err(self.wrong_shard_count("the archive", shards));
        }
        match Owner::read(store, &binding.branch).await.map_err(Error::from)? {
            Some(owner) if owner.cluster != self.cluster => Err(SalvageError::Mismatch {
                dir: binding.dir.clone(),
                other: format!("branch {}", binding.branch).into(),
                what: "cluster",
                found: self.cluster.to_string(),
                expected: owner.cluster.to_string(),
            }),
            _ => Ok(()),
        }
    }

    /// Each survivor's replica of a shard.
    pub(super) fn replicas(&self, shard: ShardId) -> Vec<&Replica> {
        self.all.iter().map(|survivor| &survivor.replicas[usize::from(shard.get())]).collect()
    }
}

impl Survivor {
    fn lock(disk: &dyn Disk, dir: &Path) -> Result<Self> {
        let lock = lock(disk, dir)?;
        let description = Description::read(disk, dir)?;
        let exists = |name| disk.open_read(&dir.join(name)).is_ok();
        if exists("restore.json") && !exists("activated.json") {
            return Err(SalvageError::UnfinishedSurvivor { dir: dir.to_owned() });
        }
        let damage = description.damage.iter().cloned().collect();
        Ok(Self {
            dir: dir.to_owned(),
            description,
            damage,
            replicas: Vec::new(),
            segments: Vec::new(),
            _lock: lock,
        })
    }

    /// Reads every valid record of the WAL, including those after corruption. Returns the highest shard that has a record.
    fn read(&mut self, disk: &dyn Disk, archived: &BTreeMap<ShardId, Index>) -> crate::Result<u16> {
        let archived = |shard| archived.get(&ShardId::new(shard)).copied().unwrap_or_default();
        self.replicas =
            (0..=self.description.node.shards).map(|shard| Replica::new(archived(shard))).collect();
        let wal = self.dir.join("wal");
        match disk.list(&wal) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.damage.push(format!("{}: the directory is missing", wal.display()));
                return Ok(0);
            }
            _ => {}
        }
        let report = duramen_wal::inspect(disk, &wal)?;
        let damage = report.damage.iter().map(|damage| (&damage.file, damage.offset, &damage.reason));
        // On a member, a torn end can't be told from the corruption of an acknowledged frame.
        let torn = report.cut.iter().map(|cut| (&cut.file, cut.offset, &cut.reason));
        self.damage.extend(
            damage
                .chain(torn)
                .map(|(file, offset, reason)| format!("{} at byte {offset}: {reason}", file.display())),
        );
        let marked = duramen_wal::marked_frame(disk, &wal);
        if self.damage.is_empty() && report.segments.last().is_some_and(|last| last.frames.end <= marked) {
            self.damage
                .push(format!("{}: the WAL ends before frame {marked}, which was fsynced", wal.display()));
        }
        let mut last_shard = 0;
        duramen_wal::salvage(disk, &wal, &mut |file, offset, record| {
            last_shard = last_shard.max(record.shard().get());
            if self.segments.last().is_none_or(|last| last != file) {
                self.segments.push(file.to_owned());
            }
            if let Some(replica) = self.replicas.get_mut(usize::from(record.shard().get())) {
                replica.apply(record, self.segments.len() - 1, offset);
            }
            Ok(())
        })?;
        let is_sole_voter = self.is_single_node();
        self.replicas.iter_mut().for_each(|replica| replica.finish(is_sole_voter));
        Ok(last_shard)
    }

    pub(super) fn is_single_node(&self) -> bool {
        self.description.node.format_version != MEMBER_VERSION
    }

    /// The path of the WAL segment that holds an entry.
    pub(super) fn segment(&self, location: &Location) -> &Path {
        &self.segments[location.segment]
    }
}

/// Reads entries again from where the first pass found them.
#[derive(Debug, Default)]
pub(super) struct EntryReader {
    open: Option<(PathBuf, File)>,
}

impl EntryReader {
    pub(super) fn read(&mut self, disk: &dyn Disk, path: &Path, location: &Location) -> Result<Entry> {
        let failed = |source| Error::Io { action: "read", path: path.to_owned(), source };
        let file = match self.open.take().filter(|(open, _)| open == path) {
            Some(open) => open,
            None => (path.to_owned(), disk.open_read(path).map_err(failed)?),
        };
        let (_, file) = self.open.insert(file);
        let payload = file.read(location.length, location.offset + RECORD_HEADER_BYTES).map_err(failed)?;
        Some(payload)
            .filter(|payload| checksum(payload) == location.checksum)
            .and_then(|payload| Entry::decode(payload.into()).ok())
            .ok_or_else(|| SalvageError::SurvivorChanged { file: path.to_owned(), offset: location.offset })
    }
}

/// The value of a field of `node.json` and the first survivor that has it. Fails if two survivors have different values.
fn agreed<'a, T: PartialEq + ToString>(
    all: &'a [Survivor],
    what: &'static str,
    field: impl Fn(&NodeDescription) -> Option<T>,
) -> Result<Option<(&'a Survivor, T)>> {
    let mut values = all.iter().filter_map(|survivor| Some((survivor, field(&survivor.description.node)?)));
    let Some((first, expected)) = values.next() else { return Ok(None) };
    match values.find(|(_, found)| *found != expected) {
        None => Ok(Some((first, expected))),
        Some((survivor, found)) => Err(SalvageError::Mismatch {
            dir: survivor.dir.clone(),
            other: first.dir.clone(),
            what,
            found: found.to_string(),
            expected: expected.to_string(),
        }),
    }
}

/// Rejects a survivor that is named twice, and a target that is a survivor or lies within one.
fn check_paths(from: &[PathBuf], to: &Path) -> Result<()> {
    let target = resolve(to);
    let mut seen = Vec::new();
    for dir in from {
        let resolved = resolve(dir);
        if target.starts_with(&resolved) {
            return Err(SalvageError::TargetInSurvivor { to: to.to_owned(), dir: dir.clone() });
        }
        if seen.contains(&resolved) {
            return Err(SalvageError::DuplicateSurvivor { dir: dir.clone() });
        }
        seen.push(resolved);
    }
    Ok(())
}

/// The absolute path with the symbolic links resolved in the part of it that exists.
fn resolve(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let existing = |base: &Path| Some(base.canonicalize().ok()?.join(path.strip_prefix(base).ok()?));
    path.ancestors().find_map(existing).unwrap_or_else(|| path.clone())
}

/// Takes the directory's lock without creating or changing the lock file.
fn lock(disk: &dyn Disk, dir: &Path) -> Result<Option<LockGuard>> {
    let path = dir.join("LOCK");
    match disk.open_read(&path).and_then(|_| disk.lock(&path)) {
        Ok(guard) => Ok(Some(guard)),
        // No node runs without a lock file, or on a read-only file system.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::ReadOnlyFilesystem
            ) =>
        {
            Ok(None)
        }
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            let holder = durable::read_file(disk, &path, 64).ok();
            let holder = holder.and_then(|bytes| String::from_utf8(bytes).ok()?.trim().parse().ok());
            Err(datadir::Error::InUse { dir: dir.to_owned(), holder }.into())
        }
        Err(source) => Err(Error::Io { action: "lock", path, source }.into()),
    }
}

/// The bytes of one of a data directory's JSON files, or `None` if the file doesn't exist.
pub(super) fn read_json(disk: &dyn Disk, path: &Path) -> io::Result<Option<Vec<u8>>> {
    match durable::read_file(disk, path, MAX_JSON_BYTES) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        read => read.map(Some),
    }
}
