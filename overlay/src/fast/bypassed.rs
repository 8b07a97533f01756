//! Finds what only packets of the ordinary path pass: `tc` filters at an uplink's ingress, and IPsec policies.

use std::io;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use libc::{NETLINK_ROUTE, NETLINK_XFRM};
use netlink_packet_core::{NLM_F_DUMP, NlasIterator};
use netlink_sys::{AsyncSocket as _, AsyncSocketExt as _, TokioSocket};
use weft_netns::Netns;
use weft_netns::netlink::{Netlink, Request};

use super::route::Path;

/// `TC_H_MAKE(TC_H_CLSACT, TC_H_MIN_INGRESS)`, which the older discipline `ingress` accepts too.
const INGRESS: u32 = 0xffff_fff2;

// linux/xfrm.h
const XFRM_MSG_GETPOLICY: u16 = 0x15;
const XFRMNLGRP_POLICY: u32 = 4;
const XFRM_POLICY_IN: u8 = 0;
const XFRM_POLICY_OUT: u8 = 1;
const XFRMA_TMPL: u16 = 5;
const XFRMA_MARK: u16 = 21;
const XFRMA_IF_ID: u16 = 31;

/// `struct xfrm_userpolicy_info`: its size, and offsets.
const POLICY: usize = 168;
const DESTINATION: usize = 0;
const SOURCE: usize = 16;
const PORT: usize = 32;
const PORT_MASK: usize = 34;
const FAMILY: usize = 40;
const DESTINATION_BITS: usize = 42;
const SOURCE_BITS: usize = 43;
const PROTOCOL: usize = 44;
const DIRECTION: usize = 160;
const ACTION: usize = 161;

/// An IPsec policy that encrypts or blocks tunnel packets between some addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IpsecPolicy {
    local: Ipv4Net,
    remote: Ipv4Net,
}

impl IpsecPolicy {
    pub(super) fn covers(&self, (local, peer): Path) -> bool {
        self.local.contains(&local) && self.remote.contains(&peer)
    }

    /// Returns `None` unless the policy concerns unmarked UDP over IPv4 to this port.
    fn parse(body: &[u8], port: u16) -> Option<Self> {
        let (info, rest) = body.split_first_chunk::<POLICY>()?;
        let half = |at: usize| [info[at], info[at + 1]];
        let net = |at: usize, bits: usize| {
            let address = Ipv4Addr::new(info[at], info[at + 1], info[at + 2], info[at + 3]);
            Ipv4Net::new(address, info[bits]).ok()
        };
        let attributes: Vec<_> = NlasIterator::new(rest).ok()?.collect();
        let value = |kind| {
            Some(
                attributes
                    .iter()
                    .find(|attribute| attribute.kind_bare() == kind)?
                    .value(),
            )
        };
        let is_set = |kind| value(kind).is_some_and(|value| !value.starts_with(&[0; 4]));
        let [own, mask] = [PORT, PORT_MASK].map(|at| u16::from_be_bytes(half(at)));
        let applies = i32::from(u16::from_ne_bytes(half(FAMILY))) == libc::AF_INET
            && [0, libc::IPPROTO_UDP].contains(&info[PROTOCOL].into())
            && (own ^ port) & mask == 0
            && (info[ACTION] != 0 || value(XFRMA_TMPL).is_some())
            && !is_set(XFRMA_MARK)
            && !is_set(XFRMA_IF_ID);
        let (from, to) = (
            net(SOURCE, SOURCE_BITS)?,
            net(DESTINATION, DESTINATION_BITS)?,
        );
        let (local, remote) = match info[DIRECTION] {
            XFRM_POLICY_IN => (to, from),
            XFRM_POLICY_OUT => (from, to),
            _ => return None,
        };
        applies.then_some(Self { local, remote })
    }
}

/// Returns the policies for tunnels on this port, in the calling thread's namespace.
pub(super) fn ipsec_policies(port: u16) -> io::Result<Vec<IpsecPolicy>> {
    let mut socket = match Netlink::open(NETLINK_XFRM) {
        Err(error) if error.raw_os_error() == Some(libc::EPROTONOSUPPORT) => return Ok(Vec::new()),
        socket => socket?,
    };
    let request = Request::new(XFRM_MSG_GETPOLICY, NLM_F_DUMP, &[]);
    Ok(socket.dump(request, |object| {
        Ok(IpsecPolicy::parse(object.payload(), port))
    })?)
}

