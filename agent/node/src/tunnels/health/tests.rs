use super::*;

const TICK_MS: u64 = 50;

/// A tunnel that is probed as the monitor does it. Every suspicion is confirmed.
#[derive(Default)]
struct Simulation {
    health: PathHealth,
    ms: u64,
    probes: u32,
    /// Times at which the tunnel was avoided or used again.
    moves: Vec<u64>,
}

impl Simulation {
    /// `passes` gets the time, and the kind of probe.
    fn run(
        &mut self,
        seconds: u64,
        mut passes: impl FnMut(u64, ProbeKind) -> bool,
    ) -> Option<PathFault> {
        for _ in 0..seconds * 1000 / TICK_MS {
            self.ms += TICK_MS;
            let (now, health) = (Duration::from_millis(self.ms), &mut self.health);
            if !health.is_suspect() && !self.ms.is_multiple_of(1000) {
                continue;
            }
            let was_avoided = health.is_avoided();
            health.advance(now);
            if let Some(suspicion) = health.suspicion() {
                health.confirm(suspicion.fault, now);
            }
            self.moves
                .extend((health.is_avoided() != was_avoided).then_some(self.ms));
            let (sequence, kind) = health.send(now);
            self.probes += 1;
            if passes(self.ms, kind) {
                health.answered(sequence);
            }
        }
        self.health.fault()
    }
}

fn random(seed: u64, percent: u8) -> impl FnMut(u64, ProbeKind) -> bool {
    let mut random = fastrand::Rng::with_seed(seed);
    move |_, _| random.u8(..100) >= percent
}

#[test]
fn healthy_tunnel_gets_a_probe_per_second() {
    let mut path = Simulation::default();
    assert_eq!(path.run(60, |_, _| true), None);
    assert_eq!(path.probes, 60);
}

#[test]
fn blocked_tunnel_is_avoided_until_it_returns() {
    let mut path = Simulation::default();
    assert_eq!(path.run(6, |_, _| false), Some(BLOCKED_FAULT));
    let before = path.probes;
    path.run(60, |_, _| false);
    assert_eq!(path.probes - before, 60);
    assert_eq!(path.run(10, |_, _| true), None);
    assert_eq!(path.moves.len(), 2);
}

#[test]
fn verdict_ends_with_its_path() {
    let [direct, relay] = ["192.0.2.2:4500", "192.0.2.1:4500"].map(|it| it.parse().unwrap());
    let mut path = Simulation::default();
    path.run(6, |_, _| false);
    for _ in 0..2 {
        path.health.follow(direct);
        assert!(path.health.is_avoided());
    }
    path.health.follow(relay);
    assert!(!path.health.is_avoided() && path.health.fault().is_none());
}

#[test]
fn short_interruption_is_no_fault() {
    let mut path = Simulation::default();
    path.run(60, |ms, _| !(10_000..12_000).contains(&ms));
    assert!(path.health.recovered.is_none() && !path.health.is_suspect());
    assert_eq!(path.health.fault(), None);
}

#[test]
fn loss_is_reported_and_heavy_loss_avoided() {
    for seed in 0..50 {
        for (percent, is_avoided) in [(20, false), (70, true)] {
            let mut path = Simulation::default();
            let fault = path.run(45, random(seed, percent));
            assert!(
                matches!(fault, Some(PathFault::Lossy(_))),
                "{seed}: {fault:?}"
            );
            assert_eq!(path.health.is_avoided(), is_avoided, "{seed}");
            assert_eq!(path.run(10, |_, _| true), None);
        }
        let mut path = Simulation::default();
        let fault = path.run(600, random(seed, 1));
        assert!(fault.is_none() && path.moves.is_empty(), "{seed}");
    }
}

#[test]
fn lost_full_sized_probes_mean_a_narrow_path() {
    let mut path = Simulation::default();
    let narrow = Some(PathFault::Narrow { mtu: 0 });
    assert_eq!(path.run(11, |_, kind| kind != ProbeKind::Echo(0)), narrow);
    assert_eq!(path.run(60, |_, kind| kind != ProbeKind::Echo(0)), narrow);
    assert!(!path.health.is_suspect());
    assert_eq!(path.run(15, |_, _| true), None);
}

#[test]
fn rate_limit_is_no_narrow_path() {
    let mut path = Simulation::default();
    let mut large = 0;
    // One full-sized probe in six finds enough tokens.
    let mut passes = |_, kind| {
        large += u32::from(kind == ProbeKind::Echo(0));
        kind != ProbeKind::Echo(0) || large % 6 == 3
    };
    for second in 0..60 {
        let fault = path.run(1, &mut passes);
        assert!(
            matches!(fault, Some(PathFault::Lossy(_))) || fault.is_none() && second < 15,
            "{fault:?}"
        );
    }
    assert_eq!(path.run(15, |_, _| true), None);
}

#[test]
fn flapping_is_damped() {
    for half_period in [2000, 5000, 15_000] {
        let mut path = Simulation::default();
        path.run(600, |ms, _| (ms / half_period) % 2 == 1);
        assert!(
            path.health.is_avoided() && path.moves.len() <= 3,
            "{:?}",
            path.moves
        );
        assert_eq!(path.run(140, |_, _| true), None);
    }
}

#[test]
fn verdict_of_an_earlier_agent_lasts_until_replies() {
    let mut path = Simulation {
        health: PathHealth::avoided(),
        ..Simulation::default()
    };
    path.run(3, |_, _| false);
    path.health.dismiss();
    assert!(path.health.is_avoided());
    assert_eq!(path.run(10, |_, _| true), None);
}

#[test]
fn tunnel_that_passes_only_icmp_is_avoided() {
    let mut path = Simulation::default();
    let only_icmp = |_, kind| kind != ProbeKind::Connection;
    assert!(path.run(7, only_icmp).unwrap().passes_only_icmp());
    assert!(path.health.is_avoided());
    let before = path.probes;
    assert!(path.run(60, only_icmp).unwrap().passes_only_icmp());
    assert_eq!(path.probes - before, 60);
    assert_eq!(path.run(12, |_, _| true), None);
}

#[test]
fn dead_link_of_four_is_loss_whichever_link_icmp_takes() {
    for seed in 0..50 {
        let mut path = Simulation::default();
        let mut other_link = random(seed, 25);
        let fault = path.run(60, |ms, kind| match kind {
            ProbeKind::Connection => other_link(ms, kind),
            _ => seed % 2 == 0,
        });
        assert!(
            matches!(fault, Some(PathFault::Lossy(_))) && path.moves.is_empty(),
            "{seed}: {fault:?}"
        );
    }
}
