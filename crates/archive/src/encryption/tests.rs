//! Tests of encrypted stores and of key management.

use std::sync::atomic::Ordering;

use base64::Engine as _;
use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::future::join_all;

use super::cobblestone::{CHUNK_BYTES, HEADER_BYTES};
use super::key_file::InvalidKeyFile;
use super::*;
use crate::descriptor::Descriptor;
use crate::store::tests::faults::Fault;
use crate::store::tests::{crashing, faulty, floor_key, memory, slowed};
use crate::{AccessProblem, Error, Identity, ObjectKey, Result, Store, StoreOptions};

fn key(number: u8) -> KeySource {
    KeySource::from_bytes([number; 32])
}

/// Creates an archive with the first key. `raw` keeps showing the stored bytes.
async fn encrypt(raw: &Store) -> Store {
    let store = raw.with_key(key(1));
    assert_eq!(
        store.get_if_present(&floor_key(1), 1).await.unwrap(),
        None,
        "a bootstrapping cluster reads first"
    );
    Identity::open_or_create(&store, 1).await.unwrap();
    store
}

fn pattern(length: usize) -> Bytes {
    (0..length).map(|at| (at % 251) as u8).collect()
}

async fn replace(store: &Store, key: &ObjectKey, bytes: impl Into<Bytes>) {
    store.delete(key).await.unwrap();
    store.create(key, bytes.into()).await.unwrap();
}

#[track_caller]
fn assert_problem<T: std::fmt::Debug>(result: Result<T>, expected: AccessProblem) {
    let error = result.unwrap_err();
    assert_eq!((error.access_problem(), error.is_damage()), (Some(expected), false), "{error}");
}

#[tokio::test]
async fn every_range_near_a_chunk_boundary_equals_the_plaintext() {
    let store = encrypt(&memory()).await;
    let edges: Vec<_> = [0, 1, 2, 31, 32]
        .into_iter()
        .flat_map(|chunk| [-17, -1, 0, 1, 16].map(|by| (chunk * CHUNK_BYTES).saturating_add_signed(by)))
        .collect();
    for &size in &edges {
        let key = floor_key(size as u64);
        let plaintext = pattern(size);
        store.create(&key, plaintext.clone()).await.unwrap();
        assert_eq!(store.size(&key).await.unwrap(), size as u64);
        assert_eq!(store.get(&key, size as u64).await.unwrap(), plaintext);
        for (start, end) in edges
            .iter()
            .flat_map(|start| edges.iter().map(|end| (*start, *end)))
            .filter(|(start, end)| start < end)
        {
            match store.get_range(&key, start as u64..end as u64).await {
                Ok(found) => assert!(found == plaintext[start..end], "{start}..{end} of {size}"),
                Err(error) => assert!(
                    end > size && matches!(error, Error::WrongSize { found, .. } if found == size as u64),
                    "{error}"
                ),
            }
        }
    }
}

#[tokio::test]
async fn replaced_renamed_truncated_and_plain_objects_are_corrupt() {
    let raw = memory();
    let other_raw = memory();
    let plaintext = pattern(2 * CHUNK_BYTES);
    let store = encrypt(&raw).await;
    let key = floor_key(1);
    let size = plaintext.len() as u64;
    let stored = async |store: &Store, raw: &Store, key| {
        replace(store, &key, plaintext.clone()).await;
        raw.get(&key, 2 * size).await.unwrap().to_vec()
    };
    let earlier = stored(&store, &raw, floor_key(1)).await;
    let good = stored(&store, &raw, floor_key(1)).await;
    let second = HEADER_BYTES + CHUNK_BYTES + 16;
    let last = good.len() - 16;
    let mut forgeries = vec![
        plaintext.to_vec(),
        stored(&store, &raw, floor_key(2)).await,
        stored(&encrypt(&other_raw).await, &other_raw, floor_key(1)).await,
        [&earlier[..second], &good[second..]].concat(),
        [&good[..HEADER_BYTES], &good[second..last], &good[HEADER_BYTES..second], &good[last..]].concat(),
    ];
    forgeries.extend(
        [0, 1, HEADER_BYTES, HEADER_BYTES + 16, second, second + 16, last, last + 15]
            .map(|length| good[..length].to_vec()),
    );
    for at in [0, 30, HEADER_BYTES, second - 1, last - 1, last] {
        forgeries.push([&good[..at], &[good[at] ^ 1], &good[at + 1..]].concat());
    }
    for (number, forgery) in forgeries.into_iter().enumerate() {
        replace(&raw, &key, forgery).await;
        let store = raw.with_key(self::key(1));
        for read in [store.get(&key, 2 * size).await, store.get_range(&key, 1..size).await] {
            assert!(read.is_err_and(|error| error.is_damage()), "forgery {number}");
        }
    }
}

