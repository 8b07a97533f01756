//! Reads the gateway's objects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::Path;

use ipnet::IpNet;
use netlink_packet_route::route::{RouteHeader, RouteMessage};
use weft_netns::engine::{
    Kind, LinkView, Objects, Place, Session, Setting, Unavailable, is_settled,
};
use weft_netns::objects::is_link_local;
use weft_netns::{EntryState, Family};

use super::{Hub, view};
use crate::gateway::layout::{self, HOST_END, LEG, LEG_PROTOCOL, PROTOCOL, UPLINK};
use crate::gateway::plan::{self, ObservedGateway, switches};
use crate::gateway::record::Record;
use crate::gateway::spec::{GatewaySpec, address_of, mac};
use crate::host::is_own_link;
use crate::kernel::read::{self, Links};
use crate::names;
use crate::sources::{FilterTable, SourceFilter};

/// Reads the gateway. With `keys`, reads only those legs of an existing one.
pub(super) fn observe(
    session: &mut Session,
    (hub, filter): (Hub<'_>, &mut FilterTable),
    spec: Option<&GatewaySpec>,
    keys: Option<&BTreeSet<String>>,
) -> Result<ObservedGateway, String> {
    let mut reader = Reader {
        links: Links::new(),
        observed: ObservedGateway::default(),
        session,
    };
    reader.hub(hub.path, keys)?;
    if !hub.filters_sources {
        reader.observed.filter = SourceFilter::Unsupported;
    } else if let Some(spec) = spec {
        reader.filter(filter, spec, keys)?;
    }
    let meshes = spec.into_iter().flat_map(GatewaySpec::meshes);
    match keys {
        None => reader.host(&Vec::from_iter(meshes.map(|mesh| mesh.ifname.as_str())))?,
        Some(_) => {
            let host = reader.session.netns(&Place::Host)?;
            let forwarding = host.sysctl(names::FORWARD6);
            reader.observed.ipv6 = forwarding.map_err(|error| error.to_string())?.is_some();
        }
    }
    if let Some(spec) = spec.filter(|spec| keys.is_none() && !spec.shadowed.is_empty()) {
        reader.outside_routes(&spec.shadowed)?;
    }
    reader.detached(spec)?;
    if let Some(spec) = spec {
        // With only some legs, an unread one may have the same address.
        let kept = keys.is_none().then(|| reader.kept_addresses(spec));
        reader.legs(spec, &kept.unwrap_or_default());
    }
    Ok(reader.observed)
}

struct Reader<'a> {
    session: &'a mut Session,
    /// Links of the hub.
    links: Links,
    observed: ObservedGateway,
}

