//! Reads the objects that all types of networks have.

use std::collections::BTreeMap;

use weft_netns::engine::{Kind, LinkView, Objects, Place, Session, Unavailable};
use weft_netns::objects::Route;

use crate::names::{self, LOOPBACK};
use crate::plan::interface::{ROUTE_METRIC, ROUTE_PROTOCOL, route_table};
use crate::plan::sandbox::{self, SYSCTLS};
use crate::spec::{LocalEndpoint, NetnsRef};

/// Links by name.
pub(crate) type Links = BTreeMap<String, LinkView>;

/// Reads all links of the component's own namespace.
pub(crate) fn all_links(session: &mut Session) -> Result<Links, String> {
    let links = session.links(&Place::Own)?.into_iter();
    Ok(links.map(|link| (link.name.clone(), link)).collect())
}

/// Reads those of the named links that exist in the component's own namespace.
pub(crate) fn some_links(
    session: &mut Session,
    names: impl IntoIterator<Item = String>,
) -> Result<Links, String> {
    let mut links = Links::new();
    for name in names {
        if !links.contains_key(&name) {
            links.extend(session.link(&Place::Own, &name)?.map(|link| (name, link)));
        }
    }
    Ok(links)
}

/// Returns the objects of a namespace with a bridge: the links that are `ours`. Assumes correct sysctls.
pub(crate) fn bridged(links: &Links, ours: impl Fn(&LinkView) -> bool) -> Objects {
    let bridge = { links.get(names::BRIDGE) }.filter(|view| view.link.kind == Kind::Bridge);
    let links = links.values().filter(|view| ours(view));
    Objects {
        links: links.map(|l| (l.name.clone(), l.beside(bridge))).collect(),
        sysctls: sandbox::sysctls(),
        ..Objects::default()
    }
}

/// Reads the sysctls of a namespace with a bridge. Those that this kernel lacks need no change.
pub(crate) fn sysctls(session: &mut Session, own: &mut Objects) -> Result<(), String> {
    let paths = SYSCTLS.map(|(path, _)| path);
    let values = session.netns(&Place::Own)?.sysctls(&paths);
    for (path, value) in paths.into_iter().zip(values.map_err(|e| e.to_string())?) {
        own.sysctls.extend(value.map(|value| (path.into(), value)));
    }
    Ok(())
}

/// Opens a container. `fault` is the reason why its spec is invalid, which matters only while it exists.
pub(crate) fn open(
    session: &mut Session,
    place: &Place,
    netns: &NetnsRef,
    fault: Option<&String>,
) -> Result<(), Unavailable> {
    match (session.open_container(place, netns), fault) {
        (Err(Unavailable::Gone), _) => Err(Unavailable::Gone),
        (_, Some(fault)) => Err(fault.clone().into()),
        (opened, None) => opened,
    }
}

/// Reads the far end of a port, if it is in `place`, and records it in the port's kind.
pub(crate) fn far_end(
    session: &mut Session,
    own: Option<&mut Objects>,
    port: Option<&LinkView>,
    place: &Place,
) -> Result<Option<LinkView>, String> {
    let Some((own, port)) = own.zip(port) else {
        return Ok(None);
    };
    let end = session.other_end(port, place)?;
    if let Some((link, end)) = own.links.get_mut(&port.name).zip(end.as_ref()) {
        link.kind = Kind::Veth(Some((place.clone(), end.name.clone())));
    }
    Ok(end)
}

/// Reads the link that has the name which `ours` should have, unless that is `ours`.
pub(crate) fn rival(
    session: &mut Session,
    place: &Place,
    name: &str,
    ours: Option<&LinkView>,
) -> Result<Option<LinkView>, String> {
    if ours.is_some_and(|ours| ours.name == name) {
        return Ok(None);
    }
    // The kernel also finds a link by an alternative name.
    let found = session.link(place, name)?;
    Ok(found.filter(|found| ours.is_none_or(|ours| ours.index != found.index)))
}

/// Describes a [`rival`].
pub(crate) fn taken(name: &str) -> String {
    format!("the container already has an interface {name} that weft did not create")
}

/// Describes the [`rival`] of an endpoint's interface.
pub(crate) fn endpoint_taken(local: &LocalEndpoint) -> Unavailable {
    format!(
        "{}; choose another name with --ifname",
        taken(&local.ifname)
    )
    .into()
}

/// Reads an endpoint's objects in its container, where `ours` is its interface and has the kind `kind`. Addresses
/// that the container added itself do not belong to the endpoint.
pub(crate) fn container(
    session: &mut Session,
    place: &Place,
    local: &LocalEndpoint,
    ours: Option<(LinkView, Kind)>,
) -> Result<Objects, String> {
    let mut objects = Objects::default();
    if let Some(mut loopback) = session.link(place, LOOPBACK)? {
        loopback.link.kind = Kind::Borrowed;
        objects.links.insert(loopback.name, loopback.link);
    }
    let Some((view, kind)) = ours else {
        return Ok(objects);
    };
    let mut link = view.link;
    link.kind = kind;
    link.addresses = session.addresses(place, view.index)?;
    link.addresses
        .retain(|net| local.addresses.iter().any(|own| own.addr() == net.addr()));
    let is_ours = |route: &Route<String>| {
        route.table == route_table(route.destination)
            && route.metric == ROUTE_METRIC
            && route.device.as_ref() == Some(&view.name)
    };
    objects.routes = { session.routes(place, ROUTE_PROTOCOL)?.into_iter() }
        .filter(is_ours)
        // The container may tune a route.
        .map(|route| Route {
            source: None,
            mtu: None,
            odd: false,
            ..route
        })
        .collect();
    objects.links.insert(view.name, link);
    Ok(objects)
}
