//! Performs operations.

use std::collections::BTreeSet;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use libc::{EBUSY, EEXIST};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::LinkAttribute;
use netlink_packet_route::nsid::NsIdAttribute;

use super::read::{about, text};
use super::{Change, Kind, Link, Op, Place, RouteMode, Session, Setting, requests};
use crate::background;
use crate::netlink::NetlinkError;
use crate::objects::{Entry, Route, RoutingRule, is_link_local};
use crate::rtnl::{Rtnl, RtnlRequest};

/// Interval between checks whether a deleted link has disappeared.
const DELETION_POLL: Duration = Duration::from_micros(500);

impl Session {
    pub(super) fn perform(&mut self, op: &Op) -> Result<(), String> {
        let place = &op.place;
        match &op.change {
            Change::CreateNamespace => self.create_own(),
            Change::DeleteNamespace => self.delete_own(),
            Change::Number => {
                let netns = self.netns(place)?;
                let mut message = about(&netns);
                message.attributes.push(NsIdAttribute::Id(-1));
                let request = RtnlRequest::change(RouteNetlinkMessage::NewNsId(message));
                self.send(&Place::Own, &[request.tolerating(&[EEXIST])])
            }
            Change::SetSysctls(values) => {
                let values = values.iter().map(|(path, value)| (&**path, &**value));
                let set = self.netns(place)?.set_sysctls(&Vec::from_iter(values));
                set.map_err(|e| e.to_string())
            }
            Change::CreateLink { name, link, peer } => self.create_link(place, name, link, peer),
            Change::DeleteLink { name } => self.delete_link(place, name),
            Change::SetLink { name, settings } => self.set_link(place, name, settings),
            Change::RemoveRoute(route) if route.odd => self.remove_odd_route(place, route),
            Change::RemoveRule(rule) if rule.odd => self.remove_odd_rule(place, rule),
            _ => {
                let request = self.request(op)?;
                self.send(place, &[request])
            }
        }
    }

    /// Performs operations that each change a table entry in one namespace, with few system calls. Returns one result
    /// per operation.
    pub(super) fn perform_entries(
        &mut self,
        place: &Place,
        ops: &[&Op],
    ) -> Vec<Result<(), String>> {
        let mut requests = Vec::with_capacity(ops.len());
        let built = { ops.iter() }.map(|op| self.request(op).map(|request| requests.push(request)));
        let built: Vec<Result<(), String>> = built.collect();
        let mut answers = match self.rtnl(place) {
            Ok(rtnl) => rtnl.change_all(&requests).into_iter(),
            Err(reason) => return vec![Err(reason); ops.len()],
        };
        let mut answer = || answers.next().ok_or("no response")?.map_err(text);
        built
            .into_iter()
            .map(|r| r.and_then(|()| answer()))
            .collect()
    }

    fn send(&mut self, place: &Place, requests: &[RtnlRequest]) -> Result<(), String> {
        self.rtnl(place)?.change_each(requests).map_err(text)
    }

    /// Builds the request of an operation that needs only one.
    fn request(&mut self, op: &Op) -> Result<RtnlRequest, String> {
        use RouteNetlinkMessage as Message;
        let mut index = |name: &str| self.index(&op.place, name);
        Ok(match &op.change {
            Change::AddAddress { name, address } => {
                RtnlRequest::add_address(index(name)?, *address)
            }
            Change::RemoveAddress { name, address } => {
                RtnlRequest::remove_address(index(name)?, *address)
            }
            Change::AddRoute { route, mode } => {
                let device = route.device.as_deref().map(index).transpose()?;
                let message = Message::NewRoute(route.message(device));
                match mode {
                    RouteMode::Keep => RtnlRequest::ensure(message),
                    RouteMode::Replace => RtnlRequest::replace(message).tolerating(&[EEXIST]),
                    RouteMode::Append => RtnlRequest::append(message),
                }
            }
            Change::RemoveRoute(route) => {
                let device = route.device.as_deref().map(index).transpose()?;
                RtnlRequest::delete(Message::DelRoute(route.removal(device)))
            }
            Change::AddRule(rule) => RtnlRequest::ensure(Message::NewRule(rule.message())),
            Change::RemoveRule(rule) => RtnlRequest::delete(Message::DelRule(rule.message())),
            Change::SetStation { port, mac } => Entry::Station(*mac).set(index(port)?),
            Change::RemoveStation { port, mac } => Entry::Station(*mac).remove(index(port)?),
            Change::SetForward { name, forward } => Entry::Forward(*forward).set(index(name)?),
            Change::RemoveForward { name, forward } => {
                Entry::Forward(*forward).remove(index(name)?)
            }
            Change::SetNeighbour { name, address, mac } => {
                Entry::Neighbour(*address, Some(*mac)).set(index(name)?)
            }
            Change::RemoveNeighbour { name, address } => {
                Entry::Neighbour(*address, None).remove(index(name)?)
            }
            other => return Err(format!("cannot {other} with a single request")),
        })
    }

