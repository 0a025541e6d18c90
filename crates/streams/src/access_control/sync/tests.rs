use std::path::Path;

use bytes::Bytes;
use duramen_api::{Error, StreamRef};
use duramen_archive::Random;
use duramen_config::Config;
use duramen_types::access::{Secret, TokenHash};
use duramen_types::{HybridTime, NodeId};
use duramen_wal::datadir::{DataDir, NodeDescription};
use duramen_wal::sim::SimDisk;
use futures::future::BoxFuture;
use tokio::sync::Notify;

use super::*;
use crate::access_control::log::Tail;
use crate::access_control::store::Invalid;
use crate::access_control::table::{Restrictions, Token};

const CLUSTER: ClusterId = ClusterId::from_bytes([1; 16]);

/// One stream in memory.
#[derive(Debug, Default)]
struct ListLog {
    records: parking_lot::Mutex<Vec<Bytes>>,
    barriers: AtomicU64,
    is_down: std::sync::atomic::AtomicBool,
    /// Another node's record, which is committed just before the next append.
    competing: parking_lot::Mutex<Option<Bytes>>,
}

impl ReservedLog for ListLog {
    fn check_not_removed(&self) -> Result<()> {
        Ok(())
    }

    fn applied_tail<'a>(&'a self, _: &'a StreamRef) -> BoxFuture<'a, Result<Option<Tail>>> {
        let next = Offset::new(self.records.lock().len() as u64);
        Box::pin(async move { Ok(Some(Tail { next, time: HybridTime::ZERO })) })
    }

    fn trimmed_value_at<'a>(
        &'a self,
        stream: &'a StreamRef,
        offset: Offset,
    ) -> BoxFuture<'a, Result<(HybridTime, Bytes)>> {
        Box::pin(async move { Ok((HybridTime::ZERO, self.value_at(stream, offset).await?)) })
    }

    fn tail<'a>(&'a self, stream: &'a StreamRef) -> BoxFuture<'a, Result<Option<Tail>>> {
        Box::pin(async move {
            self.barriers.fetch_add(1, Ordering::Relaxed);
            let tail = self.applied_tail(stream).await?;
            tokio::task::yield_now().await;
            if self.is_down.load(Ordering::Relaxed) {
                Err(Error::new(Code::Unavailable, "no majority"))
            } else {
                Ok(tail)
            }
        })
    }

    fn changes_of(&self, _: &StreamRef) -> Option<Arc<Notify>> {
        None
    }

    fn value_at<'a>(&'a self, _: &'a StreamRef, offset: Offset) -> BoxFuture<'a, Result<Bytes>> {
        Box::pin(async move { Ok(self.records.lock()[offset.get() as usize].clone()) })
    }

    fn append<'a>(
        &'a self,
        _: &'a StreamRef,
        _: StreamConfig,
        values: &'a [Bytes],
        match_offset: Option<Offset>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut records = self.records.lock();
            records.extend(self.competing.lock().take());
            if match_offset.is_some_and(|offset| offset.get() != records.len() as u64) {
                return Err(Error::new(Code::OffsetMismatch, "the tail has moved"));
            }
            records.extend_from_slice(values);
            Ok(())
        })
    }

    fn trim<'a>(&'a self, _: &'a StreamRef, _: Offset) -> BoxFuture<'a, Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn wait_until_archived<'a>(&'a self, _: &'a StreamRef) -> BoxFuture<'a, ()> {
        Box::pin(std::future::pending())
    }
}

struct Fixture {
    log: Arc<ListLog>,
    sync: TableSync,
    changes: Arc<AtomicU64>,
}

impl Fixture {
    fn new() -> Self {
        let directory = DataDir::open(Arc::new(SimDisk::new(1)), Path::new("/data")).unwrap();
        let node = NodeDescription {
            format_version: 1,
            node: NodeId::new(1),
            cluster: CLUSTER,
            archive: None,
            branch: None,
            shards: 1,
            created: HybridTime::ZERO,
            cut: None,
        };
        let store = TokenStore::open(&Config::default(), &directory, &node, &Random::from_system()).unwrap();
        let log = Arc::new(ListLog::default());
        let changes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&changes);
        let on_change = Box::new(move || _ = counter.fetch_add(1, Ordering::Relaxed));
        Self { sync: TableSync::new(Arc::new(store), log.clone(), CLUSTER, on_change), log, changes }
    }

    fn find(&self, number: u8) -> std::result::Result<Arc<Token>, Invalid> {
        self.sync.store.known.read().find(&hash(number), HybridTime::ZERO)
    }
}

fn hash(number: u8) -> TokenHash {
    Secret::from_random([number; 32]).hash()
}

fn token(number: u8) -> Token {
    Token::first(number.into(), hash(number))
}

fn table(cluster: ClusterId, tokens: &[u8]) -> Bytes {
    let mut table = Table::empty(cluster);
    table.tokens.extend(tokens.iter().copied().map(token));
    encode(&table).into()
}

#[tokio::test]
async fn refresh_adopts_the_last_table_once() {
    let fixture = Fixture::new();
    fixture.log.records.lock().extend([table(CLUSTER, &[2]), table(CLUSTER, &[3])]);
    for _ in 0..2 {
        fixture.sync.refresh().await.unwrap();
    }
    assert!(fixture.find(2).is_err() && fixture.find(3).is_ok());
    assert_eq!(fixture.changes.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn refresh_ignores_the_table_of_another_cluster() {
    let fixture = Fixture::new();
    fixture.log.records.lock().push(table(ClusterId::from_bytes([2; 16]), &[2]));
    fixture.sync.refresh().await.unwrap();
    assert!(matches!(fixture.find(2), Err(Invalid::Unknown)));
}

#[tokio::test]
async fn failed_refresh_does_not_count_as_caught_up() {
    let fixture = Fixture::new();
    for is_down in [true, false] {
        fixture.log.is_down.store(is_down, Ordering::Relaxed);
        assert_eq!(fixture.sync.refresh().await.is_err(), is_down);
        assert_eq!(fixture.sync.store.known.read().has_caught_up, !is_down);
    }
}

#[tokio::test]
async fn callers_share_only_a_refresh_that_began_after_them() {
    let Fixture { log, sync, .. } = &Fixture::new();
    let results = futures::future::join_all((0..10).map(|_| sync.refresh())).await;
    assert!(results.iter().all(Result::is_ok));
    // The first barrier had begun before the other nine callers came, so it may have missed their tokens.
    assert_eq!(log.barriers.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn change_keeps_a_competing_change_and_local_revocations() {
    let fixture = Fixture::new();
    *fixture.log.competing.lock() = Some(table(CLUSTER, &[2, 3]));
    let revocation = Restrictions { revoked: [hash(3)].into(), ..Restrictions::default() };
    fixture.sync.store.known.write().restrict(&revocation);
    let add = |table: &mut Table| {
        table.tokens.push(token(4));
        Ok(())
    };
    fixture.sync.change_table(add).await.unwrap();
    let last = Table::decode(fixture.log.records.lock().last().unwrap()).unwrap();
    assert_eq!((last.tokens, last.restrictions), (vec![token(2), token(4)], revocation));
}
