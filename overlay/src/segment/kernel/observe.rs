use std::collections::BTreeSet;

use netlink_packet_core::DefaultNla;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    InfoData, InfoIpVlan, InfoKind, InfoMacVlan, InfoVlan, LinkAttribute,
};
use netlink_packet_route::nsid::NsidMessage;
use weft_netns::rtnl::{Rtnl, RtnlError};

use super::SegmentSession;
use crate::ApplyError;
use crate::kernel::observe::{assigned_id, inside, namespace_id};
use crate::kernel::session::{ContainerHandle, NamespaceOpenError, NetnsHandle, open_endpoint};
use crate::kernel::view::LinkView;
use crate::observed::{ContainerInterface, EndpointNamespace};
use crate::plan::names;
use crate::segment::observed::{ObservedAttachment, ObservedSegment, ObservedVlan, Parent, Stray};
use crate::segment::{SegmentDevice, SegmentSpec};
use crate::spec::LocalEndpoint;

/// `IFLA_TARGET_NETNSID` (linux/if_link.h): id of the namespace that a request refers to.
const TARGET_NAMESPACE: u16 = 46;

pub(super) fn in_container(number: i32) -> LinkAttribute {
    LinkAttribute::Other(DefaultNla::new(
        TARGET_NAMESPACE,
        number.to_ne_bytes().to_vec(),
    ))
}

/// Observed state of an endpoint.
struct EndpointScan {
    namespace: EndpointNamespace,
    inner: Option<ContainerInterface>,
    /// Id of the container's namespace in the network's namespace.
    number: Option<i32>,
    /// Index of its interface.
    index: Option<u32>,
}

impl SegmentSession<'_> {
    /// Reads the network's state, and opens the sockets for changing it.
    pub(super) fn observe(
        &mut self,
        spec: Option<&SegmentSpec>,
    ) -> Result<ObservedSegment, ApplyError> {
        let failed = |reason: String| ApplyError::new("read the network", reason);
        let mut observed = ObservedSegment {
            namespace: self.shared.open_own().map_err(failed)?,
            ..ObservedSegment::default()
        };
        let vlan = LinkView::find(&mut self.shared.host.rtnl, &self.vlan);
        let vlan = vlan.map_err(|e| failed(e.to_string()))?;
        let mut theirs = BTreeSet::new();
        if let Some(spec) = spec {
            let text = |e: RtnlError| failed(e.to_string());
            let parent = LinkView::find(&mut self.shared.host.rtnl, &spec.parent).map_err(text)?;
            observed.parent = judge(&mut self.shared.host.rtnl, parent.as_ref()).map_err(text)?;
            let on = parent.as_ref().map(|link| link.index);
            observed.vlan = vlan.as_ref().map(|link| seen_vlan(link, on));
            let mut parent = parent.map_or(0, |link| link.index);
            if let Some(id) = spec.vlan {
                parent = vlan
                    .as_ref()
                    .filter(|link| vlan_id(link) == Some(id) && link.peer == Some(parent))
                    .map_or(0, |link| link.index);
            }
            for (id, local) in &spec.locals {
                let seen = self.endpoint(id, local, (spec.device, parent), &mut theirs);
                observed.endpoints.insert(id.clone(), seen);
            }
        }
        if spec.is_none() {
            observed.vlan = vlan.as_ref().map(|link| seen_vlan(link, None));
        }
        observed.strays = self.strays(&theirs).map_err(|e| failed(e.to_string()))?;
        Ok(observed)
    }

    /// Reads an endpoint's state. Adds its interface to `theirs`, by namespace id and interface index.
    fn endpoint(
        &mut self,
        id: &str,
        local: &LocalEndpoint,
        wanted: (SegmentDevice, u32),
        theirs: &mut BTreeSet<(i32, u32)>,
    ) -> ObservedAttachment {
        let nothing = |namespace| ObservedAttachment {
            namespace,
            numbered: false,
            interface: None,
        };
        let mut place = match open_endpoint(&local.netns) {
            Ok(place) => place,
            Err(NamespaceOpenError::Gone) => return nothing(EndpointNamespace::Gone),
            Err(NamespaceOpenError::Unusable(why)) => {
                return nothing(EndpointNamespace::Unusable(why));
            }
        };
        let found = self.interface(&mut place, (id, local), wanted);
        let found = match found {
            Ok(found) => found,
            Err(error) => return nothing(EndpointNamespace::Unusable(error.to_string())),
        };
        let index = found.index;
        theirs.extend(found.number.zip(index));
        let container = ContainerHandle { place, index };
        self.shared.containers.insert(id.to_owned(), container);
        ObservedAttachment {
            namespace: found.namespace,
            numbered: found.number.is_some(),
            interface: found.inner,
        }
    }

    fn interface(
        &mut self,
        place: &mut NetnsHandle,
        (id, local): (&str, &LocalEndpoint),
        (device, parent): (SegmentDevice, u32),
    ) -> Result<EndpointScan, RtnlError> {
        let number = match &mut self.shared.own {
            Some(numbers) => namespace_id(&mut numbers.rtnl, &place.netns)?,
            None => None,
        };
        let links = LinkView::all(&mut place.rtnl)?;
        let host = namespace_id(&mut place.rtnl, self.shared.host.netns)?;
        let alias = names::alias(id);
        // Kernels before 6.2 do not report the parent's namespace for ipvlan devices.
        let on_parent = |link: &LinkView| {
            link.peer.is_none_or(|index| index == parent)
                && (link.other_namespace.is_none() || link.other_namespace == host)
        };
        let is_theirs = |link: &&LinkView| {
            link.group == self.group
                && link.name == local.ifname
                && device_of(link) == Some(device)
                && on_parent(link)
                && link.link.alias.as_ref().is_none_or(|is| *is == alias)
        };
        let ours = links.iter().find(is_theirs).cloned();
        let index = ours.as_ref().map(|link| link.index);
        let (mut namespace, inner) = inside(place, local, ours)?;
        // A conflicting interface that belongs to this network is removed first.
        let goes = |link: &LinkView| link.name == local.ifname && link.group == self.group;
        if let EndpointNamespace::Here { taken, .. } = &mut namespace {
            *taken &= number.is_none() || !links.iter().any(goes);
        }
        Ok(EndpointScan {
            namespace,
            inner,
            number,
            index,
        })
    }

    /// Finds interfaces of the network in all recorded namespaces, except `theirs`.
    fn strays(&mut self, theirs: &BTreeSet<(i32, u32)>) -> Result<BTreeSet<Stray>, RtnlError> {
        let mut strays = BTreeSet::new();
        let Some(numbers) = &mut self.shared.own else {
            return Ok(strays);
        };
        let known = numbers
            .rtnl
            .dump(&RouteNetlinkMessage::GetNsId(NsidMessage::default()), Some)?;
        for container in known.iter().filter_map(number) {
            let links = match numbers
                .rtnl
                .links(&[in_container(container)], LinkView::new)
            {
                Ok(links) => links,
                // The namespace is ending, or this process may not access it.
                Err(error) => {
                    tracing::debug!(container, %error, "cannot read a namespace");
                    continue;
                }
            };
            let group = self.group;
            let ours = links.into_iter().filter(|link| {
                let slave = matches!(link.kind, Some(InfoKind::MacVlan | InfoKind::IpVlan));
                slave && link.group == group && !theirs.contains(&(container, link.index))
            });
            strays.extend(ours.map(|link| Stray {
                container,
                index: link.index,
                name: link.name,
            }));
        }
        Ok(strays)
    }
}

