//! Counts the endpoints that use each address and container, so that a change finds shared ones without a search.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::spec::{LocalEndpoint, Mac, SandboxSpec};

/// Something that an endpoint uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claim {
    /// An IP address.
    Address(IpAddr),
    /// The MAC address of an endpoint of this node. Remote endpoints are listed by theirs.
    LocalMac(Mac),
    /// A namespace, by device and inode.
    Container(u64, u64),
}

/// Number of a spec's endpoints with each claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Claims(BTreeMap<Claim, u32>);

impl Claim {
    pub(super) fn container(local: &LocalEndpoint) -> Self {
        Self::Container(local.netns.device, local.netns.inode)
    }
}

impl Claims {
    pub(crate) fn of(spec: &SandboxSpec) -> Self {
        let mut claims = Self::default();
        claims.add(spec);
        claims
    }

    pub(super) fn count(&self, claim: Claim) -> u32 {
        self.0.get(&claim).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, spec: &SandboxSpec) {
        for claim in claims(spec) {
            *self.0.entry(claim).or_default() += 1;
        }
    }

    pub(super) fn remove(&mut self, spec: &SandboxSpec) {
        for claim in claims(spec) {
            match self.count(claim) {
                0 | 1 => self.0.remove(&claim),
                count => self.0.insert(claim, count - 1),
            };
        }
    }
}

fn claims(spec: &SandboxSpec) -> impl Iterator<Item = Claim> {
    let locals = spec.locals.values().flat_map(|local| {
        let addresses = local.addresses.iter().map(|net| Claim::Address(net.addr()));
        addresses.chain([Claim::LocalMac(local.mac), Claim::container(local)])
    });
    let remotes = spec.remotes.values().flat_map(|remote| &remote.addresses);
    locals.chain(remotes.copied().map(Claim::Address))
}