#[tokio::test]
async fn header_is_fetched_once_and_again_after_a_rewrite() {
    let (raw, faults) = faulty(&[]);
    let store = encrypt(&raw).await;
    let key = floor_key(1);
    for extra_requests in [1, 2] {
        replace(&store, &key, pattern(100)).await;
        faults.gets.store(0, Ordering::SeqCst);
        for at in 0..10 {
            assert_eq!(store.get_range(&key, at..at + 1).await.unwrap(), vec![at as u8]);
        }
        assert_eq!(faults.gets.load(Ordering::SeqCst), 10 + extra_requests);
    }
}

#[tokio::test]
async fn mismatched_keys_have_their_own_errors_and_write_nothing() {
    let raw = memory();
    let plain = memory();
    let id = Some(ExpectedKeyId(encrypt(&raw).await.key_id()));
    let substituted = encrypt(&memory()).await;
    Identity::open_or_create(&plain, 1).await.unwrap();
    for (store, problem) in [
        (raw.with_key(key(2)), AccessProblem::KeyWrong),
        (raw.with_key("file:/nonexistent/key".parse().unwrap()), AccessProblem::KeyMissing),
        (raw.expecting_key_id(id), AccessProblem::KeyMissing),
        (plain.with_key(key(1)), AccessProblem::NotEncrypted),
        (plain.expecting_key_id(id), AccessProblem::KeyIdMismatch),
        (substituted.expecting_key_id(id), AccessProblem::KeyIdMismatch),
    ] {
        assert_problem(store.create(&floor_key(1), "secret").await, problem);
        assert_problem(Identity::open(&store).await, problem);
        assert!(store.size(&floor_key(1)).await.unwrap_err().is_missing());
    }
    assert_problem(Identity::open(&raw).await, AccessProblem::KeyMissing);
    assert_problem(
        Identity::open_or_create(&memory().with_key(key(1)).expecting_key_id(id), 1).await,
        AccessProblem::KeyIdMismatch,
    );
}

#[tokio::test]
async fn altered_descriptor_is_rejected_by_new_and_running_stores() {
    let (raw, faults) = faulty(&[]);
    let store = encrypt(&raw).await;
    let good = Descriptor::require(&raw).await.unwrap();
    for (forged, problem) in [
        (Descriptor { key_id: None, ..good }, AccessProblem::NotEncrypted),
        (Descriptor { identity: Identity { shards: 2, ..good.identity }, ..good }, AccessProblem::KeyWrong),
    ] {
        replace(&raw, &ObjectKey::Archive, forged.encode()).await;
        assert_problem(Identity::open(&raw.with_key(key(1))).await, problem);
        assert_problem(Identity::open(&store).await, AccessProblem::KeyIdMismatch);
        faults.script.lock().push_back(Fault::TimesOutBefore);
        assert_problem(
            store.bound_to(good.identity.archive).create(&floor_key(1), "x").await,
            AccessProblem::KeyIdMismatch,
        );
    }
}

#[tokio::test]
async fn interrupted_and_concurrent_commands_keep_keys_working() {
    for budget in 0..5 {
        let raw = memory();
        let dying = crashing(&raw, budget).with_key(key(1));
        let commands = async |store: Store, new| {
            Identity::open_or_create(&store, 1).await?;
            add_key(&store, &key(new)).await?;
            record_export(&store).await.map(|()| store.key_id())
        };
        assert_eq!(commands(dying, 2).await.is_ok(), budget == 4);
        let ids = join_all([2, 2, 3].map(|new| commands(slowed(&raw, 1).with_key(key(1)), new))).await;
        for (number, id) in (1..).zip(ids) {
            Identity::open(&raw.with_key(key(number)).expecting_key_id(Some(ExpectedKeyId(id.unwrap()))))
                .await
                .unwrap();
        }
    }
}

