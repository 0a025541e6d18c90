//! The SQLite file: creating it, opening it, and running transactions.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use duramen_types::{HybridTime, StreamName, TenantName};
use parking_lot::Mutex;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, FileControl, OpenFlags, Transaction, TransactionBehavior, params};

use crate::generation::{Generation, corrupt};
use crate::{Error, Schema, Source};

/// Marks a SQLite file as a table.
const APPLICATION_ID: i32 = i32::from_be_bytes(*b"DRMT");
const FORMAT_VERSION: u32 = 1;

/// SQLite's own busy handler backs off to 100 ms, and would rarely find the short gaps between the transactions of a rebuild.
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(1);
const LOCK_ATTEMPTS: i32 = 10_000;

/// In WAL mode, `synchronous = NORMAL` lets a power cut undo the last transactions, but only as a whole. The follower then applies their
/// records again. The page cache of 48 MiB bounds the memory use.
const SETTINGS: &str = "PRAGMA synchronous = NORMAL; PRAGMA cache_size = -49152; \
    PRAGMA journal_size_limit = 268435456; PRAGMA trusted_schema = OFF;";

#[derive(Debug)]
pub struct Database {
    sql: Connection,
    path: PathBuf,
    inode: u64,
}

impl Database {
    /// Opens an existing table file. A file that can't be written is opened read-only.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let database = Self::connect(path)?;
        if database.read(is_empty)? { Err(Error::NotATable) } else { database.keeping_wal_files() }
    }

    /// Opens a table file, and initialises it first if it is missing or empty. Any other file is left untouched.
    pub fn open_or_create(path: &Path, source: &Source, schema: &Schema) -> Result<Self, Error> {
        // SQLite gives its WAL the permissions of this file.
        match std::fs::File::options().write(true).create_new(true).mode(0o600).open(path).map(drop) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error.into()),
            _ => {}
        }
        let database = Self::connect(path)?;
        if database.read(is_empty)? {
            std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
            let initialise = |sql: &_| if is_empty(sql)? { initialise(sql, source, schema) } else { Ok(()) };
            database.transaction(TransactionBehavior::Immediate, initialise)?;
        }
        database.keeping_wal_files()
    }

    /// Leaves `FILE-wal` and `FILE-shm` in place when the connection closes. A reader without write access needs them, and can't create them.
    fn keeping_wal_files(self) -> Result<Self, Error> {
        self.sql.file_control(Some(c"main"), FileControl::PersistWal(&mut 1))?;
        Ok(self)
    }

    fn connect(path: &Path) -> Result<Self, Error> {
        // SQLite gives special meanings to some relative names, such as `:memory:` and `file:x`.
        let path = std::path::absolute(path)?;
        let inode = match path.metadata() {
            Ok(metadata) if metadata.is_file() => metadata.ino(),
            Ok(_) => return Err(Error::NotATable),
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(Error::NotFound),
            Err(error) => return Err(error.into()),
        };
        align_wal_permissions(&path)?;
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
        let mut sql = Connection::open_with_flags(&path, flags)?;
        sql.busy_handler(Some(wait_for_lock))?;
        sql.execute_batch(SETTINGS)?;
        Ok(Self { sql, path, inode })
    }

    /// Runs `work` on a consistent snapshot of the file.
    pub fn read<T>(&self, work: impl FnOnce(&Connection) -> Result<T, Error>) -> Result<T, Error> {
        self.transaction(TransactionBehavior::Deferred, work)
    }

    /// Runs `work` with the file's write lock, and commits if it succeeds.
    pub fn write<T>(&self, work: impl FnOnce(&Connection) -> Result<T, Error>) -> Result<T, Error> {
        if self.sql.pragma_query_value(None, "journal_mode", |row| row.get::<_, String>(0))? != "wal" {
            self.check_not_replaced()?;
            enable_wal(&self.path)?;
        }
        self.transaction(TransactionBehavior::Immediate, |sql| {
            sql.prepare_cached("UPDATE duramen_table SET transactions = transactions + 1")?.execute([])?;
            work(sql)
        })
    }

    fn check_not_replaced(&self) -> Result<(), Error> {
        self.path
            .metadata()
            .is_ok_and(|metadata| metadata.ino() == self.inode)
            .then_some(())
            .ok_or(Error::Replaced)
    }

    fn transaction<T>(
        &self,
        behavior: TransactionBehavior,
        work: impl FnOnce(&Connection) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.check_not_replaced()?;
        let transaction = Transaction::new_unchecked(&self.sql, behavior)?;
        let result = work(&transaction)?;
        transaction.commit()?;
        Ok(result)
    }

    /// The connection, for statements that can't run in a transaction.
    pub const fn connection(&self) -> &Connection {
        &self.sql
    }

    pub fn source(&self) -> Result<Source, Error> {
        let (tenant, stream, as_of): (String, String, Option<u64>) =
            self.sql
                .query_row("SELECT tenant, stream, as_of FROM duramen_table", [], |row| row.try_into())?;
        Ok(Source {
            tenant: TenantName::parse(&tenant).map_err(corrupt)?,
            stream: StreamName::parse(&stream).map_err(corrupt)?,
            as_of: as_of.map(HybridTime::from_micros),
        })
    }
}

