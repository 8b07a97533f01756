//! Stores and backups of all releases open completely.
//!
//! Each sample has a manager's store, and a backup that the same release has made. If the store continues after the
//! backup, its folder also has the encoded `state` after its last entry.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use openraft::{EntryPayload, RaftLogReader};
use weft_model::state::State;
use weft_model::{ClusterId, NodeId, Revision, Role, codec};

use crate::control::backup::Backup;
use crate::store::Store;
use crate::store::tests::claim;

struct Sample {
    protocol: u16,
    /// Folder of the store.
    store: &'static str,
    cluster: &'static str,
    node: &'static str,
}

const LOGS: [Sample; 5] = [
    Sample::log(8, "zh5jlbrjwohshpxo", "gzu7wnb5dba57vrc"),
    Sample::log(11, "2opcqcs4uy4klvgh", "kte5rk6iiz3jahd3"),
    Sample::log(12, "sjmfeslgugqzqyfm", "wgxvbry4jizzs4vb"),
    Sample::log(13, "cduqeww5p33fvpxs", "r3fe2mubqua6ixrv"),
    Sample::log(14, "gv6nqddjhgelzgzt", "gazfv3v6i4sfeprp"),
];

/// The store of a manager that has restored a backup.
const SNAPSHOT: Sample = Sample {
    store: "snapshot",
    ..Sample::log(8, "zh5jlbrjwohshpxo", "lwm53ygzcdszqeoe")
};

impl Sample {
    const fn log(protocol: u16, cluster: &'static str, node: &'static str) -> Self {
        Self {
            protocol,
            store: "log",
            cluster,
            node,
        }
    }

    fn folder(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("testdata/protocol-{}", self.protocol))
    }

    fn backup(&self) -> Vec<u8> {
        fs::read(self.folder().join("cluster.backup")).unwrap()
    }

    /// Applies the entries before revision `end`.
    async fn replay(&self, end: Revision) -> State {
        let dir = tempfile::tempdir().unwrap();
        for file in [Store::FILE, Store::KEY_FILE] {
            let sample = self.folder().join(self.store).join(file);
            fs::copy(sample, dir.path().join(file)).unwrap();
        }
        let node = NodeId(self.node.parse().unwrap());
        let cluster = ClusterId(self.cluster.parse().unwrap());
        let store = Store::open(dir.path(), node, cluster, claim(dir.path()), None).unwrap();

        let (mut state, mut members) = match store.snapshots().load().await.unwrap() {
            Some((meta, data)) => (
                codec::decode::<State>(&data).unwrap(),
                meta.last_membership.membership().clone(),
            ),
            None => Default::default(),
        };
        let mut log = store.log();
        for entry in log.try_get_log_entries(..end).await.unwrap() {
            let index = entry.log_id.index;
            match entry.payload {
                EntryPayload::Normal(payload) => drop(state.apply(index, &payload.0)),
                EntryPayload::Membership(changed) => {
                    members = changed;
                    state.advance(index);
                }
                EntryPayload::Blank => state.advance(index),
            }
        }
        let nodes = state.view().nodes.values();
        let managers = nodes.filter(|node| node.role == Role::Manager);
        let managers: BTreeSet<_> = managers.map(|node| (node.raft_id, node.addr)).collect();
        let peers = members.nodes().map(|(id, peer)| (*id, peer.addr));
        assert_eq!(peers.collect::<BTreeSet<_>>(), managers);
        assert!(members.voter_ids().eq(managers.iter().map(|(id, _)| *id)));
        assert!(log.read_vote().await.unwrap().is_some());
        store.close().await;
        state
    }

    /// Compares everything that a snapshot contains: rows, secrets, workloads, free addresses and past outcomes.
    fn assert_same(&self, found: &State, expected: &State) {
        let [found_text, expected_text] = [found, expected].map(|state| format!("{state:#?}"));
        let lines = found_text.lines().zip(expected_text.lines());
        let difference = lines.enumerate().find(|(_, (one, other))| one != other);
        assert!(
            codec::encode(found).unwrap() == codec::encode(expected).unwrap(),
            "the state of protocol {} differs, first in {difference:?}",
            self.protocol
        );
    }
}

#[test]
fn backups_are_read_without_loss() {
    for sample in LOGS {
        let file = sample.backup();
        let backup = Backup::read(&file).unwrap();
        assert_eq!(backup.last.index, backup.state.view().revision);
        assert!(backup.write().unwrap() == file, "{}", sample.protocol);
    }
}

/// The release itself has computed the state in its backup, so any rule that changes for old entries shows here.
#[tokio::test]
async fn logs_lead_to_the_state_of_their_release() {
    for sample in LOGS {
        let backup = Backup::read(&sample.backup()).unwrap();
        let state = sample.replay(backup.last.index + 1).await;
        sample.assert_same(&state, &backup.state);
    }
}

#[tokio::test]
async fn stores_lead_to_the_recorded_state() {
    for sample in LOGS.into_iter().chain([SNAPSHOT]) {
        let state = sample.replay(Revision::MAX).await;
        let recorded = match fs::read(sample.folder().join(sample.store).join("state")) {
            Ok(bytes) => codec::decode(&bytes).unwrap(),
            Err(_) => Backup::read(&sample.backup()).unwrap().state,
        };
        sample.assert_same(&state, &recorded);
    }
}
