use std::collections::VecDeque;
use std::net::Ipv4Addr;

use weft_model::command::{Object, RefusalKind};
use weft_model::state::testing::subnet;

use super::cluster::{leader_of, leading, shut, three_managers};
use super::*;

/// Number of times that an address is released and allocated again.
const ROUNDS: usize = 500;
/// Rounds between leadership transfers.
const ROUNDS_A_LEADER: usize = 10;
/// Rounds between crashes of the leader.
const ROUNDS_A_DEATH: usize = 100;
/// Rounds between releases of all addresses.
const ROUNDS_A_CLEARANCE: usize = 25;

/// Expected state of a network with five addresses; free ones are sorted by release time, oldest first.
struct Small {
    id: NetworkId,
    held: VecDeque<(EndpointId, Ipv4Addr)>,
    free: VecDeque<Ipv4Addr>,
    made: usize,
}

impl Small {
    async fn new(host: &TestAgent) -> Self {
        let mut create = create_network("small");
        if let Command::CreateNetwork(spec) = &mut create {
            spec.subnets = vec![subnet("10.72.0.0/29")];
        }
        let made = host.plane.propose(create, LONG).await.unwrap();
        let Object::Network(network) = made.object else {
            panic!("no network: {made:?}");
        };
        Self {
            id: network.id,
            held: VecDeque::new(),
            free: (2..=6).map(|last| Ipv4Addr::new(10, 72, 0, last)).collect(),
            made: 0,
        }
    }

    async fn attach(&mut self, host: &TestAgent) {
        self.made += 1;
        let name = format!("e{}", self.made);
        let command = create_endpoint(&name, self.id, host.id());
        let made = host.plane.propose(command, LONG).await.unwrap();
        let Object::Endpoint(endpoint) = made.object else {
            panic!("no endpoint: {made:?}");
        };
        assert_eq!(endpoint.ipv4, self.free.pop_front(), "{name}");
        self.held.extend(endpoint.ipv4.map(|ip| (endpoint.id, ip)));
    }

    async fn detach(&mut self, host: &TestAgent) {
        let (id, address) = self.held.pop_front().unwrap();
        let remove = Command::RemoveEndpoint { id };
        host.plane.propose(remove, LONG).await.unwrap();
        self.free.push_back(address);
    }

    async fn refuses(&self, host: &TestAgent) {
        let command = create_endpoint("more", self.id, host.id());
        let error = host.plane.propose(command, LONG).await.unwrap_err();
        let ProposeError::Refused(refusal) = error else {
            panic!("{error}");
        };
        assert_eq!(refusal.kind, RefusalKind::Exhausted);
        for says in ["5 of 5 are in use", "--subnet-add CIDR small"] {
            assert!(refusal.message.contains(says), "{refusal}");
        }
    }
}

/// Kills the leader without a shutdown, and restarts it from its directory.
async fn kill_leader(hosts: &mut Vec<TestAgent>) {
    let at = leading(hosts).await;
    let TestAgent { dir, plane } = hosts.remove(at);
    drop(plane);
    let plane = reopened(dir.path()).await;
    hosts.push(TestAgent { dir, plane });
}

async fn hand_over(hosts: &[TestAgent]) {
    let at = leading(hosts).await;
    let next = hosts[(at + 1) % hosts.len()].plane.inner.running().unwrap();
    let to = next.group().unwrap().id();
    let leader = hosts[at].plane.inner.running().unwrap();
    leader.group().unwrap().hand_over(to).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn addresses_stay_unique_across_leaders() {
    let mut hosts = Vec::from(three_managers().await);
    let mut small = Small::new(&hosts[0]).await;
    let mut leaders = std::collections::BTreeSet::new();
    for round in 1..=ROUNDS {
        if round % ROUNDS_A_DEATH == 0 {
            kill_leader(&mut hosts).await;
        } else if round % ROUNDS_A_LEADER == 0 {
            hand_over(&hosts).await;
        }
        leaders.extend(leader_of(&hosts).map(|at| hosts[at].id()));
        let host = &hosts[round % hosts.len()];
        if round % ROUNDS_A_CLEARANCE == 0 {
            while !small.held.is_empty() {
                small.detach(host).await;
            }
        }
        while !small.free.is_empty() {
            small.attach(host).await;
        }
        if round % ROUNDS_A_LEADER == 0 {
            small.refuses(host).await;
        }
        small.detach(host).await;
    }
    assert_eq!(leaders.len(), 3, "each of them led");
    converged(&hosts.iter().collect::<Vec<_>>()).await;
    let held = hosts[0].plane.with_view(|view| {
        let endpoints = view.endpoints.values();
        endpoints.map(|e| (e.id, e.ipv4)).collect::<Vec<_>>()
    });
    assert_eq!(held.len(), small.held.len());
    for (id, address) in &small.held {
        assert!(held.contains(&(*id, Some(*address))), "{id} {address}");
    }
    shut(hosts).await;
}
