use std::sync::Arc;

use weft_netns::nft::condition::TCP;
use weft_netns::nft::{BaseChain, Expr, ForeignSet, Hook, NftError, RuleStep, Verdict};

use super::judge::{ChainEffect, Rules, judge};
use super::packet::{PacketDevice, PacketProperties, TrackedState};

/// Chains of a table without sets, by name.
struct TestChains(Vec<(&'static str, Vec<Vec<RuleStep>>)>);

impl Rules for TestChains {
    fn chain(&mut self, name: &str) -> Result<Arc<[Vec<RuleStep>]>, NftError> {
        let found = self.0.iter().find(|(known, _)| *known == name);
        Ok(found
            .map(|(_, rules)| rules.clone())
            .unwrap_or_default()
            .into())
    }

    fn set(&mut self, _: &str) -> Result<Arc<ForeignSet>, NftError> {
        Ok(Arc::default())
    }
}

fn packet(reply: bool) -> PacketProperties {
    PacketProperties {
        input: PacketDevice::default(),
        output: PacketDevice::default(),
        v6: false,
        protocol: TCP,
        port: None,
        flow: if reply {
            TrackedState::Reply
        } else {
            TrackedState::New
        },
        translated: true,
    }
}

fn judged(
    chains: Vec<(&'static str, Vec<Vec<RuleStep>>)>,
    packet: &PacketProperties,
) -> ChainEffect {
    let base = BaseChain {
        kind: "filter".to_owned(),
        hook: Hook::FORWARD,
        priority: 0,
        accept: false,
    };
    judge(&mut TestChains(chains), "FORWARD", &base, packet).unwrap()
}

fn verdict(verdict: Verdict) -> RuleStep {
    RuleStep::Native(Expr::Verdict(verdict))
}

/// Builds `struct xt_conntrack_mtinfo3` as `iptables-nft` embeds it for `-m conntrack`.
fn conntrack(flags: u16, inverted: u16, state: u16, status: u16) -> RuleStep {
    let mut info = vec![0; 146];
    for field in [flags, inverted, state, status, 0, 0, 0, 0, 0] {
        info.extend(field.to_ne_bytes());
    }
    RuleStep::Match {
        name: "conntrack".to_owned(),
        info,
    }
}

fn other(name: &str) -> RuleStep {
    RuleStep::Match {
        name: name.to_owned(),
        info: Vec::new(),
    }
}

#[test]
fn iptables_matches_are_parsed() {
    let accept = || verdict(Verdict::Accept);
    // --ctstate RELATED,ESTABLISHED; the same negated; --ctstate DNAT; --ctstatus DNAT.
    let established = 1 << 1 | 1 << 2;
    for (step, first, answer) in [
        (conntrack(1, 0, established, 0), false, true),
        (conntrack(1, 1, established, 0), true, false),
        (conntrack(1, 0, 1 << 7, 0), true, true),
        (conntrack(1 << 6, 0, 0, 1 << 5), true, true),
        (conntrack(1 << 6, 1 << 6, 0, 1 << 5), false, false),
    ] {
        for (reply, passes) in [(false, first), (true, answer)] {
            let chains = vec![("FORWARD", vec![vec![step.clone(), accept()]])];
            let wanted = match passes {
                true => ChainEffect::Passes,
                false => ChainEffect::Drops,
            };
            assert_eq!(judged(chains, &packet(reply)), wanted, "{step:?} {reply}");
        }
    }
    for (step, wanted) in [
        (other("comment"), ChainEffect::Passes),
        (other("mark"), ChainEffect::MayDrop),
        // Also matches the client's address, which is unknown; and a structure of unexpected length.
        (conntrack(1 | 1 << 2, 0, 1 << 3, 0), ChainEffect::MayDrop),
        (other("conntrack"), ChainEffect::MayDrop),
    ] {
        let chains = vec![("FORWARD", vec![vec![step, accept()]])];
        assert_eq!(judged(chains, &packet(false)), wanted);
    }
}

#[test]
fn untracked_packets_are_not_new() {
    let tunnel = PacketProperties {
        flow: TrackedState::Untracked,
        translated: false,
        ..packet(false)
    };
    // --ctstate NEW, --ctstate UNTRACKED.
    for (state, wanted) in [(1 << 3, ChainEffect::Drops), (1 << 8, ChainEffect::Passes)] {
        let rule = vec![conntrack(1, 0, state, 0), verdict(Verdict::Accept)];
        assert_eq!(judged(vec![("FORWARD", vec![rule])], &tunnel), wanted);
    }
}

#[test]
fn packet_is_traced_through_chains() {
    let jump = |to: &str| verdict(Verdict::Jump(to.to_owned()));
    let goto = |to: &str| verdict(Verdict::Goto(to.to_owned()));
    let accept = || vec![verdict(Verdict::Accept)];
    let back = || vec![verdict(Verdict::Return)];
    let reject = || vec![RuleStep::Target("REJECT".to_owned(), Vec::new())];
    let log = || vec![RuleStep::Target("LOG".to_owned(), Vec::new())];
    let is = |chains, wanted| assert_eq!(judged(chains, &packet(false)), wanted);
    is(
        vec![
            ("FORWARD", vec![log(), vec![jump("a")], accept()]),
            ("a", vec![back(), reject()]),
        ],
        ChainEffect::Passes,
    );
    is(
        vec![
            ("FORWARD", vec![vec![goto("a")], accept()]),
            ("a", vec![log()]),
        ],
        ChainEffect::Drops,
    );
    is(
        vec![("FORWARD", vec![reject(), accept()])],
        ChainEffect::Drops,
    );
    // A possible drop continues with the next rule, and a possible accept makes a later drop uncertain.
    is(
        vec![
            ("FORWARD", vec![vec![other("set"), jump("a")], accept()]),
            ("a", vec![reject()]),
        ],
        ChainEffect::Passes,
    );
    is(
        vec![
            ("FORWARD", vec![vec![other("set"), jump("a")]]),
            ("a", vec![accept()]),
        ],
        ChainEffect::MayDrop,
    );
    // Chains that call each other, which the kernel rejects, do not cause an endless loop.
    is(
        vec![
            ("FORWARD", vec![vec![jump("a")]]),
            ("a", vec![vec![jump("FORWARD")]]),
        ],
        ChainEffect::Drops,
    );
}

#[test]
fn port_and_address_matches_are_parsed() {
    let words =
        |words: &[u16]| -> Vec<u8> { words.iter().flat_map(|it| it.to_ne_bytes()).collect() };
    let udp = |source: u16, first, last, inverted: u8| {
        let ports = words(&[source, u16::MAX, first, last]);
        ("udp", [ports, vec![inverted, 0]].concat())
    };
    // --dports 80,FIRST:LAST
    let multiport = |first, last| {
        let mut info = [vec![1, 3], words(&[80, first, last])].concat();
        info.resize(48, 0);
        info[33] = 1;
        ("multiport", info)
    };
    let addrtype = |kind| ("addrtype", words(&[0, kind, 0, 0]));
    let tunnel = PacketProperties {
        port: Some(4789),
        ..packet(false)
    };
    for ((name, info), wanted) in [
        (udp(0, 4789, 4789, 0), ChainEffect::Passes),
        (udp(0, 4789, 4789, 2), ChainEffect::Drops),
        (udp(67, 68, 68, 0), ChainEffect::Drops),
        (udp(1024, 4000, 5000, 0), ChainEffect::MayDrop),
        (multiport(4000, 5000), ChainEffect::Passes),
        (multiport(5000, 6000), ChainEffect::Drops),
        // LOCAL, BROADCAST.
        (addrtype(1 << 2), ChainEffect::Passes),
        (addrtype(1 << 3), ChainEffect::Drops),
    ] {
        let name = name.to_owned();
        let rule = vec![RuleStep::Match { name, info }, verdict(Verdict::Accept)];
        let chains = vec![("FORWARD", vec![rule.clone()])];
        assert_eq!(judged(chains, &tunnel), wanted, "{rule:?}");
    }
}