    fn create_link(
        &mut self,
        place: &Place,
        name: &str,
        link: &Link,
        peer: &BTreeSet<Setting>,
    ) -> Result<(), String> {
        let netns = self.netns(place)?;
        let mut more = vec![requests::inside(&netns)];
        let created = match &link.kind {
            Kind::Veth(Some((there, other))) => {
                let bridge = self.bridge(place, &link.settings)?;
                let (near, far) = ((name, &link.settings), (other.as_str(), peer));
                let container = self.netns(there)?;
                let request = requests::create_veth(near, bridge, far, &container);
                create_with_index(self.rtnl(place)?, request, name)
            }
            Kind::Segment { parent, group, .. } => {
                let parent = LinkAttribute::Link(self.index(&Place::Host, parent)?);
                more.extend([parent, LinkAttribute::Group(*group)]);
                let request = requests::create(name, link, &more);
                let key = place.endpoint().unwrap_or(name);
                create_with_index(self.rtnl(&Place::Host)?, request, key)
            }
            Kind::Vlan { parent, .. } => {
                let parent = LinkAttribute::Link(self.index(&Place::Host, parent)?);
                let request = requests::create(name, link, &[parent]);
                self.rtnl(place)?.change(&request)
            }
            Kind::Vxlan { .. } => {
                let request = requests::create(name, link, &more);
                self.rtnl(&Place::Host)?.change(&request)
            }
            _ => self.rtnl(place)?.change(&requests::create(name, link, &[])),
        };
        created.map_err(|error| requests::explain(&link.kind, &error))?;
        let created = self.link(place, name)?.ok_or("it disappeared at once")?;
        if let (Kind::Veth(Some((there, other))), Some(index)) = (&link.kind, created.peer) {
            self.remember(there, other, index);
        }
        Ok(())
    }

    /// Deletes a link without waiting until the kernel has freed it (`netdev_run_todo`), which takes much longer
    /// than the deletion. Another thread sends the request and does that wait.
    fn delete_link(&mut self, place: &Place, name: &str) -> Result<(), String> {
        let index = self.index(place, name)?;
        let request = requests::deletion(requests::at(index, requests::target(place)));
        // A numbered namespace has no socket in which to look for the link.
        if !matches!(place, Place::Numbered(_))
            && let Ok(mut other) = Rtnl::open(&*self.netns(place)?)
        {
            let (early, (done, is_done)) = (request.clone(), channel());
            background::try_spawn("delete-link", move || drop(done.send(other.change(&early))));
            let rtnl = self.rtnl(place)?;
            while is_done.recv_timeout(DELETION_POLL) == Err(RecvTimeoutError::Timeout)
                && matches!(rtnl.link_at(index), Ok(Some(_)))
            {}
        }
        // Waits for the kernel's lock, and so for the rest of the deletion. If the thread failed, this request
        // deletes the link or returns the reason.
        self.send(place, &[request])
    }

    /// Returns the index of the bridge that the settings name.
    fn bridge(
        &mut self,
        place: &Place,
        settings: &BTreeSet<Setting>,
    ) -> Result<Option<u32>, String> {
        let name = settings.iter().find_map(|setting| match setting {
            Setting::Bridge(name) => name.as_deref(),
            _ => None,
        });
        name.map(|name| self.index(place, name)).transpose()
    }

