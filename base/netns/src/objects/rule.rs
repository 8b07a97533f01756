use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use netlink_packet_route::IpProtocol;
use netlink_packet_route::rule::{
    RuleAction as KernelAction, RuleAttribute, RuleFlags, RuleMessage, RulePortRange,
};

use crate::Family;
use crate::netlink::NetlinkError;
use crate::nft::{device_key, device_name};
use crate::rtnl::Rtnl;

/// Policy routing rule (ip-rule(8)).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoutingRule {
    /// `FRA_PROTOCOL`, which identifies the owner.
    pub protocol: u8,
    /// Address family.
    pub family: Family,
    /// Priority; the lowest is evaluated first.
    pub priority: u32,
    /// Packet selector.
    pub select: RuleSelector,
    /// Action for matching packets.
    pub action: RuleAction,
    /// Whether the kernel's object has attributes that this type does not cover, or repeats another rule.
    pub odd: bool,
}

/// Packet selector of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleSelector {
    /// All packets.
    All,
    /// Packets whose mark has a value in certain bits.
    Mark {
        /// Value of the masked bits.
        value: u32,
        /// Bit mask.
        mask: u32,
    },
    /// As [`Mark`](Self::Mark), for the host's own packets and for netfilter's lookups of IPv6 reverse paths.
    LocalMark {
        /// Value of the masked bits.
        value: u32,
        /// Bit mask.
        mask: u32,
        /// Destinations; `None` for all.
        to: Option<IpNet>,
    },
    /// Packets from this source address.
    From(IpAddr),
    /// UDP datagrams with a source port in a range. For IPv4, only those without a source address yet:
    /// replies of a server that listens on all addresses and lets the kernel choose the source.
    Answers {
        /// First port.
        first: u16,
        /// Last port.
        last: u16,
    },
    /// UDP datagrams of the host itself to this port.
    LocalTo(u16),
    /// Packets from this interface that have no mark.
    Unmarked(DeviceName),
}

/// Name of an interface in a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeviceName([u8; libc::IFNAMSIZ]);

impl DeviceName {
    /// Converts a valid name.
    pub fn new(name: &str) -> Self {
        Self(device_key(name).try_into().unwrap_or_default())
    }
}

impl fmt::Display for DeviceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&device_name(&self.0))
    }
}

/// Action of a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleAction {
    /// Looks up a routing table.
    Table(u32),
    /// Looks up a routing table, ignoring default routes.
    Near(u32),
    /// Continues with the first rule of a priority.
    Goto(u32),
    /// No operation.
    Nop,
    /// Any other action (`FR_ACT_*`).
    Other(u8),
}

/// Input interface of the host's own packets.
const LOOPBACK: &str = "lo";

impl RoutingRule {
    /// Returns a rule without other attributes.
    pub fn new(
        protocol: u8,
        family: Family,
        priority: u32,
        select: RuleSelector,
        action: RuleAction,
    ) -> Self {
        Self {
            protocol,
            family,
            priority,
            select,
            action,
            odd: false,
        }
    }

