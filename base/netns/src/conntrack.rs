//! Connection tracking over netlink (linux/netfilter/nfnetlink_conntrack.h): reads, adds and deletes flows.
//!
//! The kernel treats the next packet of a deleted flow as the first of a new one. This includes packets in the
//! middle of a TCP connection while the sysctl `net.netfilter.nf_conntrack_tcp_loose` is on, which is the default.

mod flow;

pub use flow::{Flow, FlowEndpoint, Match, Tuple};

use std::net::{IpAddr, SocketAddr};

use crate::Netns;
use crate::netlink::attr::{AttrWriter, Attrs};
use crate::nfnetlink::{NetfilterRequest, NetfilterSocket, NftError};

/// `NFNL_SUBSYS_CTNETLINK`.
const SUBSYSTEM: u16 = 1;
/// `enum cntl_msg_types`.
const NEW: u16 = 0;
const GET: u16 = 1;
const DELETE: u16 = 2;
const GET_STATISTICS: u16 = 5;
/// `CTA_MARK`.
const MARK: u16 = 8;
/// `AF_INET`.
const FAMILY_IPV4: u8 = 2;

/// Netlink socket for a namespace's connection tracking.
#[derive(Debug)]
pub struct Conntrack {
    link: NetfilterSocket,
}

impl Conntrack {
    /// Opens a socket in another network namespace.
    ///
    /// # Errors
    /// [`NftError::Open`], when the namespace cannot be entered or the kernel has no netfilter
    /// netlink.
    pub fn open_in(netns: &Netns) -> Result<Self, NftError> {
        let link = NetfilterSocket::open_in(netns)?;
        Ok(Self { link })
    }

    /// Returns the number of flows in the namespace, without reading them.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn count(&mut self) -> Result<u32, NftError> {
        let operation = "count flows";
        let query = NetfilterRequest {
            subsystem: SUBSYSTEM,
            kind: GET_STATISTICS,
            family: 0,
            dump: false,
        };
        let mut count = None;
        let answer = |kind, attrs: Attrs<'_>| {
            if kind == GET_STATISTICS {
                // `CTA_STATS_GLOBAL_ENTRIES`.
                count = attrs.find(1)?.map(|attr| attr.u32()).transpose()?;
            }
            Ok(())
        };
        self.link.query(operation, query, |_| {}, answer)?;
        count.ok_or_else(|| NftError::NoAnswer {
            operation: operation.to_owned(),
        })
    }

    /// Reads all flows. Flows created or deleted during the dump may be missing or appear twice.
    ///
    /// # Errors
    /// [`NftError`], for example when the kernel does not support connection tracking over netlink, or
    /// the process lacks the privilege.
    pub fn flows(&mut self, each: impl FnMut(Flow)) -> Result<(), NftError> {
        self.dump(None, each)
    }

    /// Like [`Self::flows`], for those with this mark.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn marked_flows(&mut self, mark: u32, each: impl FnMut(Flow)) -> Result<(), NftError> {
        self.dump(Some(mark), each)
    }

    fn dump(&mut self, mark: Option<u32>, mut each: impl FnMut(Flow)) -> Result<(), NftError> {
        let query = NetfilterRequest {
            subsystem: SUBSYSTEM,
            kind: GET,
            family: 0,
            dump: true,
        };
        let answer = |kind, attrs: Attrs<'_>| {
            if kind == NEW {
                // `None` for a flow between non-IP addresses.
                Flow::read(attrs)?.into_iter().for_each(&mut each);
            }
            Ok(())
        };
        let filter = |attrs: &mut AttrWriter| {
            if let Some(mark) = mark {
                attrs.u32(MARK, mark);
            }
        };
        self.link.query("read flows", query, filter, answer)
    }

    /// Sets the remaining time until a flow expires, unless another packet arrives. Fails if the flow
    /// no longer exists.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn set_left(&mut self, flow: &Flow, seconds: u32) -> Result<(), NftError> {
        let query = NetfilterRequest {
            subsystem: SUBSYSTEM,
            kind: NEW,
            family: flow.family(),
            dump: false,
        };
        let content = |attrs: &mut _| flow.write_left(seconds, attrs);
        self.link
            .query("change a flow", query, content, |_, _| Ok(()))
    }

    /// Deletes the matching flows: in the kernel where supported (IPv4, Linux 6.8 and later), otherwise
    /// one by one. A match without an address matches nothing.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn forget(&mut self, wanted: &Match) -> Result<(), NftError> {
        match wanted.address() {
            None => Ok(()),
            Some(IpAddr::V4(_)) => self.forget_filtered(wanted),
            // Linux ignores IPv6 addresses in the filter (still in 6.18).
            Some(IpAddr::V6(_)) => self.forget_each(wanted).map(|_| ()),
        }
    }

    fn forget_filtered(&mut self, wanted: &Match) -> Result<(), NftError> {
        let content = |attrs: &mut _| wanted.write(attrs);
        let outcome = self
            .link
            .query("forget flows", delete(FAMILY_IPV4), content, |_, _| Ok(()));
        match outcome {
            // Earlier kernels interpret the filter as the identity of one flow, with the other
            // direction missing.
            Err(error) if is_unknown(&error) => self.forget_each(wanted).map(|_| ()),
            other => absent_is_done(other),
        }
    }

    /// Deletes the matching flows one by one; returns their number.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn forget_each(&mut self, wanted: &Match) -> Result<usize, NftError> {
        self.forget_if(|flow| wanted.matches(flow))
    }

    /// Like [`forget_each`](Self::forget_each), with any condition.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn forget_if(&mut self, wanted: impl Fn(&Flow) -> bool) -> Result<usize, NftError> {
        let mut found = Vec::new();
        self.flows(|flow| {
            if wanted(&flow) {
                found.push(flow);
            }
        })?;
        self.forget_flows(&found)?;
        Ok(found.len())
    }

    /// Deletes these flows, as far as they still exist.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn forget_flows(&mut self, flows: &[Flow]) -> Result<(), NftError> {
        for flow in flows {
            let query = delete(flow.family());
            let content = |attrs: &mut _| flow.write_name(attrs);
            let outcome = self
                .link
                .query("forget a flow", query, content, |_, _| Ok(()));
            absent_is_done(outcome)?;
        }
        Ok(())
    }

    /// Tracks an established TCP connection whose start the kernel has not seen, unless it is tracked.
    ///
    /// # Errors
    /// [`NftError`].
    pub fn adopt(&mut self, client: SocketAddr, server: SocketAddr) -> Result<(), NftError> {
        let query = NetfilterRequest {
            subsystem: SUBSYSTEM,
            kind: NEW,
            family: flow::family_of(client.ip()),
            dump: false,
        };
        let content = |attrs: &mut _| flow::write_established(client, server, attrs);
        match self.link.create("add a flow", query, content) {
            Err(error) if error.errno() == Some(libc::EEXIST) => Ok(()),
            other => other,
        }
    }
}

fn delete(family: u8) -> NetfilterRequest {
    NetfilterRequest {
        subsystem: SUBSYSTEM,
        kind: DELETE,
        family,
        dump: false,
    }
}

fn is_unknown(error: &NftError) -> bool {
    matches!(error.errno(), Some(libc::EINVAL | libc::EOPNOTSUPP))
}

/// Treats a missing flow as deleted.
fn absent_is_done(outcome: Result<(), NftError>) -> Result<(), NftError> {
    match outcome {
        Err(error) if error.errno() == Some(libc::ENOENT) => Ok(()),
        other => other,
    }
}