    /// Sets the link up last, and only if everything else succeeded, so that it never runs half configured.
    fn set_link(
        &mut self,
        place: &Place,
        name: &str,
        settings: &BTreeSet<Setting>,
    ) -> Result<(), String> {
        let (index, bridge) = (self.index(place, name)?, self.bridge(place, settings)?);
        self.send(place, &requests::configure(index, settings, bridge))?;
        let netns = self.netns(place)?;
        // The paths of sysctls do not accept alternative names.
        let primary = self.primary_name(place, name);
        let sysctls = settings.iter().flat_map(|s| requests::sysctls(primary, s));
        let mut sysctls: Vec<_> = sysctls.collect();
        let is_host = netns.identity() == self.netns(&Place::Host)?.identity();
        // The link's own value applies only if this one is off. Other links are unaffected.
        if settings.contains(&Setting::FixedRoutes) && !is_host {
            sysctls.push(("ipv4/conf/all/accept_redirects".to_owned(), "0"));
        }
        if !sysctls.is_empty() {
            let sysctls = Vec::from_iter(sysctls.iter().map(|(path, value)| (&**path, *value)));
            netns.set_sysctls(&sysctls).map_err(|e| e.to_string())?;
        }
        let last = match settings.contains(&Setting::Up) {
            true => vec![requests::raise(index)],
            false => self.leftovers(place, index, settings)?,
        };
        self.send(place, &last)
    }

    /// Returns the requests that remove what a running link has learned or generated without these settings.
    fn leftovers(
        &mut self,
        place: &Place,
        index: u32,
        settings: &BTreeSet<Setting>,
    ) -> Result<Vec<RtnlRequest>, String> {
        let mut requests = Vec::new();
        if settings.contains(&Setting::FixedRoutes) {
            let routes = self.rtnl(place)?.advertised_routes(index).map_err(text)?;
            let routes = routes.into_iter().map(RouteNetlinkMessage::DelRoute);
            requests.extend(routes.map(RtnlRequest::delete));
        }
        let is_plain = settings.contains(&Setting::PlainLinkLocal);
        if is_plain || settings.contains(&Setting::NoLinkLocal) {
            let mac = self.link_at(place, index)?.and_then(|view| view.link.mac());
            let kept = mac.filter(|_| is_plain).map(|mac| mac.link_local().into());
            let addresses = self.addresses(place, index)?.into_iter();
            let others = addresses.filter(|net| is_link_local(net) && Some(net.addr()) != kept);
            requests.extend(others.map(|net| RtnlRequest::remove_address(index, net)));
        }
        Ok(requests)
    }

    /// Deletes a route with unknown attributes by repeating the kernel's message.
    fn remove_odd_route(&mut self, place: &Place, route: &Route<String>) -> Result<(), String> {
        let device = route.device.as_deref().map(|name| self.index(place, name));
        let meant = route.clone().through(device.transpose()?);
        let found = self.rtnl(place)?.routes_in(route.table).map_err(text)?;
        let requests = { found.into_iter() }
            .filter(|(found, _)| *found == meant)
            .map(|(_, message)| RtnlRequest::delete(RouteNetlinkMessage::DelRoute(message)));
        self.send(place, &Vec::from_iter(requests))
    }

    /// Deletes a rule with unknown attributes by repeating the kernel's message.
    fn remove_odd_rule(&mut self, place: &Place, rule: &RoutingRule) -> Result<(), String> {
        let found = self.rtnl(place)?.rules_by(rule.protocol).map_err(text)?;
        let requests = { found.into_iter() }
            .filter(|(found, _)| found == rule)
            .map(|(_, message)| RtnlRequest::delete(RouteNetlinkMessage::DelRule(message)));
        self.send(place, &Vec::from_iter(requests))
    }
}

/// Creates a link with an index that derives from `key`, far above those that the kernel assigns in each namespace.
/// The kernel takes a link whose peer or parent has the same index for one without a lower device, and reports its
/// carrier up to a second late (`linkwatch_urgent_event`). Until then, it forwards nothing.
fn create_with_index(rtnl: &mut Rtnl, request: RtnlRequest, key: &str) -> Result<(), NetlinkError> {
    const INDICES_FROM: u32 = 1_000_000;
    let mut indexed = request.clone();
    if let RouteNetlinkMessage::NewLink(message) = &mut indexed.message {
        message.header.index = INDICES_FROM + (crate::fnv1a(key.as_bytes()) >> 8);
    }
    match rtnl.change(&indexed) {
        // The index or a name is taken; the second attempt shows which.
        Err(error) if matches!(error.errno(), Some(EEXIST | EBUSY)) => rtnl.change(&request),
        created => created,
    }
}
