//! Rules for networks of pods, whose gateway is the host.
//!
//! kube-proxy translates the destinations of Services in the host's namespace. The host forwards such connections into
//! the network, unless they come from its other containers:
//!
//! ```text
//! chain forward {
//!     iifname "wfh1" oifname != "wfh1" goto wfh1-out
//!     oifname "wfh1" iifname != "wfh1" goto wfh1-in
//! }
//! chain wfh1-out {
//!     oifname != "wfh-ingress" oifname "wfh*" goto refused
//!     ip daddr 10.244.0.0/16 goto refused
//!     ip saddr 10.244.0.0/16 accept               # if the network is internal, only with `ct status dnat`
//!     goto refused
//! }
//! chain wfh1-in { ip saddr 10.244.0.0/16 goto refused; goto to-pods }
//! chain to-pods {
//!     ct direction reply accept
//!     ct status ! dnat goto refused
//!     ct original ip daddr @own4 accept           # a NodePort
//!     iifname "wf*" goto refused                  # and "weft-gw"
//!     meta iifkind "bridge" iifname != UPLINK goto refused
//!     accept
//! }
//! chain postrouting {
//!     type nat hook postrouting priority srcnat + 10; policy accept;
//!     oifname "wfh1" goto wfh1-source
//!     iifname "wfh1" masquerade
//! }
//! chain wfh1-source { ip saddr 10.244.0.0/16 accept; ip daddr @local4 accept; masquerade }
//! ```

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_netns::nft::condition::{
    destination_is, has_any, has_none, is_device, is_family, is_not_device, source_is, status,
};
use weft_netns::nft::{
    Chain, CompareOp, CtDirection, CtKey, Expr, Hook, KeyType, Map, MapTarget, MetaKey, Register,
    Rule, TableContent, priority, set_elements,
};
use weft_netns::{Family, octets};

use super::fence::{FORWARD, REFUSED};
use super::{DEVICE_PREFIX, RouterSpec, TABLE};
use crate::names::{ENCRYPTED_MESH, HOST_END};

const TO_PODS: &str = "to-pods";
const POSTROUTING: &str = "postrouting";
/// Sets of the host's addresses, and of its pods' addresses.
const OWN: &str = "own";
const LOCAL: &str = "local";
/// Starts the names of the host's interfaces in networks, including the ingress network.
const NETWORK_PREFIX: &str = "wf";
const R: Register = Register::R1;

/// A network for pods on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodNetwork {
    /// Addresses of its endpoints on this host.
    pub local: BTreeSet<IpAddr>,
    /// Whether its endpoints leave it only through connections that the host translates.
    pub is_internal: bool,
}

/// Adds the rules for [`RouterSpec::pods`]. They must precede the other rules for these devices.
pub(super) fn add(content: &mut TableContent, spec: &RouterSpec, uplink: Option<&str>) {
    if spec.pods.is_empty() {
        return;
    }
    let mut table = PodRules(content);
    table.sets(OWN, &spec.addresses);
    let local = spec.pods.values().flat_map(|network| &network.local);
    table.sets(LOCAL, &local.copied().collect());
    table.translated(uplink);
    // After kube-proxy and the ingress table, which choose the source of some connections.
    let nat = Chain::new(TABLE, POSTROUTING);
    let nat = nat.at("nat", Hook::POSTROUTING, priority::SOURCE_NAT + 10);
    table.0.chains.push(nat);
    for (device, subnets) in &spec.devices {
        if let Some(network) = spec.pods.get(device) {
            table.leaving(device, subnets, network);
            table.entering(device, subnets);
            table.sources(device, subnets);
        }
    }
}

struct PodRules<'a>(&'a mut TableContent);

