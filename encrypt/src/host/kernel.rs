//! Reads the host's device, routes and rules.

use std::convert::Infallible;
use std::net::IpAddr;

use weft_netns::Family;
use weft_netns::engine::{
    self, ApplyError, Kind, Objects, Place, Reconciler, Session, State, Step,
};

use super::plan::objects;
use super::{HostSpec, PROTOCOL, ROUTE_TABLE, TAP, TAP_ADDRESS};

/// Reconciliation of the routing to the user-space path.
pub(super) struct Routing<'a> {
    /// `None` removes the routing.
    pub(super) spec: Option<&'a HostSpec>,
    /// Whether the device exists and is used.
    pub(super) has_tap: bool,
}

impl Reconciler for Routing<'_> {
    type Custom = Infallible;

    /// The device may appear or disappear during an attempt.
    const ROUNDS: usize = 3;

    fn plan(&mut self, session: &mut Session) -> Result<Vec<Step<Infallible>>, ApplyError> {
        let unread = |reason| ApplyError::new("read the host's routes", reason);
        let mut observed = routing(session).map_err(unread)?;
        let mut wanted = Objects::default();
        if let Some(spec) = self.spec {
            self.has_tap = tap(session, &mut observed)
                .map_err(|reason| ApplyError::new(&format!("use device {TAP}"), reason))?;
            let families = families(session, spec)
                .map_err(|reason| ApplyError::new("route the inner port", reason))?;
            wanted = objects(spec, families, self.has_tap);
        }
        let ops = engine::plan(&State::of_host(wanted), &State::of_host(observed));
        Ok(ops.into_iter().map(Step::Engine).collect())
    }
}

/// Reads our rules, and all routes of our table: a route of another program there could expose traffic.
fn routing(session: &mut Session) -> Result<Objects, String> {
    Ok(Objects {
        rules: session.rules(&Place::Host, PROTOCOL)?,
        routes: session.table(&Place::Host, ROUTE_TABLE)?,
        ..Objects::default()
    })
}

/// Adds the device to the observed objects. Returns whether it exists.
fn tap(session: &mut Session, observed: &mut Objects) -> Result<bool, String> {
    let Some(mut view) = session.link(&Place::Host, TAP)? else {
        return Ok(false);
    };
    if view.link.kind != Kind::Tap {
        return Err("the existing device is not a TAP; remove it".to_owned());
    }
    let mut addresses = session.addresses(&Place::Host, view.index)?;
    addresses.retain(|net| net.addr() == IpAddr::V4(TAP_ADDRESS));
    (view.link.kind, view.link.addresses) = (Kind::Borrowed, addresses);
    observed.links.insert(view.name, view.link);
    Ok(true)
}

/// Returns the address families that the host has enabled.
fn families(session: &mut Session, spec: &HostSpec) -> Result<&'static [Family], String> {
    let host = session.netns(&Place::Host)?;
    let is_off = host.sysctl("ipv6/conf/lo/disable_ipv6");
    match (is_off.map_err(|e| e.to_string())?.as_deref(), spec.family()) {
        (Some("0"), _) => Ok(&Family::ALL),
        (_, Family::V4) => Ok(&[Family::V4]),
        (_, Family::V6) => {
            let why = "the data-path address is an IPv6 address, and IPv6 is disabled on this host";
            Err(why.to_owned())
        }
    }
}