    /// Parses a rule with a protocol number; returns `None` for other rules. Ignores unknown attributes,
    /// because newer kernels may add some to every rule.
    pub fn parse(message: &RuleMessage, protocol: u8) -> Option<Self> {
        let header = &message.header;
        let family = Family::from_rtnl(header.family)?;
        let mut ours = false;
        let mut odd = header.flags.contains(RuleFlags::Invert) || header.tos != 0;
        let (mut priority, mut table, mut target) = (0, u32::from(header.table), 0);
        let mut seen = Selectors::default();
        let mut near = false;
        for attribute in &message.attributes {
            match attribute {
                RuleAttribute::Protocol(number) => ours = *number == protocol.into(),
                RuleAttribute::Priority(number) => priority = *number,
                RuleAttribute::Table(number) => table = *number,
                RuleAttribute::Goto(number) => target = *number,
                RuleAttribute::FwMark(bits) => seen.mark = *bits,
                RuleAttribute::FwMask(bits) => seen.mask = *bits,
                RuleAttribute::Destination(address) => {
                    seen.destination = IpNet::new(*address, header.dst_len).ok();
                }
                RuleAttribute::Source(address) => seen.from = Some((*address, header.src_len)),
                RuleAttribute::IifName(name) if name == LOOPBACK => seen.local = true,
                RuleAttribute::IifName(name) => seen.input = Some(DeviceName::new(name)),
                RuleAttribute::IpProtocol(IpProtocol::Udp) => seen.udp = true,
                RuleAttribute::SourcePortRange(range) => {
                    seen.ports = Some((range.start, range.end));
                }
                RuleAttribute::DestinationPortRange(range) if range.start == range.end => {
                    seen.to = Some(range.start);
                }
                RuleAttribute::SuppressPrefixLen(0) => near = true,
                // Since Linux 6.15, the kernel adds this mask to a single port.
                RuleAttribute::SourcePortMask(u16::MAX)
                | RuleAttribute::DestinationPortMask(u16::MAX) => {}
                // Value that the kernel reports for an unset attribute.
                RuleAttribute::SuppressPrefixLen(u32::MAX)
                | RuleAttribute::SuppressIfGroup(u32::MAX)
                | RuleAttribute::Other(_) => {}
                _ => odd = true,
            }
        }
        let select = seen.select(family);
        odd |= select.is_none();
        let action = match header.action {
            KernelAction::ToTable if near => RuleAction::Near(table),
            KernelAction::ToTable => RuleAction::Table(table),
            KernelAction::Goto => RuleAction::Goto(target),
            KernelAction::Nop => RuleAction::Nop,
            other => RuleAction::Other(other.into()),
        };
        ours.then_some(Self {
            protocol,
            family,
            priority,
            select: select.unwrap_or(RuleSelector::All),
            action,
            odd,
        })
    }

    /// Builds the message that adds or removes the rule. The kernel deletes the first rule that matches the
    /// message; the protocol number restricts this to ours.
    pub fn message(&self) -> RuleMessage {
        let mut message = RuleMessage::default();
        message.header.family = self.family.into();
        let mut attributes = vec![
            RuleAttribute::Protocol(self.protocol.into()),
            RuleAttribute::Priority(self.priority),
        ];
        message.header.action = match self.action {
            RuleAction::Table(table) => {
                attributes.push(RuleAttribute::Table(table));
                KernelAction::ToTable
            }
            RuleAction::Near(table) => {
                attributes.extend([
                    RuleAttribute::Table(table),
                    RuleAttribute::SuppressPrefixLen(0),
                ]);
                KernelAction::ToTable
            }
            RuleAction::Goto(target) => {
                attributes.push(RuleAttribute::Goto(target));
                KernelAction::Goto
            }
            RuleAction::Nop => KernelAction::Nop,
            RuleAction::Other(action) => action.into(),
        };
        let udp = RuleAttribute::IpProtocol(IpProtocol::Udp);
        let ports = RulePortRange::new;
        match self.select {
            RuleSelector::All => {}
            RuleSelector::Mark { value, mask } => {
                attributes.extend([RuleAttribute::FwMark(value), RuleAttribute::FwMask(mask)]);
            }
            RuleSelector::LocalMark { value, mask, to } => {
                attributes.extend([RuleAttribute::FwMark(value), RuleAttribute::FwMask(mask)]);
                attributes.push(RuleAttribute::IifName(LOOPBACK.to_owned()));
                message.header.dst_len = to.map_or(0, |to| to.prefix_len());
                attributes.extend(to.map(|to| RuleAttribute::Destination(to.addr())));
            }
            RuleSelector::From(address) => {
                message.header.src_len = whole(address);
                attributes.push(RuleAttribute::Source(address));
            }
            RuleSelector::Answers { first, last } => {
                attributes.extend([udp, RuleAttribute::SourcePortRange(ports(first, last))]);
                if self.family == Family::V4 {
                    message.header.src_len = NO_SOURCE.1;
                    attributes.push(RuleAttribute::Source(NO_SOURCE.0));
                }
            }
            RuleSelector::Unmarked(device) => attributes.extend([
                RuleAttribute::IifName(device.to_string()),
                RuleAttribute::FwMark(0),
                RuleAttribute::FwMask(u32::MAX),
            ]),
            RuleSelector::LocalTo(port) => attributes.extend([
                RuleAttribute::IifName(LOOPBACK.to_owned()),
                udp,
                RuleAttribute::DestinationPortRange(ports(port, port)),
            ]),
        }
        message.attributes = attributes;
        message
    }
}

/// Matches IPv4 packets without a source address yet.
const NO_SOURCE: (IpAddr, u8) = (IpAddr::V4(Ipv4Addr::UNSPECIFIED), 32);