#[tokio::test]
async fn invalid_wrappings_are_skipped_and_are_no_spare() {
    let raw = memory();
    let store = encrypt(&raw).await;
    let identity = Identity::open(&store).await.unwrap();
    let first = key(1).load(&raw).await.unwrap();
    for _ in 0..8 {
        let wrapped = first.wrap(&raw, identity.archive, &Secret::generate()).await.unwrap();
        Wrapping::write(&raw, store.key_id().unwrap(), first.name(), &wrapped).await.unwrap();
    }
    raw.with_key(key(2)).keyring().describe_new(&raw, identity).await.unwrap();
    raw.create_at(&format!("_keys/{}", uuid::Uuid::nil()), "junk".into()).await.unwrap();
    Identity::open(&raw.with_key(key(1))).await.unwrap();
    assert_problem(check_key(&raw.with_key(key(2))).await, AccessProblem::KeyWrong);
    let list = list_keys(&raw).await.unwrap();
    assert_eq!((list.has_spare, list.unreadable.len()), (false, 1));

    assert_eq!(
        [add_key(&store, &key(2)).await.unwrap(), add_key(&store, &key(2)).await.unwrap()],
        [true, false]
    );
    assert!(list_keys(&raw).await.unwrap().has_spare);
    assert_eq!(raw.list("_keys/", None).try_collect::<Vec<_>>().await.unwrap().len(), 12);
}

#[tokio::test]
async fn key_files_survive_editors_and_reject_passwords() {
    let decode = |bytes: &[u8]| KeyFile::decode(bytes.to_vec()).map(|file| file.encode().to_string());
    let key = KeyFile::generate().encode();
    let recovery = recovery_file(&encrypt(&memory()).await).await.unwrap().encode();
    for text in [&*key, &*recovery] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.trim().as_bytes(), windows.as_bytes(), &utf16] {
            assert_eq!(&decode(saved).unwrap(), text);
        }
    }
    let binary = hex::decode(key.trim()).unwrap();
    let base64 = base64::prelude::BASE64_STANDARD.encode(&binary);
    let wrapped = format!("{}\n{}", &key[..60], &key[60..]);
    for saved in [&binary, base64.as_bytes(), base64.trim_end_matches('=').as_bytes(), wrapped.as_bytes()] {
        assert_eq!(decode(saved).unwrap(), *key);
    }
    for invalid in [&b""[..], &binary[1..], b"correct horse battery staple 12\n", &key.as_bytes()[2..]] {
        assert_eq!(decode(invalid), Err(InvalidKeyFile::Unrecognised));
    }
    assert_eq!(
        decode(recovery.replace("\"shards\": 1", "\"shards\": 7").as_bytes()),
        Err(InvalidKeyFile::Altered)
    );
}

#[test]
fn misplaced_and_malformed_keys_are_errors_and_are_not_quoted() {
    let arn = "aws-kms:arn:aws:kms:eu-west-1:123456789012";
    let validate = |url: &str, key: Option<&str>| {
        StoreOptions { key: key.map(str::to_owned), ..StoreOptions::default() }.validate(url)
    };
    validate(&format!("s3://b/p?key={arn}:key/1-a"), None).unwrap();
    validate("file:///archive?key=file:/archive.key", Some("file:/archive.key")).unwrap();
    for (url, key) in [
        ("s3://b/p?key=", None),
        ("s3://b/p?key=hunter2", None),
        (&format!("s3://b/p?key=file:{}", "5e".repeat(32)), None),
        ("s3://b/p&key=file:/k", None),
        ("s3://b/p#key=file:/k", None),
        ("s3://b/p?region=x?key=file:/k", None),
        ("s3://b/p?key=file:/k", Some("file:/recovery")),
        ("s3://b/p?key_id=none", Some("file:/k")),
        ("s3://b/p?key_id=hunter2", Some("file:/k")),
        ("/archive", Some("file:/archive/sub/k")),
        ("s3://b/p", Some(&format!("{arn}:alias/a"))),
        ("s3://b/p", Some("aws-kms:arn:aws:kms:host.invalid/:1:key/a")),
    ] {
        let error = validate(url, key).expect_err(url);
        assert!(matches!(error, Error::Config { .. }) && !error.to_string().contains("hunter2"), "{error}");
    }
}