/// Passes a change of the table's mode on to its WAL files, which SQLite does only when it creates them.
fn align_wal_permissions(path: &Path) -> Result<(), Error> {
    let wanted = path.metadata()?.permissions();
    for suffix in ["-wal", "-shm"] {
        let mut name = path.canonicalize()?.into_os_string();
        name.push(suffix);
        if std::fs::symlink_metadata(&name)
            .is_ok_and(|found| found.is_file() && found.permissions() != wanted)
        {
            // Only the owner may do this, and other users continue without it.
            let _ = std::fs::set_permissions(&name, wanted.clone());
        }
    }
    Ok(())
}

/// Seals a new file or a snapshot (see `layout.sql`), and then lets readers and the writer work concurrently.
fn enable_wal(path: &Path) -> Result<(), Error> {
    let sql = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    // This waits for open reads and blocks new ones meanwhile, so it gives up soon.
    Ok(sql.execute_batch(
        "PRAGMA busy_timeout = 500;
         BEGIN IMMEDIATE;
         UPDATE duramen_seal SET seal = random() WHERE seal = 0;
         UPDATE duramen_table SET seal = (SELECT seal FROM duramen_seal);
         COMMIT;
         PRAGMA journal_mode = WAL;",
    )?)
}

fn wait_for_lock(attempts: i32) -> bool {
    std::thread::sleep(LOCK_POLL_INTERVAL);
    attempts < LOCK_ATTEMPTS
}

/// Whether the file has no content yet. Fails if its content is anything but a table that this release can read.
fn is_empty(sql: &Connection) -> Result<bool, Error> {
    let select =
        "SELECT *, (SELECT count(*) FROM sqlite_master) FROM pragma_application_id, pragma_user_version";
    match sql.query_row(select, [], |row| <(i32, u32, u32)>::try_from(row))? {
        (0, 0, 0) => Ok(true),
        (APPLICATION_ID, FORMAT_VERSION, _) => {
            if sql.query_row("SELECT state = 'corrupt' FROM table_status", [], |row| row.get(0))? {
                return Err(Error::Corrupt("it was mixed with the -wal file of another copy".to_owned()));
            }
            Ok(false)
        }
        (APPLICATION_ID, version, _) if version > FORMAT_VERSION => Err(Error::NewerFormat(version)),
        _ => Err(Error::NotATable),
    }
}

fn initialise(sql: &Connection, source: &Source, schema: &Schema) -> Result<(), Error> {
    sql.pragma_update(None, "application_id", APPLICATION_ID)?;
    sql.pragma_update(None, "user_version", FORMAT_VERSION)?;
    sql.execute_batch(include_str!("layout.sql"))?;
    sql.execute(
        "INSERT INTO duramen_table (tenant, stream, as_of) VALUES (?, ?, ?)",
        params![source.tenant.as_str(), source.stream.as_str(), source.as_of.map(HybridTime::as_micros)],
    )?;
    Generation::create(sql, schema)?.create_view(sql)
}

/// Binds bytes as text if SQL can handle them as text, so that `WHERE key = 'x'` works. SQLite's string functions stop at a zero byte.
pub fn text_or_blob(bytes: &[u8]) -> ValueRef<'_> {
    let is_text = !bytes.contains(&0) && str::from_utf8(bytes).is_ok();
    if is_text { ValueRef::Text(bytes) } else { ValueRef::Blob(bytes) }
}

/// Runs the transactions of a [`Database`] on threads that may block. A transaction completes even if its future is dropped.
#[derive(Debug)]
pub struct AsyncDatabase(Arc<Mutex<Database>>);

impl AsyncDatabase {
    pub fn new(database: Database) -> Self {
        Self(Arc::new(Mutex::new(database)))
    }

    pub async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let database = Arc::clone(&self.0);
        blocking(move || database.lock().read(work)).await
    }

    pub async fn write<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let database = Arc::clone(&self.0);
        blocking(move || database.lock().write(work)).await
    }
}

pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(std::io::Error::from)?
}