/// Returns whether an interface of the calling thread's namespace has a filter at its ingress.
pub(super) fn has_ingress_filter(index: u32) -> io::Result<bool> {
    // `struct tcmsg`. The library cannot parse all kinds of filters.
    let message = [0, index, 0, INGRESS, 0].map(u32::to_ne_bytes).concat();
    let request = Request::new(libc::RTM_GETTFILTER, NLM_F_DUMP, &message);
    let filters = Netlink::open(NETLINK_ROUTE)?.dump(request, |_| Ok(Some(())))?;
    Ok(!filters.is_empty())
}

/// Reports changes of filters and policies.
pub(super) struct BypassMonitor([Option<TokioSocket>; 2]);

impl BypassMonitor {
    /// Without a socket, only the periodic repair notices a change.
    pub(super) fn open(host: &Netns) -> Self {
        let groups = [
            (NETLINK_ROUTE, libc::RTNLGRP_TC),
            (NETLINK_XFRM, XFRMNLGRP_POLICY),
        ];
        Self(groups.map(|(protocol, group)| {
            let socket = host.async_netlink(protocol).ok()?;
            socket.socket_ref().add_membership(group).ok()?;
            Some(socket)
        }))
    }

    /// Waits for a change, and discards the reports of all that have happened. Cancel safe.
    pub(super) async fn changed(&mut self) {
        let wait = async |socket: &Option<TokioSocket>| {
            let Some(socket) = socket else {
                return std::future::pending().await;
            };
            // An error means that reports were lost.
            let _ = socket.recv(&mut [0]).await;
            let discard = || socket.socket_ref().recv(&mut [0], 0);
            while discard().is_ok() {}
        };
        tokio::select! {
            () = wait(&self.0[0]) => {}
            () = wait(&self.0[1]) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `src 10.0.0.0/24 dst 10.1.0.0/16 dir out`, with a template and a further attribute.
    fn policy(edits: &[(usize, &[u8])], attribute: Option<(u16, u32)>) -> Option<IpsecPolicy> {
        let mut body = vec![0; POLICY];
        let family = (libc::AF_INET as u16).to_ne_bytes();
        let usual: [(usize, &[u8]); 5] = [
            (DESTINATION, &[10, 1]),
            (SOURCE, &[10]),
            (FAMILY, &family),
            (DESTINATION_BITS, &[16, 24]),
            (DIRECTION, &[XFRM_POLICY_OUT]),
        ];
        for (at, bytes) in usual.iter().chain(edits) {
            body[*at..*at + bytes.len()].copy_from_slice(bytes);
        }
        for (kind, value) in [(XFRMA_TMPL, 0)].into_iter().chain(attribute) {
            body.extend([8, kind].map(u16::to_ne_bytes).concat());
            body.extend(value.to_ne_bytes());
        }
        assert_eq!(IpsecPolicy::parse(&body[..POLICY - 1], 4789), None);
        // Without a template, it exempts packets from IPsec.
        assert_eq!(IpsecPolicy::parse(&body[..POLICY], 4789), None);
        IpsecPolicy::parse(&body, 4789)
    }

    #[test]
    fn only_policies_for_the_tunnel_count() {
        let (near, far) = (Ipv4Addr::new(10, 0, 0, 7), Ipv4Addr::new(10, 1, 2, 3));
        let outbound = policy(&[], None).unwrap();
        assert!(outbound.covers((near, far)) && !outbound.covers((far, near)));
        let inbound = policy(&[(DIRECTION, &[XFRM_POLICY_IN])], None).unwrap();
        assert!(inbound.covers((far, near)));
        let port = |port: u16| policy(&[(PORT, &port.to_be_bytes()), (PORT_MASK, &[255; 2])], None);
        assert_eq!((port(4789), port(4790)), (Some(outbound), None));
        assert_eq!(policy(&[(PROTOCOL, &[6])], None), None);
        // Forwarded packets, Swarm's encrypted networks, and a VPN with its own interface.
        assert_eq!(policy(&[(DIRECTION, &[2])], None), None);
        assert_eq!(policy(&[], Some((XFRMA_MARK, 0xd0_c4e3))), None);
        assert_eq!(policy(&[], Some((XFRMA_IF_ID, 1))), None);
    }
}
