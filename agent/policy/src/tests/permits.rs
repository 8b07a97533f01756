use std::net::IpAddr;

use weft_model::{EndpointIndex, NodeId};

use super::{identity, view};
use crate::gateway::{Directories, Passage};
use crate::identity::Assumption;
use crate::permits::Permits;
use crate::sandbox::SandboxPolicy;
use crate::{Direction, Directory, Outcome, PolicySet, Port};

const PEERS: [&str; 14] = [
    "internet",
    "198.18.0.0/24",
    "containers",
    "service=s1",
    "label=tier",
    "name=e3",
    "hosts",
    "outside",
    "metadata",
    "10.0.1.0/30",
    "10.0.0.0/8",
    "0.0.0.0/0",
    "255.255.255.255",
    "fd00::/8",
];
const PORTS: [&str; 7] = [
    ",port=icmp",
    "",
    "",
    ",port=80",
    ",port=53/udp",
    ",port=1-80,port=65535",
    ",port=80-65535",
];
const ADDRESSES: [&str; 17] = [
    "1.0.0.0",
    "127.0.0.2",
    "2001:db8::1",
    "0.0.0.0",
    "10.0.1.1",
    "10.0.1.2",
    "10.0.1.3",
    "10.0.1.4",
    "10.0.1.5",
    "10.0.2.0",
    "169.254.169.254",
    "198.18.0.1",
    "198.18.0.53",
    "255.255.255.255",
    "::",
    "fd00:ec2::254",
    "fe00::",
];

fn random_policy(random: &mut fastrand::Rng) -> String {
    let mut text = "for:containers".to_owned();
    for _ in 0..random.usize(1..4) {
        let list = random.choice(["allow-to", "allow-to", "deny-to"]).unwrap();
        text += &format!(
            " {list}:{}{}",
            random.choice(PEERS).unwrap(),
            random.choice(PORTS).unwrap()
        );
    }
    text + if random.u8(..4) == 0 { " audit" } else { "" }
}

/// Looks a packet up as the kernel does, which refuses ranges that overlap.
fn look_up(permits: &Permits, address: IpAddr, port: Port) -> Outcome {
    let ports = permits.of(address.into()).iter();
    let ports = ports
        .filter(|it| it.protocols.contains(&port.protocol) && it.numbers.contains(&port.number));
    match Vec::from_iter(ports)[..] {
        [] => Outcome::Denied,
        [one] if one.is_audited => Outcome::Audited,
        [_] => Outcome::Allowed,
        _ => panic!("ranges overlap at {address} {port}"),
    }
}

#[test]
fn prefixes_agree_with_the_verdict() {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..300 {
        let texts = Vec::from_iter((0..random.usize(1..4)).map(|_| random_policy(&mut random)));
        let view = view(&Vec::from_iter(texts.iter().map(String::as_str)));
        let own = identity(&view, 2);
        let mut guard = PolicySet::of(&view).guard(std::slice::from_ref(&own));
        guard
            .resolvers
            .extend(random.bool().then(|| IpAddr::from([198, 18, 0, 53])));
        let directory = if random.bool() {
            let clients = Directories::new(&view, &EndpointIndex::of(&view), own.endpoint.node)
                .with_local(["10.0.0.0/23".parse().unwrap()].into_iter());
            clients.of(random.choice(Passage::ALL).unwrap()).clone()
        } else {
            Directory::of_network(
                &view,
                own.network.as_ref().unwrap(),
                view.endpoints.values().map(AsRef::as_ref),
            )
        };
        let permits = Permits::new(&guard, Direction::To, &directory);
        for address in ADDRESSES.map(|it| it.parse().unwrap()) {
            let lists = guard.lists(Direction::To, Assumption::Worst);
            let rules = lists.towards(directory.peer(address));
            for protocol in [1, 2, 6, 17, 58, 132] {
                for port in [0, 53, 79, 80, 81, 65535].map(|number| Port { protocol, number }) {
                    let found = look_up(&permits, address, port);
                    assert_eq!(
                        found,
                        rules.decide(port).outcome,
                        "{texts:?} {address} {port}"
                    );
                }
            }
        }
    }
}

#[test]
fn sandbox_has_rules_only_for_its_own_traffic() {
    let restricted = |policy| {
        let view = view(&[policy]);
        let (index, network) = (
            EndpointIndex::of(&view),
            identity(&view, 2).network.unwrap(),
        );
        let sandbox = SandboxPolicy::new(
            (&view, &index),
            &PolicySet::of(&view),
            &network,
            NodeId::new([1; 10]),
        );
        sandbox.map(|it| it.restricted.len())
    };
    assert_eq!(
        restricted("for:containers deny-to:metadata deny-from:hosts"),
        None
    );
    assert_eq!(restricted("for:name=e3 allow-from:none"), None);
    assert_eq!(restricted("for:label=tier allow-from:none"), Some(1));
}

#[test]
fn held_port_has_what_all_starting_containers_have() {
    let mut random = fastrand::Rng::with_seed(2);
    for _ in 0..100 {
        let texts = [(); 2].map(|()| random_policy(&mut random));
        let both = texts.each_ref().map(|text| {
            let view = view(&[text]);
            let guard = PolicySet::of(&view).guard(&[identity(&view, 2)]);
            Permits::new(&guard, Direction::To, &Directory::beyond_host(&view))
        });
        let common = both[0].common(&both[1]);
        for address in ADDRESSES.map(|it| it.parse().unwrap()) {
            for (protocol, number) in [(1, 0), (6, 79), (6, 80), (6, 81), (17, 53)] {
                let outcome = |permits| look_up(permits, address, Port { protocol, number });
                let passes = both.iter().all(|it| outcome(it) == Outcome::Allowed);
                assert_eq!(
                    outcome(&common) != Outcome::Denied,
                    passes,
                    "{texts:?} {address}"
                );
            }
        }
    }
}
