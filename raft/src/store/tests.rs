mod disk;
mod flips;
mod power;

use std::io;
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{EntryPayload, RaftLogReader};
use weft_model::command::{Command, Proposal};

use super::*;
use crate::log::{Entry, LogId, Payload, TypeConfig, Vote};

pub(crate) fn header() -> StoreHeader {
    StoreHeader {
        node: NodeId::new([1; 10]),
        cluster: ClusterId::new([2; 10]),
        raft_id: 1,
    }
}

/// Locks a directory for one store: these tests never have two stores open in it at once.
pub(crate) fn claim(dir: &Path) -> Arc<DirLock> {
    let own = dir.join("claim");
    Arc::new(DirLock::acquire(&own).unwrap())
}

fn reopen(dir: &Path) -> Result<Store, StoreError> {
    Store::open(dir, header().node, header().cluster, claim(dir), None)
}

/// Stands in for an encoded state of that length.
fn snapshot_of(length: usize) -> Bytes {
    codec::encode(&vec![7_u8; length]).unwrap().into()
}

fn entry(index: u64) -> Entry {
    let proposal = Proposal {
        by: None,
        request: [index as u8; 16],
        time_ms: index,
        command: Command::RemoveNode {
            id: NodeId::new([index as u8; 10]),
        },
    };
    let payload = EntryPayload::Normal(Payload(Arc::new(proposal)));
    Entry {
        log_id: id(index),
        payload,
    }
}

fn id(index: u64) -> LogId {
    LogId::new(*Vote::new_committed(1, 1).leader_id(), index)
}

async fn append(log: &mut LogStore, indexes: std::ops::Range<u64>) -> io::Result<()> {
    let (flushed, done) = TypeConfig::oneshot();
    log.append(indexes.map(entry), IOFlushed::signal(flushed))
        .await?;
    done.await.map_err(io::Error::other)?
}

#[tokio::test]
async fn acknowledged_writes_survive_a_crash() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
    let mut log = store.log();
    log.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
    append(&mut log, 0..100).await.unwrap();
    log.truncate_after(Some(id(89))).await.unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(id(9)),
        ..SnapshotMeta::default()
    };
    store.snapshots().save(&meta, snapshot_of(0)).await.unwrap();
    log.purge(id(9)).await.unwrap();
    append(&mut log, 90..95).await.unwrap();
    // Simulate a crash: copy the files while the store is open.
    let copy = tempfile::tempdir().unwrap();
    for name in [Store::FILE, Sealer::FILE] {
        std::fs::copy(dir.path().join(name), copy.path().join(name)).unwrap();
    }
    let again = reopen(copy.path()).unwrap();
    let mut read = again.log();
    assert_eq!(
        read.read_vote().await.unwrap(),
        Some(Vote::new_committed(1, 1))
    );
    let state = read.get_log_state().await.unwrap();
    assert_eq!(
        (state.last_purged_log_id, state.last_log_id),
        (Some(id(9)), Some(id(94)))
    );
    let entries = read.try_get_log_entries(..).await.unwrap();
    assert_eq!(entries, (10..95).map(entry).collect::<Vec<_>>());
    again.close().await;
    store.close().await;
}

#[tokio::test]
async fn commit_index_survives_a_killed_agent() {
    let [dir, killed] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let file = dir.path().join("committed");
    let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
    store.use_commit_file(&file).unwrap();
    let mut log = store.log();
    append(&mut log, 0..20).await.unwrap();
    // These copies never get a commit index.
    for name in [Store::FILE, Sealer::FILE] {
        std::fs::copy(dir.path().join(name), killed.path().join(name)).unwrap();
    }
    let restarted = async || {
        let again = reopen(killed.path()).unwrap();
        again.use_commit_file(&file).unwrap();
        let committed = again.log().read_committed().await.unwrap();
        again.close().await;
        committed
    };
    assert_eq!(restarted().await, None);
    log.save_committed(Some(id(9))).await.unwrap();
    assert_eq!(restarted().await, Some(id(9)));

    // The copies lack the first of these entries, and have another one in place of the second.
    let replaced = LogId::new(*Vote::new_committed(2, 1).leader_id(), 12);
    for unknown in [id(20), replaced] {
        log.save_committed(Some(unknown)).await.unwrap();
        assert_eq!(restarted().await, None);
    }
    let mut other = header();
    other.cluster = ClusterId::new([3; 10]);
    CommitFile::open(&file, other)
        .unwrap()
        .write(id(9))
        .unwrap();
    assert_eq!(restarted().await, None);
    store.close().await;
}