fn number(object: &RouteNetlinkMessage) -> Option<i32> {
    let RouteNetlinkMessage::NewNsId(message) = object else {
        return None;
    };
    assigned_id(message)
}

/// Returns the state of a host interface.
pub(super) fn parent(rtnl: &mut Rtnl, name: &str) -> Result<Parent, RtnlError> {
    let link = LinkView::find(rtnl, name)?;
    judge(rtnl, link.as_ref())
}

fn judge(rtnl: &mut Rtnl, link: Option<&LinkView>) -> Result<Parent, RtnlError> {
    let Some(link) = link else {
        return Ok(Parent::Missing);
    };
    let mtu = link.link.mtu;
    let Some(controller) = link.controller else {
        return Ok(Parent::Here { mtu });
    };
    let controller = LinkView::at(rtnl, controller)?;
    Ok(match controller {
        // Membership in a VRF does not restrict an interface.
        Some(controller) if controller.kind != Some(InfoKind::Vrf) => {
            Parent::PortOf(controller.name)
        }
        _ => Parent::Here { mtu },
    })
}

/// A device of another kind with that name counts as a wrong VLAN device, and is replaced.
fn seen_vlan(link: &LinkView, parent: Option<u32>) -> ObservedVlan {
    ObservedVlan {
        id: vlan_id(link).unwrap_or_default(),
        on_parent: parent.is_some() && link.peer == parent,
        link: link.link.clone(),
    }
}

fn vlan_id(link: &LinkView) -> Option<u16> {
    let Some(InfoData::Vlan(infos)) = link.data() else {
        return None;
    };
    infos.iter().find_map(|info| match info {
        InfoVlan::Id(id) => Some(*id),
        _ => None,
    })
}

/// Returns the device kind in terms of the spec.
fn device_of(link: &LinkView) -> Option<SegmentDevice> {
    match link.data()? {
        InfoData::MacVlan(infos) => infos.iter().find_map(|info| match info {
            InfoMacVlan::Mode(mode) => Some(SegmentDevice::Macvlan(*mode)),
            _ => None,
        }),
        InfoData::IpVlan(infos) => infos.iter().find_map(|info| match info {
            InfoIpVlan::Mode(mode) => Some(SegmentDevice::Ipvlan(*mode)),
            _ => None,
        }),
        _ => None,
    }
}