impl PodRules<'_> {
    fn leaving(&mut self, device: &str, subnets: &BTreeSet<IpNet>, network: &PodNetwork) {
        let chain = &self.chain(format!("{device}-out"));
        let is_leaving = [
            is_device(MetaKey::INPUT_NAME, device),
            is_not_device(MetaKey::OUTPUT_NAME, device),
        ];
        self.rule(FORWARD, &is_leaving.concat(), Expr::goto(chain));
        let to_network = [
            is_not_device(MetaKey::OUTPUT_NAME, ENCRYPTED_MESH),
            starts_with(MetaKey::OUTPUT_NAME, DEVICE_PREFIX),
        ];
        self.refuse(chain, &to_network.concat());
        for subnet in subnets {
            // Without its route, the packet would leave the host in clear.
            self.refuse(chain, &destination_is(CompareOp::EQ, *subnet));
        }
        for subnet in subnets {
            let mut is_permitted = source_is(CompareOp::EQ, *subnet);
            if network.is_internal {
                is_permitted.extend(has_any(CtKey::STATUS, status::DESTINATION_NAT));
            }
            self.rule(chain, &is_permitted, Expr::ACCEPT);
        }
        self.refuse(chain, &[]);
    }

    fn entering(&mut self, device: &str, subnets: &BTreeSet<IpNet>) {
        let chain = &self.chain(format!("{device}-in"));
        let is_entering = [
            is_device(MetaKey::OUTPUT_NAME, device),
            is_not_device(MetaKey::INPUT_NAME, device),
        ];
        self.rule(FORWARD, &is_entering.concat(), Expr::goto(chain));
        for subnet in subnets {
            // Pods and their policies trust these addresses.
            self.refuse(chain, &source_is(CompareOp::EQ, *subnet));
        }
        self.rule(chain, &[], Expr::goto(TO_PODS));
    }

    /// Admits replies, and the connections that the host has translated for other clients than its containers.
    fn translated(&mut self, uplink: Option<&str>) {
        let chain = &self.chain(TO_PODS.to_owned());
        let is_reply = [R.ct(CtKey::DIRECTION), R.is(&[CtDirection::REPLY.0])];
        self.rule(chain, &is_reply, Expr::ACCEPT);
        self.refuse(chain, &has_none(CtKey::STATUS, status::DESTINATION_NAT));
        for (family, key) in [
            (Family::V4, CtKey::DESTINATION4),
            (Family::V6, CtKey::DESTINATION6),
        ] {
            let is_own = [R.ct_original(key), R.is_in(&set_name(OWN, family))];
            self.rule(chain, &[is_family(family), is_own].concat(), Expr::ACCEPT);
        }
        self.refuse(chain, &starts_with(MetaKey::INPUT_NAME, NETWORK_PREFIX));
        self.refuse(chain, &is_device(MetaKey::INPUT_NAME, HOST_END));
        let mut from_bridge = is_device(MetaKey::INPUT_KIND, "bridge").to_vec();
        if let Some(uplink) = uplink {
            from_bridge.extend(is_not_device(MetaKey::INPUT_NAME, uplink));
        }
        self.refuse(chain, &from_bridge);
        // The rule above for translated connections does not match packets without a flow.
        let is_translated = has_any(CtKey::STATUS, status::DESTINATION_NAT);
        self.rule(chain, &is_translated, Expr::ACCEPT);
        self.refuse(chain, &[]);
    }

    /// Masquerades the connections whose replies would not return through this host.
    fn sources(&mut self, device: &str, subnets: &BTreeSet<IpNet>) {
        let chain = &self.chain(format!("{device}-source"));
        let is_entering = is_device(MetaKey::OUTPUT_NAME, device);
        self.rule(POSTROUTING, &is_entering, Expr::goto(chain));
        let is_leaving = is_device(MetaKey::INPUT_NAME, device);
        self.rule(POSTROUTING, &is_leaving, Expr::Masquerade);
        for subnet in subnets {
            self.rule(chain, &source_is(CompareOp::EQ, *subnet), Expr::ACCEPT);
        }
        for family in Family::ALL {
            let is_local = [
                R.destination_address(family),
                R.is_in(&set_name(LOCAL, family)),
            ];
            self.rule(chain, &[is_family(family), is_local].concat(), Expr::ACCEPT);
        }
        self.rule(chain, &[], Expr::Masquerade);
    }

    /// Adds one set for each family.
    fn sets(&mut self, name: &str, addresses: &BTreeSet<IpAddr>) {
        for family in Family::ALL {
            let name = set_name(name, family);
            let key = [KeyType::address(family)];
            let set = Map::new(TABLE, &name, &key, MapTarget::Nothing);
            self.0.maps.push(set);
            let own = addresses.iter().filter(|it| Family::of(**it) == family);
            let elements = set_elements(own.map(|it| octets(*it)));
            self.0.elements.insert(name, elements);
        }
    }

    fn chain(&mut self, name: String) -> String {
        self.0.chains.push(Chain::new(TABLE, &name));
        name
    }

    fn rule(&mut self, chain: &str, conditions: &[Expr], last: Expr) {
        let exprs = [conditions, &[last]].concat();
        self.0.rules.push(Rule::new(TABLE, chain, exprs));
    }

    fn refuse(&mut self, chain: &str, conditions: &[Expr]) {
        self.rule(chain, conditions, Expr::goto(REFUSED));
    }
}

fn set_name(name: &str, family: Family) -> String {
    let version = if family == Family::V4 { 4 } else { 6 };
    format!("{name}{version}")
}

/// `iifname "wf*"`, or `oifname`.
fn starts_with(key: MetaKey, prefix: &str) -> [Expr; 2] {
    [R.meta(key), R.is(prefix.as_bytes())]
}
