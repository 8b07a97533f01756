//! A packet between pods crosses the bridge twice: to its host, and from there. Only the crossing on the server's side
//! counts, because kube-proxy may give the other one the address of a Service.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_model::{EndpointIndex, NetworkId, NodeId, View};
use weft_netns::nft::condition::{is_device, is_frame_of, is_tcp};
use weft_netns::nft::{Expr, MetaKey, Verdict};
use weft_netns::{Family, octets};
use weft_overlay::names;

use super::{FlowRules, R, has_flags};
use crate::flows::key::Tally;
use crate::headers::SYN;

/// This host's endpoint on a network for pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::flows) struct PodRouter {
    port: String,
    addresses: Vec<IpAddr>,
    subnets: Vec<IpNet>,
}

impl PodRouter {
    /// Returns `None` for other networks, and until the host has joined.
    pub(in crate::flows) fn of(
        view: &View,
        index: &EndpointIndex,
        network: NetworkId,
        this: NodeId,
    ) -> Option<Self> {
        let row = view
            .networks
            .get(&network)
            .filter(|it| it.driver.is_for_pods())?;
        let host = index.host(network, this)?;
        Some(Self {
            port: names::port(&host.id.to_string()),
            addresses: host.addresses().collect(),
            subnets: row.subnets.iter().map(|it| it.cidr).collect(),
        })
    }
}

impl FlowRules<'_> {
    /// Skips requests on their way to the host, and replies on their way from it. The host's own packets cross once.
    pub(super) fn skip_repeats(&mut self, router: &PodRouter) {
        let (family, servers) = (self.family, self.name("servers"));
        let [requests, replies] = ["skip-requests", "skip-replies"].map(|name| self.chain(name));
        let is_server = |tally| [&self.server(tally, 0)[..], &[R.is_in(&servers)]].concat();
        let (to_server, from_server) = (is_server(Tally::Sent), is_server(Tally::Returned));
        self.rule(&requests, &[&is_tcp(), &has_flags(SYN), &[Expr::ACCEPT]]);
        self.rule(&requests, &[&to_server, &[Expr::ACCEPT]]);
        // Between two servers, the other chain skips both directions.
        self.rule(&replies, &[&to_server, &[Expr::Verdict(Verdict::Return)]]);
        self.rule(&replies, &[&from_server, &[Expr::ACCEPT]]);

        let Some(own) = router
            .addresses
            .iter()
            .find(|it| Family::of(**it) == family)
        else {
            return;
        };
        for (device, address, chain) in [
            (
                MetaKey::OUTPUT_NAME,
                R.destination_address(family),
                requests,
            ),
            (MetaKey::INPUT_NAME, R.source_address(family), replies),
        ] {
            let subnets = router.subnets.iter();
            for subnet in subnets.filter(|it| Family::of(it.addr()) == family) {
                let is_pod = [
                    address.clone(),
                    R.is_not(&octets(*own)),
                    R.masked(&octets(subnet.netmask())),
                    R.is(&octets(subnet.network())),
                ];
                self.rule(
                    "bridged",
                    &[
                        &is_frame_of(family),
                        &is_device(device, &router.port),
                        &is_pod,
                        &[Expr::jump(&chain)],
                    ],
                );
            }
        }
    }
}
