//! Paths that answer, but are too poor for traffic.

use super::*;
use crate::steering::simulation::{Flaw, Policer};

const LOSSY: Flaw = Flaw {
    between: [1, 2],
    loss_percent: 40,
    longest: usize::MAX,
};
const NARROW: Flaw = Flaw {
    between: [1, 2],
    loss_percent: 0,
    longest: 600,
};

fn relays(world: &World) -> [Option<IpAddr>; 2] {
    [world.state(1, 2).relay, world.state(2, 1).relay]
}

/// Returns a world in which host 0 has just begun to relay around this flaw.
fn detoured(nats: &[Nat], flaw: Flaw) -> World {
    let mut world = settled(nats);
    world.flaws.push(flaw);
    world.stays_whole(50_000);
    assert_eq!(relays(&world), [Some(name(0)); 2]);
    world
}

#[test]
fn poor_path_is_avoided_until_it_recovers() {
    for flaw in [LOSSY, NARROW] {
        let mut world = detoured(&[Nat::None, Nat::KeepsPorts, Nat::KeepsPorts], flaw);
        let moves = world.most_moves();
        world.stays_whole(400_000);
        assert_eq!(world.most_moves(), moves, "{flaw:?}");
        world.flaws.clear();
        world.stays_whole(140_000);
        assert_eq!(relays(&world), [None; 2], "{flaw:?}");
    }
}

#[test]
fn loss_on_a_hosts_own_line_causes_no_detour() {
    let mut world = settled(&[Nat::None; 3]);
    world.flaws = Vec::from([[1, 0], [1, 2]].map(|between| Flaw { between, ..NARROW }));
    world.stays_whole(300_000);
    assert_eq!(world.most_moves(), 0);
}

/// Limits these paths to 20 kB/s. Host 1 then loses packets to host 2, until it has another path.
fn throttled(paths: &[[usize; 2]]) -> World {
    let mut world = settled(&[Nat::None; 3]);
    world.policers.extend(paths.iter().map(|&between| Policer {
        between,
        bytes_per_ms: 20,
        spent: 0,
    }));
    for _ in 0..15 {
        if world.state(1, 2).relay.is_none() {
            world.hosts[1].steering.check(world.now_ms, &[name(2)]);
        }
        world.stays_whole(1_000);
    }
    world
}

#[test]
fn throttled_path_yields_until_its_limit_ends() {
    let mut world = throttled(&[[1, 2]]);
    assert_eq!(world.state(1, 2).relay, Some(name(0)));
    world.stays_whole(600_000);
    assert_eq!(world.most_moves(), 1);
    world.policers.clear();
    world.stays_whole(240_000);
    assert_eq!(world.state(1, 2).relay, None);
}

#[test]
fn throttled_relay_is_no_detour() {
    assert_eq!(throttled(&[[1, 2], [1, 0]]).most_moves(), 0);
}

#[test]
fn detour_ends_with_its_relay() {
    let mut world = detoured(&[Nat::None; 3], NARROW);
    assert!(world.state(1, 2).has_spare_relay);
    world.hosts[0].is_up = false;
    world.heals_within(6_000);
    assert_eq!(relays(&world), [None; 2]);
}

#[test]
fn host_behind_a_poor_path_still_relays() {
    let mut world = World::new(1, &[Nat::None; 4]);
    world.cuts.extend([[3, 0], [3, 1]]);
    world.heals_within(3_000);
    world.flaws.push(NARROW);
    world.stays_whole(120_000);
    assert_eq!(relays(&world), [Some(name(0)); 2]);
    assert_eq!(world.state(1, 3).relay, Some(name(2)));
}

#[test]
fn new_process_continues_a_detour() {
    let mut world = detoured(&[Nat::None; 3], NARROW);
    let simulation::Host { steering, spec, .. } = &mut world.hosts[1];
    *steering = Steering::resume(Some(spec), steering.hand_over());
    world.stays_whole(20_000);
    assert_eq!(
        (relays(&world), world.most_moves()),
        ([Some(name(0)); 2], 1)
    );
}

#[test]
fn few_peers_are_reviewed_at_once_and_all_in_turn() {
    let mut world = settled(&[Nat::None; 12]);
    world.flaws.extend((2..12).map(|host| Flaw {
        between: [1, host],
        ..NARROW
    }));
    for _ in 0..80 {
        world.run(1_000);
        let peers = world.hosts[1].steering.peers.values();
        assert!(peers.filter(|peer| peer.is_reviewed()).count() <= REVIEWS_AT_ONCE);
    }
    world.run(120_000);
    assert!((2..12).all(|host| world.state(1, host).relay == Some(name(0))));
}