/// Returns the prefix length of a single address.
fn whole(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// Packet selectors of a rule.
#[derive(Default)]
struct Selectors {
    mark: u32,
    mask: u32,
    destination: Option<IpNet>,
    /// Source address and prefix length.
    from: Option<(IpAddr, u8)>,
    /// Only packets of the host itself.
    local: bool,
    /// Any other input interface.
    input: Option<DeviceName>,
    udp: bool,
    /// First and last source port.
    ports: Option<(u16, u16)>,
    /// Destination port.
    to: Option<u16>,
}

impl Selectors {
    /// Returns `None` for a combination that weft's rules do not use.
    fn select(&self, family: Family) -> Option<RuleSelector> {
        if self.destination.is_some() || (self.local && self.mask != 0) {
            let others = (self.from, self.udp, self.ports, self.to) != (None, false, None, None);
            let (value, mask, to) = (self.mark, self.mask, self.destination);
            return (self.local && !others).then_some(RuleSelector::LocalMark { value, mask, to });
        }
        if let Some(device) = self.input {
            let others = (self.from, self.udp, self.ports, self.to) != (None, false, None, None);
            let is_unmarked = (self.mark, self.mask) == (0, u32::MAX);
            return (is_unmarked && !others).then_some(RuleSelector::Unmarked(device));
        }
        if self.local || self.to.is_some() {
            let others = (self.mask, self.from, self.ports) != (0, None, None);
            let port = self.to.filter(|_| self.local && self.udp && !others);
            return port.map(RuleSelector::LocalTo);
        }
        match (self.mask, self.from, self.udp, self.ports) {
            (0, None, false, None) => Some(RuleSelector::All),
            (mask, None, false, None) => Some(RuleSelector::Mark {
                value: self.mark,
                mask,
            }),
            (0, Some((address, length)), false, None) => {
                (length == whole(address)).then_some(RuleSelector::From(address))
            }
            (0, from, true, Some((first, last))) => {
                let wanted = (family == Family::V4).then_some(NO_SOURCE);
                (from == wanted).then_some(RuleSelector::Answers { first, last })
            }
            _ => None,
        }
    }
}

impl fmt::Display for RoutingRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rule {}", self.priority)?;
        match self.select {
            RuleSelector::All => {}
            RuleSelector::Mark { value, mask } => write!(f, " for mark {value:#x}/{mask:#x}")?,
            RuleSelector::LocalMark { value, mask, .. } => {
                write!(f, " for local mark {value:#x}/{mask:#x}")?;
            }
            RuleSelector::From(address) => write!(f, " from {address}")?,
            RuleSelector::Answers { first, last } => write!(f, " from UDP ports {first}-{last}")?,
            RuleSelector::Unmarked(device) => write!(f, " from {device} without a mark")?,
            RuleSelector::LocalTo(port) => write!(f, " to UDP port {port}")?,
        }
        match self.action {
            RuleAction::Table(table) | RuleAction::Near(table) => write!(f, " to table {table}"),
            RuleAction::Goto(priority) => write!(f, " to rule {priority}"),
            RuleAction::Nop => Ok(()),
            RuleAction::Other(action) => write!(f, " with action {action}"),
        }
    }
}

impl Rtnl {
    /// Returns the routing rules with a protocol number, each with the kernel's message. The message deletes the
    /// rule whatever attributes it has.
    ///
    /// # Errors
    /// [`NetlinkError`].
    pub fn rules_by(
        &mut self,
        protocol: u8,
    ) -> Result<Vec<(RoutingRule, RuleMessage)>, NetlinkError> {
        let messages = self.rules()?.into_iter();
        let mut seen = BTreeSet::new();
        let ours = messages.filter_map(|message| {
            let mut rule = RoutingRule::parse(&message, protocol)?;
            rule.odd |= !seen.insert(rule);
            Some((rule, message))
        });
        Ok(ours.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_port_mask_keeps_a_rule() {
        let select = RuleSelector::LocalTo(4789);
        let rule = RoutingRule::new(119, Family::V4, 100, select, RuleAction::Table(7));
        let with_mask = |mask| {
            let mut message = rule.message();
            message
                .attributes
                .push(RuleAttribute::DestinationPortMask(mask));
            RoutingRule::parse(&message, rule.protocol).unwrap()
        };
        assert_eq!(with_mask(u16::MAX), rule);
        assert!(with_mask(0xff00).odd);
    }
}