impl Reader<'_> {
    fn hub(&mut self, path: &Path, keys: Option<&BTreeSet<String>>) -> Result<(), String> {
        self.observed.state.namespace = self.session.open_own(path)?;
        self.links = match (self.observed.state.namespace, keys) {
            (EntryState::Namespace, None) => read::all_links(self.session)?,
            (EntryState::Namespace, Some(keys)) => {
                let ports = keys.iter().map(|key| layout::port(key));
                read::some_links(self.session, ports.chain([names::BRIDGE.to_owned()]))?
            }
            (_, Some(_)) => return Err("its namespace does not exist".to_owned()),
            (_, None) => return Ok(()),
        };
        let mut hub = read::bridged(&self.links, |view| {
            [names::BRIDGE, UPLINK].contains(&view.name.as_str()) || layout::is_port(&view.name)
        });
        if keys.is_none() {
            read::sysctls(self.session, &mut hub)?;
            self.session.entries(&mut hub)?;
        } else {
            let aliases = self.links.values().filter_map(|view| view.link.alias());
            let records = aliases.filter_map(Record::from_alias);
            let macs = records.map(|record| mac(record.address)).collect();
            self.session.entries_of(&mut hub, &macs, &BTreeSet::new())?;
        }
        *self.observed.state.at(Place::Own) = hub;
        Ok(())
    }

    /// Reads the source filter, or its part for some legs. That part outlives their ports, so the filter itself
    /// provides their former addresses.
    fn filter(
        &mut self,
        table: &mut FilterTable,
        spec: &GatewaySpec,
        keys: Option<&BTreeSet<String>>,
    ) -> Result<(), String> {
        let Some(keys) = keys else {
            if self.observed.state.namespace == EntryState::Namespace {
                self.observed.filter = table.read(self.session)?;
            }
            return Ok(());
        };
        let keys: BTreeMap<_, _> = keys.iter().map(|key| (layout::port(key), key)).collect();
        let ports = table.ports(self.session)?.into_iter();
        let legs = ports.filter_map(|(port, mac)| Some((keys.get(&port)?, address_of(mac))));
        let sources = legs.flat_map(|(key, v4)| plan::leg_sources(spec, key, v4));
        self.observed.filter = table.read_some(self.session, &sources.collect())?;
        Ok(())
    }

    /// Reads the host's own routes to addresses in these subnets.
    fn outside_routes(&mut self, subnets: &BTreeSet<IpNet>) -> Result<(), String> {
        let mut query = RouteMessage::default();
        query.header.table = RouteHeader::RT_TABLE_MAIN;
        let messages = self
            .session
            .rtnl(&Place::Host)?
            .routes(&Family::ALL, &query);
        let messages = messages.map_err(|e| e.to_string())?;
        let routes = messages.iter().filter_map(view::host_route);
        let routes = routes.filter(|route| {
            { subnets.iter() }.any(|subnet| plan::overlap(*subnet, route.destination).is_some())
        });
        let mut routes = self.session.with_names(&Place::Host, routes.collect())?;
        routes.retain(|route| route.device.as_deref().is_some_and(|it| !is_own_link(it)));
        self.observed.outside_routes = routes;
        Ok(())
    }

    fn host(&mut self, meshes: &[&str]) -> Result<(), String> {
        let place = Place::Host;
        let links = self.session.links(&place)?;
        let ours = self.far_end(UPLINK, &place)?;
        let index = ours.as_ref().map(|view| view.index);
        let mut host = self.objects(&place, PROTOCOL, ours)?;
        for mut view in links {
            if meshes.contains(&view.name.as_str()) && view.link.has(&Setting::Up) {
                self.observed.meshes.insert(view.name.clone());
            }
            if Some(view.index) != index && (view.name == HOST_END || layout::is_port(&view.name)) {
                view.link.kind = Kind::Other;
                host.links.insert(view.name, view.link);
            }
        }
        let paths = switches::names(meshes);
        let borrowed: Vec<&str> = paths.iter().map(String::as_str).collect();
        let values = self.session.netns(&place)?.sysctls(&borrowed);
        let found = paths.into_iter().zip(values.map_err(|e| e.to_string())?);
        host.sysctls = { found.filter_map(|(path, value)| Some((path, value?))) }.collect();
        self.observed.ipv6 = host.sysctls.contains_key(names::FORWARD6);
        *self.observed.state.at(place) = host;
        Ok(())
    }

    /// Reads the rules in containers that have a port but no longer a leg. Their routes end with the port.
    fn detached(&mut self, spec: Option<&GatewaySpec>) -> Result<(), String> {
        let attached = BTreeSet::from_iter(spec.iter().flat_map(|spec| spec.legs.values()));
        for (name, view) in &self.links {
            let record = view.link.alias().and_then(Record::from_alias);
            let netns = record.and_then(|record| record.netns);
            let Some(netns) = netns.filter(|netns| !attached.contains(netns)) else {
                continue;
            };
            let place = Place::Detached(name.clone());
            match self.session.open_container(&place, &netns) {
                Ok(()) => {
                    let rules = self.session.rules(&place, LEG_PROTOCOL)?;
                    self.observed.state.at(place).rules = rules;
                }
                Err(Unavailable::Gone) => {}
                Err(Unavailable::Unusable(reason)) => {
                    tracing::warn!(reason, "cannot remove the routing rules of a container");
                }
            }
        }
        Ok(())
    }

    /// Returns the legs that certainly keep their recorded address: no other port records it.
    fn kept_addresses(&self, spec: &GatewaySpec) -> BTreeMap<String, Ipv4Addr> {
        let mut holders: BTreeMap<Ipv4Addr, Vec<String>> = BTreeMap::new();
        for (name, view) in self.links.iter().filter(|(name, _)| layout::is_port(name)) {
            let record = view.link.alias().and_then(Record::from_alias);
            match record.filter(|it| layout::port(&it.key) == *name && spec.is_for_legs(it.address))
            {
                Some(record) => holders.entry(record.address).or_default().push(record.key),
                // This leg claims an address from its container.
                None => return BTreeMap::new(),
            }
        }
        let unique = holders.into_iter().filter(|(_, keys)| keys.len() == 1);
        unique
            .filter_map(|(address, mut keys)| Some((keys.pop()?, address)))
            .collect()
    }

    fn legs(&mut self, spec: &GatewaySpec, kept: &BTreeMap<String, Ipv4Addr>) {
        let faults = spec.leg_faults();
        for (key, netns) in &spec.legs {
            let place = Place::Container(key.clone());
            let read = read::open(self.session, &place, netns, faults.get(key.as_str()))
                .and_then(|()| Ok(self.leg(key, &place, spec.egress.get(key))?));
            let wanted = kept
                .get(key)
                .map(|v4| plan::leg(spec, &self.observed, key, *v4));
            match (read, wanted) {
                (Ok(objects), Some(wanted)) if is_settled(&wanted, &objects) => {}
                (Ok(objects), _) => *self.observed.state.at(place) = objects,
                (Err(why), _) => drop(self.observed.unavailable.insert(key.clone(), why)),
            }
        }
    }

    fn leg(
        &mut self,
        key: &str,
        place: &Place,
        egress: Option<&BTreeSet<Family>>,
    ) -> Result<Objects, String> {
        let host = self.session.netns(&Place::Host)?.identity();
        if self.session.netns(place)?.identity() == host {
            let why = "it is the host's own namespace, which needs no gateway interface";
            return Err(why.to_owned());
        }
        let ours = self.far_end(&layout::port(key), place)?;
        if read::rival(self.session, place, LEG, ours.as_ref())?.is_some() {
            return Err(read::taken(LEG));
        }
        if let Some(families) = egress {
            let mut query = RouteMessage::default();
            query.header.table = RouteHeader::RT_TABLE_MAIN;
            let routes = self.session.rtnl(place)?.routes(&Family::ALL, &query);
            let routes = routes.map_err(|e| e.to_string())?;
            let foreign =
                { routes.iter() }.filter_map(|it| view::foreign_default(it, LEG_PROTOCOL));
            let foreign = foreign.filter(|family| families.contains(family));
            self.observed.own_way.insert(key.into(), foreign.collect());
        }
        self.objects(place, LEG_PROTOCOL, ours)
    }

    fn far_end(&mut self, port: &str, place: &Place) -> Result<Option<LinkView>, String> {
        let hub = self.observed.state.places.get_mut(&Place::Own);
        read::far_end(self.session, hub, self.links.get(port), place)
    }

    /// Reads the gateway's interface, routes and rules in a namespace. The kernel's own link-local addresses are not
    /// the gateway's.
    fn objects(
        &mut self,
        place: &Place,
        protocol: u8,
        ours: Option<LinkView>,
    ) -> Result<Objects, String> {
        let mut objects = Objects {
            routes: self.session.routes(place, protocol)?,
            rules: self.session.rules(place, protocol)?,
            ..Objects::default()
        };
        if let Some(mut view) = ours {
            let is_fixed = |net: &IpNet| *place == Place::Host && *net == layout::link_local();
            let mut addresses = self.session.addresses(place, view.index)?;
            addresses.retain(|net| !is_link_local(net) || is_fixed(net));
            (view.link.kind, view.link.addresses) = (Kind::Borrowed, addresses);
            objects.links.insert(view.name, view.link);
        }
        Ok(objects)
    }
}
