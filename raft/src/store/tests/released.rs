//! Stores written by released versions open completely.

use std::collections::BTreeSet;

use openraft::RaftLogReader;
use weft_model::Role;
use weft_model::state::State;

use super::*;

/// Id, networks and number of services of a sample's cluster.
type Sample = (&'static str, &'static [&'static str], usize);

const PROTOCOL_8: Sample = (
    "zh5jlbrjwohshpxo",
    &["app", "ingress", "local", "mc", "priv", "secret"],
    2,
);
const PROTOCOL_11: Sample = (
    "2opcqcs4uy4klvgh",
    &["app", "ingress", "local", "mc", "priv", "routed", "secret"],
    2,
);
const PROTOCOL_12: Sample = (
    "sjmfeslgugqzqyfm",
    &[
        "app", "ingress", "local", "mc", "priv", "quick", "routed", "secret", "shop_net",
    ],
    6,
);
const PROTOCOL_13: Sample = ("cduqeww5p33fvpxs", PROTOCOL_12.1, 6);
const PROTOCOL_14: Sample = (
    "gv6nqddjhgelzgzt",
    &[
        "app", "ingress", "local", "mc", "pods", "priv", "quick", "routed", "secret", "shop_net",
    ],
    7,
);

/// Opens a manager's files and applies all entries.
async fn check(
    (cluster, made, services): Sample,
    node: &str,
    database: &[u8],
    key: &[u8],
) -> State {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join(Store::FILE), database).unwrap();
    std::fs::write(dir.path().join(Sealer::FILE), key).unwrap();
    let node = NodeId(node.parse().unwrap());
    let cluster = ClusterId(cluster.parse().unwrap());
    let store = Store::open(dir.path(), node, cluster, claim(dir.path()), None).unwrap();

    let (mut state, mut members) = match store.snapshots().load().await.unwrap() {
        Some((meta, data)) => (
            codec::decode::<State>(&data).unwrap(),
            meta.last_membership.membership().clone(),
        ),
        None => Default::default(),
    };
    let mut log = store.log();
    for entry in log.try_get_log_entries(..).await.unwrap() {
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
    let view = state.view();
    let networks = view.networks.values().map(|network| network.name.as_str());
    let networks: BTreeSet<_> = networks.collect();
    assert_eq!(Vec::from_iter(networks), made);
    assert_eq!(view.services.len(), services);
    let managers = view.nodes.values();
    let managers = managers.filter(|node| node.role == Role::Manager);
    let managers: BTreeSet<_> = managers.map(|node| (node.raft_id, node.addr)).collect();
    let peers = members.nodes().map(|(id, peer)| (*id, peer.addr));
    assert_eq!(peers.collect::<BTreeSet<_>>(), managers);
    assert!(members.voter_ids().eq(managers.iter().map(|(id, _)| *id)));
    assert!(log.read_vote().await.unwrap().is_some());
    store.close().await;
    state
}

macro_rules! sample {
    ($name:literal) => {
        include_bytes!(concat!("../../../testdata/", $name))
    };
}

#[tokio::test]
async fn protocol_8_log_opens_completely() {
    let files = (
        sample!("protocol-8/log/raft.redb"),
        sample!("protocol-8/log/seal.key"),
    );
    check(PROTOCOL_8, "gzu7wnb5dba57vrc", files.0, files.1).await;
}

/// The store of a manager that restored a backup.
#[tokio::test]
async fn protocol_8_snapshot_opens_completely() {
    let files = (
        sample!("protocol-8/snapshot/raft.redb"),
        sample!("protocol-8/snapshot/seal.key"),
    );
    check(PROTOCOL_8, "lwm53ygzcdszqeoe", files.0, files.1).await;
}

#[tokio::test]
async fn protocol_11_log_opens_completely() {
    let files = (
        sample!("protocol-11/log/raft.redb"),
        sample!("protocol-11/log/seal.key"),
    );
    check(PROTOCOL_11, "kte5rk6iiz3jahd3", files.0, files.1).await;
}

#[tokio::test]
async fn protocol_12_log_opens_completely() {
    let files = (
        sample!("protocol-12/log/raft.redb"),
        sample!("protocol-12/log/seal.key"),
    );
    let state = check(PROTOCOL_12, "wgxvbry4jizzs4vb", files.0, files.1).await;
    let all = state.workloads();
    assert_eq!((all.services.len(), all.files.len()), (4, 2));
    assert!(!all.tasks.is_empty());
}

#[tokio::test]
async fn protocol_13_log_opens_completely() {
    let files = (
        sample!("protocol-13/log/raft.redb"),
        sample!("protocol-13/log/seal.key"),
    );
    let state = check(PROTOCOL_13, "r3fe2mubqua6ixrv", files.0, files.1).await;
    let (view, all) = (state.view(), state.workloads());
    assert_eq!((all.services.len(), all.files.len()), (4, 2));
    assert_eq!((view.policies.len(), view.floating_ips.len()), (2, 1));
}

#[tokio::test]
async fn protocol_14_log_opens_completely() {
    let files = (
        sample!("protocol-14/log/raft.redb"),
        sample!("protocol-14/log/seal.key"),
    );
    let state = check(PROTOCOL_14, "gazfv3v6i4sfeprp", files.0, files.1).await;
    let (view, all) = (state.view(), state.workloads());
    assert_eq!((all.services.len(), all.files.len()), (4, 2));
    assert_eq!((view.policies.len(), view.floating_ips.len()), (3, 1));
    assert!(view.encryption().is_complete());
}
