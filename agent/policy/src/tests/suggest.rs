use weft_api::types::{Flow, FlowPeer, PeerKind, Protocol};

use crate::suggest::Suggestions;

fn flow(kind: PeerKind, name: &str, port: u16) -> Flow {
    let peer = |kind, name: &str| FlowPeer {
        kind,
        name: name.to_owned(),
    };
    Flow {
        from: peer(PeerKind::Service, "shop_api"),
        to: peer(kind, name),
        network: None,
        protocol: Protocol::Tcp,
        port,
        connections: 1,
        unanswered: 0,
        refused: 0,
        failed_s: None,
        sent_bytes: 1,
        returned_bytes: 1,
        bytes_per_s: 0,
        idle_s: 0,
    }
}

#[test]
fn lists_permit_only_the_flows_that_have_worked() {
    let mut flows = Vec::from([80, 81, 83].map(|port| flow(PeerKind::Service, "shop_db", port)));
    flows.push(Flow {
        refused: 1,
        ..flow(PeerKind::Node, "h1", 22)
    });
    flows.push(flow(PeerKind::Address, "198.51.100.1", 25));
    flows.extend((1..10).map(|host| flow(PeerKind::Address, &format!("192.0.2.{host}"), 443)));
    let mut suggestions = Suggestions::default();
    suggestions.add_service("shop_api", [(Protocol::Udp, 53)].into_iter());
    suggestions.add_flows(&flows, &[]);
    let found = suggestions.finish(|name| name.replace("shop_", ""));
    let found = found.iter().map(|it| {
        [
            it.selector.clone(),
            it.allow_from.join(" "),
            it.allow_to.join(" "),
        ]
    });
    assert_eq!(
        Vec::from_iter(found),
        [
            [
                "service=shop_api",
                "outside,port=53/udp",
                "198.51.100.1,port=25 outside,port=443 service=db,port=80-81,port=83"
            ],
            ["service=shop_db", "service=api,port=80-81,port=83", "none"],
        ]
    );
}
