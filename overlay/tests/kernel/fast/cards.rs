//! Network cards in the place of the veth pair between two hosts.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::lab::*;

/// The namespace that owns the cards.
const OWNER: &str = "/proc/1/ns/net";

/// Two cards that are wired to each other. They return to their owner in the end.
pub(super) struct Cards {
    names: Vec<String>,
    hosts: Vec<PathBuf>,
}

impl Cards {
    /// Returns those that `WEFT_TEST_CARDS` names.
    pub(super) fn wanted() -> Option<Self> {
        let names = std::env::var("WEFT_TEST_CARDS").ok()?;
        Some(Self {
            names: names.split(' ').map(str::to_owned).collect(),
            hosts: Vec::new(),
        })
    }

    pub(super) fn lend(&mut self, hosts: &[Host; 2]) {
        for (name, host) in self.names.iter().zip(hosts) {
            let netns = host.netns.display();
            sh(
                Path::new(OWNER),
                &format!("ip link set {name} netns {netns}"),
            );
            // QEMU's vmxnet3 filters by the address with which the card has started.
            sh(
                &host.netns,
                &format!("ip link set {name} promisc on name u0"),
            );
            self.hosts.push(host.netns.clone());
        }
    }

    pub(super) fn wait_for_carrier(&self) {
        let deadline = Instant::now() + crate::wire::LONG;
        for host in &self.hosts {
            while !sh(host, "ip link show u0").contains("state UP") {
                assert!(Instant::now() < deadline, "the card has no carrier");
                std::thread::sleep(Duration::from_millis(100));
            }
        }
    }
}

impl Drop for Cards {
    fn drop(&mut self) {
        for (name, host) in self.names.iter().zip(&self.hosts) {
            sh(host, &format!("ip link set u0 down name {name}"));
            sh(host, &format!("ip link set {name} netns {OWNER}"));
        }
    }
}