#[tokio::test]
async fn appends_are_committed_in_groups() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
    let mut log = store.log();
    let mut waiting = Vec::new();
    for index in 0..500 {
        let (flushed, done) = TypeConfig::oneshot();
        log.append([entry(index)], IOFlushed::signal(flushed))
            .await
            .unwrap();
        let read = log.try_get_log_entries(index..=index).await.unwrap();
        assert_eq!(read, [entry(index)], "readable before it is flushed");
        waiting.push(done);
    }
    for done in waiting {
        done.await.unwrap().unwrap();
    }
    store.close().await;
    drop(store);
    let again = reopen(dir.path()).unwrap();
    assert_eq!(
        again.log().try_get_log_entries(..).await.unwrap().len(),
        500
    );
    again.close().await;
}

#[tokio::test]
async fn snapshot_replaces_the_previous_one() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
    let snapshots = store.snapshots();
    assert!(snapshots.load().await.unwrap().is_none());
    for (index, length) in [(5, 3 * tables::SNAPSHOT_CHUNK + 7), (6, 0), (7, 10)] {
        let meta = SnapshotMeta {
            last_log_id: Some(id(index)),
            ..SnapshotMeta::default()
        };
        let data = Bytes::from(vec![index as u8; length]);
        snapshots.save(&meta, data.clone()).await.unwrap();
        assert_eq!(snapshots.load().await.unwrap(), Some((meta, data)));
    }
    store.close().await;
}

#[tokio::test]
async fn damaged_store_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
    let mut log = store.log();
    append(&mut log, 0..50).await.unwrap();
    store.close().await;
    drop((log, store));
    let path = dir.path().join(Store::FILE);
    let key = dir.path().join(Sealer::FILE);
    let (good, good_key) = (std::fs::read(&path).unwrap(), std::fs::read(&key).unwrap());

    let refused = |file: &Path, what: &str| {
        let error = reopen(dir.path()).map(drop).unwrap_err().to_string();
        assert!(
            error.contains(&file.display().to_string()),
            "{what}: {error}"
        );
        assert!(error.contains("weft rejoin"), "{what}: {error}");
        assert!(!error.contains('\n'), "{what}: {error}");
    };
    std::fs::write(&path, b"").unwrap();
    refused(&path, "empty");
    std::fs::write(&path, &good[..good.len() / 2]).unwrap();
    refused(&path, "cut in half");
    std::fs::write(&path, vec![0xa5; good.len()]).unwrap();
    refused(&path, "garbage");
    std::fs::remove_file(&path).unwrap();
    refused(&path, "missing");
    std::fs::write(&path, &good).unwrap();
    std::fs::write(&key, [7; 32]).unwrap();
    refused(&path, "another key");
    std::fs::write(&key, b"short").unwrap();
    refused(&key, "short key");
    std::fs::remove_file(&key).unwrap();
    refused(&key, "missing key");
    std::fs::write(&key, &good_key).unwrap();
    let other = Store::open(
        dir.path(),
        NodeId::new([9; 10]),
        header().cluster,
        claim(dir.path()),
        None,
    );
    assert!(matches!(other, Err(StoreError::Foreign { .. })));
    reopen(dir.path()).unwrap().close().await;
}

#[tokio::test]
async fn older_snapshot_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
    let snapshots = store.snapshots();
    let meta = |index| SnapshotMeta {
        last_log_id: Some(id(index)),
        ..SnapshotMeta::default()
    };
    // A snapshot from the leader is installed while a local one is still being built.
    let newer = Bytes::from_static(b"newer");
    snapshots.save(&meta(9), newer.clone()).await.unwrap();
    let older = Bytes::from_static(b"older");
    snapshots.save(&meta(5), older).await.unwrap();
    assert_eq!(snapshots.load().await.unwrap(), Some((meta(9), newer)));
    store.close().await;
}

#[tokio::test]
async fn log_gap_after_snapshot_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
    let mut log = store.log();
    log.purge(id(5)).await.unwrap();
    store.close().await;
    drop((log, store));
    let error = reopen(dir.path()).unwrap_err().to_string();
    assert!(error.contains("raft.redb is damaged"), "{error}");
}

#[tokio::test]
async fn store_of_later_version_is_untouched() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::create(dir.path(), header(), claim(dir.path())).unwrap();
    let meta = SnapshotMeta {
        last_log_id: Some(id(9)),
        ..SnapshotMeta::default()
    };
    let later = Bytes::from_static(&[0, 99, 1]);
    store.snapshots().save(&meta, later).await.unwrap();
    store.close().await;
    let error = reopen(dir.path()).unwrap_err().to_string();
    for says in ["raft.redb", "protocol 99", "install the version"] {
        assert!(error.contains(says), "{error}");
    }
    assert!(!error.contains("rejoin"), "{error}");
}
