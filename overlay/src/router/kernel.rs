//! Reads the host's routes and addresses.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::IpAddr;

use nix::net::if_::if_indextoname;
use weft_netns::Netns;
use weft_netns::engine::{self, ApplyError, Objects, Place, Reconciler, Session, State, Step};
use weft_netns::rtnl::Rtnl;

use super::plan::{Uplink, objects};
use super::{PROTOCOL, RouterSpec, link_local};

/// Reconciliation of the host's routes.
pub(super) struct Routes<'a> {
    pub(super) spec: &'a RouterSpec,
    /// Nodes outside this host's segment.
    pub(super) apart: BTreeSet<IpAddr>,
}

impl Reconciler for Routes<'_> {
    type Custom = Infallible;

    fn plan(&mut self, session: &mut Session) -> Result<Vec<Step<Infallible>>, ApplyError> {
        let read = read(session, self.spec.local);
        let (observed, uplink) = read.map_err(|e| ApplyError::new("read the host's routes", e))?;
        let wanted;
        (wanted, self.apart) = objects(self.spec, uplink.as_ref());
        let ops = engine::plan(&State::of_host(wanted), &State::of_host(observed));
        Ok(ops.into_iter().map(Step::Engine).collect())
    }
}

/// Reads the router's objects, and the interface that has the address `local`.
fn read(session: &mut Session, local: Option<IpAddr>) -> Result<(Objects, Option<Uplink>), String> {
    let addresses = session.rtnl(&Place::Host)?.interface_addresses();
    let addresses = addresses.map_err(|e| e.to_string())?;
    let (mut objects, mut uplink) = (Objects::default(), None);
    for (index, net) in &addresses {
        let is_uplink = uplink.is_none() && Some(net.addr()) == local;
        if (is_uplink || is_ours(net.addr()))
            && let Some(view) = session.link_at(&Place::Host, *index)?
        {
            let link = objects.links.entry(view.name.clone()).or_default();
            link.addresses.extend(is_ours(net.addr()).then_some(net));
            if is_uplink {
                let prefixes = { addresses.iter() }
                    .filter(|(at, net)| at == index && net.prefix_len() < net.max_prefix_len())
                    .map(|(_, net)| net.trunc());
                let (name, prefixes) = (view.name, prefixes.collect());
                uplink = Some(Uplink { name, prefixes });
            }
        }
    }
    objects.routes = session.routes(&Place::Host, PROTOCOL)?;
    Ok((objects, uplink))
}

/// Returns the name of the interface that has an address.
pub(super) fn device_of(address: Option<IpAddr>) -> Result<Option<String>, String> {
    let host = Netns::current().map_err(|e| e.to_string())?;
    let addresses = Rtnl::open(&host)?.interface_addresses();
    let addresses = addresses.map_err(|e| e.to_string())?;
    let own = addresses
        .iter()
        .find(|(_, net)| Some(net.addr()) == address);
    let name = own.and_then(|(index, _)| if_indextoname(*index).ok());
    Ok(name.map(|name| name.to_string_lossy().into_owned()))
}

/// Whether [`link_local`] generated an address.
fn is_ours(address: IpAddr) -> bool {
    let IpAddr::V6(address) = address else {
        return false;
    };
    let [.., a, b, c, d] = address.octets();
    link_local([a, b, c, d].into()) == address
}
