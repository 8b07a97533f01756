use super::*;
use crate::command::{NewCa, NodeChange, Secrets};
use crate::rows::{CaDigest, Cluster, NodeCertificate};

fn new_ca(replaces: &Cluster, number: u8) -> Command {
    Command::RotateCa(Box::new(NewCa {
        replaces: CaDigest::of(&replaces.ca_cert),
        cert: vec![number; 4],
        successor: vec![number, 1],
        secrets: Secrets {
            ca_key: vec![number, 2],
            manager_token: [number; 16],
            worker_token: [number + 1; 16],
            unlock_key: None,
        },
    }))
}

fn certified(node: u8, ca: &[u8]) -> Command {
    Command::UpdateNode {
        id: node_id(node),
        change: Box::new(NodeChange {
            certificate: Some(NodeCertificate {
                ca: CaDigest::of(ca),
                not_after_s: 9,
            }),
            ..NodeChange::default()
        }),
    }
}

#[test]
fn former_ca_is_trusted_until_all_move() {
    for last_is_removed in [false, true] {
        let mut pair = ReplicatedState::cluster();
        let cluster = |pair: &ReplicatedState| pair.state.view().cluster.clone().unwrap();
        let before = cluster(&pair);
        pair.done(new_ca(&before, 7));
        let (after, secrets) = (cluster(&pair), pair.state.secrets().unwrap());
        assert_eq!(after.ca_cert, [7; 4]);
        assert_eq!(after.former_ca.unwrap().cert, before.ca_cert);
        assert_eq!(
            (secrets.manager_token, &secrets.ca_key[..]),
            ([7; 16], &[7, 2][..])
        );

        // Reports of a certificate from the old CA change nothing.
        for command in [certified(1, &[7; 4]), certified(2, &before.ca_cert)] {
            pair.done(command);
            assert!(cluster(&pair).former_ca.is_some());
        }
        let waiting: Vec<_> = pair.state.view().awaited().map(|node| node.id).collect();
        assert_eq!(waiting, [node_id(2)]);
        let (kind, message) = pair.refused(new_ca(&cluster(&pair), 8));
        assert_eq!(kind, RefusalKind::InUse);
        assert!(message.contains(&pair.node(2).name), "{message}");

        pair.done(match last_is_removed {
            true => Command::RemoveNode { id: node_id(2) },
            false => certified(2, &[7; 4]),
        });
        assert_eq!(cluster(&pair).former_ca, None);
        let (kind, _) = pair.refused(new_ca(&before, 8));
        assert_eq!(kind, RefusalKind::Outdated);
        pair.done(new_ca(&cluster(&pair), 8));
    }
}
