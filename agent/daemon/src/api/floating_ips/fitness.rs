//! Measures how well this node serves the ports of a floating IP, for itself and for the holder of the address.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::Instant;
use weft_model::{NodeId, View};
use weft_netns::Family;
use weft_observe::PortResult;
use weft_translate::floating::ports;

use super::standing::{Observations, Standing};
use crate::api::daemon::Daemon;

/// Time limit for a candidate's answer. One without failures needs a fraction of a second.
pub(crate) const ANSWER: Duration = Duration::from_secs(6);

impl Daemon {
    /// Answers `Topic::Fitness` with this node's penalty.
    pub(in crate::api) async fn answer_fitness(
        &self,
        caller: NodeId,
        address: IpAddr,
    ) -> anyhow::Result<usize> {
        let this = self.this()?;
        let is_concerned = self.control.with_view(|view| {
            view.floating_ips.contains_key(&address) && is_in_subnet(view, caller, address)
        });
        ensure!(
            is_concerned,
            "{address} is no floating IP of the caller's subnet"
        );
        let probes = self.observer().test_ports(address).await;
        self.floating.set_fitness(address, |it| {
            it.invited = Some(Instant::now() + self.control.timing().scaled(ANSWER))
        });
        Ok(self.standing(this, address, probes).penalty(false))
    }

    pub(crate) fn standing(
        &self,
        this: NodeId,
        address: IpAddr,
        probes: BTreeMap<u16, PortResult>,
    ) -> Standing {
        let observer = self.observer();
        let (ports, has_router) = self.control.with_view(|view| {
            (
                ports::all(view, address),
                view.nodes
                    .values()
                    .any(|node| node.links.has_router_at(address)),
            )
        });
        let avoided = self.tunnels.avoided().borrow().clone();
        let mut broken = avoided.clone();
        broken.retain(|(node, encrypted)| {
            self.tunnels
                .verdict(*node, *encrypted)
                .is_some_and(|verdict| verdict.is_avoided)
        });
        let stalled = observer.stalled_backends();
        let stalled = self.control.with_view(|view| {
            stalled
                .iter()
                .filter_map(|id| view.endpoints.get(id)?.service)
                .collect()
        });
        let seen = Observations {
            probes,
            broken,
            avoided,
            stalled,
            lacks_rules: self.kernel.borrow().ports_error.is_some(),
            lacks_router: has_router && observer.lacks_router(Family::of(address)),
        };
        Standing::of(&ports, this, &seen)
    }
}

pub(crate) fn is_in_subnet(view: &View, node: NodeId, address: IpAddr) -> bool {
    view.nodes
        .get(&node)
        .is_some_and(|row| row.links.subnet_of(address).is_some())
}
