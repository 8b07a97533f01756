//! Assigns the host's flows to containers. A short job may have a gateway address for less time than a sample takes.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_model::EndpointId;

use super::key::{FlowKey, Tally};
use super::ledger::ROWS_MAX;

/// Time for which a flow waits for the owner of its address.
const PATIENCE: Duration = Duration::from_secs(1);

/// An increase of one counter.
pub(super) type Count = (FlowKey, Tally, u64);

/// The owners of gateway addresses, each by one of its endpoints.
#[derive(Default)]
pub(super) struct GatewayOwners {
    owners: BTreeMap<IpAddr, EndpointId>,
    waiting: Vec<(Count, Instant)>,
}

impl GatewayOwners {
    pub(super) fn owner(&self, address: IpAddr) -> Option<EndpointId> {
        self.owners.get(&address).copied()
    }

    pub(super) fn assign(&mut self, addresses: &[IpAddr], owner: EndpointId) {
        self.owners
            .extend(addresses.iter().map(|address| (*address, owner)));
    }

    /// Returns the counts that have an owner, or have waited for one in vain. Then frees the addresses of ended containers:
    /// their last packets are among `news`.
    pub(super) fn attribute(
        &mut self,
        news: Vec<Count>,
        is_running: impl Fn(EndpointId) -> bool,
        now: Instant,
    ) -> Vec<(Count, Option<EndpointId>)> {
        let earlier = std::mem::take(&mut self.waiting);
        let mut done = Vec::new();
        for (count, since) in earlier
            .into_iter()
            .chain(news.into_iter().map(|it| (it, now)))
        {
            let owner = self.owner(count.0.gateway());
            if owner.is_none() && now - since < PATIENCE && self.waiting.len() < ROWS_MAX {
                self.waiting.push((count, since));
            } else {
                done.push((count, owner));
            }
        }
        // Peers keep sending to a container that has ended.
        let own = done.iter().filter(|((key, tally, _), _)| match tally {
            Tally::Sent | Tally::Returned => {
                key.client.is_unspecified() == (*tally == Tally::Returned)
            }
            _ => matches!(tally, Tally::Opened | Tally::Pinged),
        });
        let in_use = BTreeSet::from_iter(own.map(|((key, ..), _)| *key));
        done.retain(|((key, ..), owner)| owner.is_some() || in_use.contains(key));
        self.owners.retain(|_, owner| is_running(*owner));
        done
    }
}

#[cfg(test)]
#[expect(
    clippy::disallowed_methods,
    reason = "the tests need an instant to count from"
)]
mod tests {
    use weft_model::Protocol;

    use super::*;

    #[test]
    fn reused_address_has_the_flows_of_its_present_owner() {
        let (mut gateways, now) = (GatewayOwners::default(), Instant::now());
        let (client, [first, second]) = (
            [172, 18, 0, 2].into(),
            [1, 2].map(|it| EndpointId::new([it; 10])),
        );
        let key = FlowKey {
            client,
            server: [192, 0, 2, 1].into(),
            protocol: Protocol::Tcp,
            port: 80,
        };
        let (opened, late) = ((key, Tally::Opened, 1), (key, Tally::Returned, 40));
        gateways.assign(&[client], first);
        assert_eq!(
            gateways.attribute(vec![opened], |_| false, now),
            [(opened, Some(first))]
        );
        assert_eq!(gateways.attribute(vec![opened], |_| false, now), []);
        gateways.assign(&[client], second);
        assert_eq!(
            gateways.attribute(vec![], |_| false, now),
            [(opened, Some(second))]
        );
        for (count, wanted) in [(late, &[][..]), (opened, &[(opened, None)])] {
            assert_eq!(gateways.attribute(vec![count], |_| false, now), []);
            assert_eq!(
                gateways.attribute(vec![], |_| false, now + PATIENCE),
                wanted
            );
        }
    }
}
