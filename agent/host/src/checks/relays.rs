//! Checks what depends on relays.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeSet;

use weft_api::types::{Cause, Finding, Node, NodePath, Role, Severity, Status};
use weft_model::{LABEL_RELAY, is_public};

/// Names the relays whose loss would leave no manager in touch with a majority. Unknown paths count as direct.
pub(super) fn quorum(nodes: &[Node], paths: &[NodePath]) -> Vec<Finding> {
    let managers = nodes.iter().filter(|node| node.role == Role::Manager);
    let managers = BTreeSet::from_iter(managers.map(|node| &node.name));
    let fragile = paths.iter().filter_map(|path| {
        let relay = path.relay.as_ref().filter(|relay| !relay.has_spare)?;
        (managers.contains(&path.from) && managers.contains(&path.to))
            .then_some((&relay.node, [&path.from, &path.to]))
    });
    let fragile = BTreeSet::from_iter(fragile);
    let is_essential = |relay: &&String| {
        let others = || managers.iter().filter(move |name| *name != relay);
        let meet = |one, other| {
            ![[one, other], [other, one]]
                .iter()
                .any(|pair| fragile.contains(&(*relay, *pair)))
        };
        others()
            .all(|&one| others().filter(|&&other| meet(one, other)).count() <= managers.len() / 2)
    };
    let relays = BTreeSet::from_iter(fragile.iter().map(|(relay, _)| *relay));
    let finding = |relay: &String| {
        Finding::caused(
            Severity::Warning,
            Cause::SingleRelay,
            format!("the quorum depends on the relay {relay}: without it, no majority of the managers reach each other"),
            format!(
                "add a second host that all managers reach, without the label {LABEL_RELAY}=false; forward weft's ports to \
                 a manager; or keep most managers at one site"
            ),
        )
        .of(relay)
    };
    relays
        .into_iter()
        .filter(is_essential)
        .map(finding)
        .collect()
}

/// Names this host's relayed paths that a firewall or a poor line causes, since at least one end has a public address.
pub(super) fn needless(nodes: &[Node], status: &Status) -> Vec<Finding> {
    let address =
        |name: &String| Some(nodes.iter().find(|node| node.name == *name)?.data_path_addr);
    let finding = |path: &NodePath| {
        let relay = &path.relay.as_ref()?.node;
        let [own, other] = [address(&path.from)?, address(&path.to)?];
        let is_possible = own.is_ipv4() == other.is_ipv4() && (is_public(own) || is_public(other));
        let [one, other] = [(&path.from).min(&path.to), (&path.from).max(&path.to)];
        is_possible.then(|| {
            let remedy = format!(
                "they return to the direct path within five minutes of a change or a repair. If they do not, check that \
                 all firewalls between them allow {}/udp; if so, the path is throttled, or loses many packets or \
                 large ones: ask the provider",
                status.cluster_encryption.esp_port()
            );
            Finding::caused(
                Severity::Warning,
                Cause::NeedlessRelay,
                format!("{one} and {other} exchange their packets through the relay {relay}, which is slower and costs its traffic"),
                remedy,
            )
            .of(&path.to)
        })
    };
    let own = status
        .paths
        .iter()
        .filter(|path| status.name.as_ref() == Some(&path.from) && !path.blocked);
    own.filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use weft_api::types::PathRelay;

    use super::*;
    use crate::checks::tests::healthy;

    fn name(number: usize) -> String {
        format!("h{number}")
    }

    /// Returns a path from its two ends and its relay.
    fn path([from, to, relay]: [usize; 3], has_spare: bool) -> NodePath {
        NodePath {
            from: name(from),
            to: name(to),
            address: "192.0.2.1:4500".parse().unwrap(),
            nat: Vec::new(),
            encrypted: true,
            blocked: false,
            rtt_us: None,
            relay: Some(PathRelay {
                node: name(relay),
                bytes: 0,
                has_spare,
            }),
            forwarded_bytes: 0,
        }
    }

    /// h1 to hN are managers.
    fn essential(managers: usize, relayed: &[[usize; 3]], has_spare: bool) -> Vec<String> {
        let manager = |number| Node {
            role: Role::Manager,
            name: name(number),
            ..healthy().nodes[0].clone()
        };
        let found = quorum(
            &Vec::from_iter((1..=managers).map(manager)),
            &Vec::from_iter(relayed.iter().map(|it| path(*it, has_spare))),
        );
        found.into_iter().filter_map(|it| it.node).collect()
    }

    /// Whether h1 warns about this path, if h1 and h2 have these addresses.
    fn is_needless(addresses: [&str; 2], path: NodePath) -> bool {
        let mut facts = healthy();
        for (node, address) in facts.nodes.iter_mut().zip(addresses) {
            node.data_path_addr = address.parse().unwrap();
        }
        let mut status = facts.status.unwrap();
        status.paths = vec![path];
        let found = needless(&facts.nodes, &status);
        found.iter().any(|it| it.cause == Cause::NeedlessRelay)
    }

    #[test]
    fn relay_is_needless_only_beside_a_public_address() {
        let (own, open) = (|| path([1, 2, 3], false), ["10.0.0.1", "192.0.2.2"]);
        assert!(is_needless(open, own()));
        assert!(!is_needless(["10.0.0.1", "10.1.0.2"], own()));
        assert!(!is_needless(["192.0.2.1", "2001:db8::2"], own()));
        // Other findings name a blocked path, and h2 names its own.
        let blocked = NodePath {
            blocked: true,
            ..own()
        };
        assert!(!is_needless(open, blocked) && !is_needless(open, path([2, 1, 3], false)));
    }

    #[test]
    fn relay_is_named_only_if_no_majority_remains() {
        assert_eq!(essential(3, &[[2, 3, 1]], false), ["h1"]);
        assert!(essential(3, &[[2, 3, 1]], true).is_empty());
        // The relay is a worker, and h1 reaches both others.
        assert!(essential(3, &[[2, 3, 9]], false).is_empty());
        assert_eq!(
            essential(3, &[[1, 2, 9], [1, 3, 9], [3, 2, 9]], false),
            ["h9"]
        );
        // Three of five share a home.
        assert!(essential(5, &[[2, 5, 1], [3, 5, 1], [4, 5, 1]], false).is_empty());
        assert!(essential(1, &[[2, 3, 1]], false).is_empty());
    }
}
