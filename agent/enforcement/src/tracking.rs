//! Gives the rules of a sandbox the state of connections.

use anyhow::{Result, ensure};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    InfoBridge, InfoData, InfoKind, LinkAttribute, LinkInfo, LinkMessage,
};
use weft_netns::Netns;
use weft_netns::nft::{OwnedFamily, OwnedTable};
use weft_netns::rtnl::{Rtnl, RtnlRequest};
use weft_overlay::names::BRIDGE;
use weft_policy::table::TABLE;
use weft_policy::table::sandbox::{PortSelection, StateSource, bridge_table, state_table};

/// The kernel's default for an established connection.
const FIVE_DAYS: &str = "432000";

/// As for the UDP flows of services.
const FIVE_MINUTES: &str = "300";
const SYSCTLS: [(&str, &str); 9] = [
    // Otherwise the next sender in an untracked connection would become its client.
    ("netfilter/nf_conntrack_tcp_loose", "0"),
    // Adopted connections, and those on the fast path, have no known window.
    ("netfilter/nf_conntrack_tcp_be_liberal", "1"),
    ("netfilter/nf_conntrack_tcp_ignore_invalid_rst", "1"),
    // The acknowledgement of the last tracked segment may take the fast path. An idle connection would then expire.
    (
        "netfilter/nf_conntrack_tcp_timeout_unacknowledged",
        FIVE_DAYS,
    ),
    ("netfilter/nf_conntrack_tcp_timeout_max_retrans", FIVE_DAYS),
    // A late answer must still count as one.
    ("netfilter/nf_conntrack_tcp_timeout_close_wait", FIVE_DAYS),
    ("netfilter/nf_conntrack_udp_timeout", FIVE_MINUTES),
    ("netfilter/nf_conntrack_udp_timeout_stream", FIVE_MINUTES),
    // The receiver verifies checksums.
    ("netfilter/nf_conntrack_checksum", "0"),
];

/// Exists while `br_netfilter` is loaded.
const BRIDGE_NETFILTER: &str = "bridge/bridge-nf-call-iptables";

/// The remedy for a kernel without `nf_conntrack_bridge`, such as that of Raspberry Pi OS.
pub const LOAD_BRIDGE_NETFILTER: &str =
    "run 'modprobe br_netfilter && echo br_netfilter >/etc/modules-load.d/br_netfilter.conf'";

/// Returns whether this kernel tracks connections on bridges, which policies need.
///
/// # Errors
/// Without root's privileges.
pub fn tracks_bridges() -> Result<bool> {
    let mut tracking = Tracking::default();
    tracking.source()?;
    tracking.works(&Netns::current()?)
}

/// This kernel's source of connection state.
#[derive(Debug, Default)]
pub(crate) struct Tracking(Option<StateSource>);

impl Tracking {
    /// Probes the kernel at the first call, which loads `nf_conntrack_bridge` if it is available.
    pub(crate) fn source(&mut self) -> Result<StateSource> {
        if let Some(source) = self.0 {
            return Ok(source);
        }
        let netns = Netns::anonymous()?;
        let probe = bridge_table(None, &PortSelection::default(), StateSource::Bridge);
        let mut table = open_table(&netns, OwnedFamily::Bridge)?;
        let is_supported = table.reconcile(&probe).is_ok();
        weft_netns::close_later(table);
        Ok(*self.0.insert(if is_supported {
            StateSource::Bridge
        } else {
            StateSource::Netfilter
        }))
    }

    /// Tracks the connections of a sandbox, whose bridge may not exist yet. Returns the number of changes.
    pub(crate) fn start(&mut self, netns: &Netns, rtnl: &mut Rtnl) -> Result<usize> {
        let source = self.source()?;
        netns.set_sysctls(&SYSCTLS)?;
        if source == StateSource::Bridge {
            return stop_netfilter(netns, rtnl);
        }
        let mut table = open_table(netns, OwnedFamily::Inet)?;
        let ops = table.reconcile(&state_table())?.ops;
        if ops > 0 {
            // The rules may have loaded the module that has these.
            netns.set_sysctls(&SYSCTLS)?;
        }
        weft_netns::close_later(table);
        Ok(ops + call_netfilter(rtnl, true)?)
    }

    fn works(&self, netns: &Netns) -> Result<bool> {
        Ok(self.0 == Some(StateSource::Bridge) || netns.sysctl(BRIDGE_NETFILTER)?.is_some())
    }

    /// Fails if no frame gets a connection state. weft never loads `br_netfilter`, because that changes all bridges of the
    /// host.
    pub(crate) fn check(&mut self, netns: &Netns) -> Result<()> {
        let works = self.works(netns)?;
        if !works {
            self.0 = None;
        }
        ensure!(
            works,
            "this kernel tracks no connections on bridges, so the endpoint is closed; {LOAD_BRIDGE_NETFILTER}"
        );
        Ok(())
    }
}

/// Ends the use of `br_netfilter` in a sandbox. Returns the number of changes.
pub(crate) fn stop_netfilter(netns: &Netns, rtnl: &mut Rtnl) -> Result<usize> {
    let ops = call_netfilter(rtnl, false)?;
    let mut table = open_table(netns, OwnedFamily::Inet)?;
    let exists = table.head()?.is_some();
    table.discard()?;
    Ok(ops + usize::from(exists))
}

/// Opens a table without an owner, because no process stays in a sandbox.
pub(crate) fn open_table(netns: &Netns, family: OwnedFamily) -> Result<OwnedTable> {
    let mut table = OwnedTable::open_in(netns, TABLE)?.of(family);
    table.set_exclusive(false);
    Ok(table)
}

/// Sets whether the bridge passes its frames to the IP hooks. Returns the number of changes.
fn call_netfilter(rtnl: &mut Rtnl, is_on: bool) -> Result<usize> {
    let Some(bridge) = rtnl.link(BRIDGE)? else {
        return Ok(0);
    };
    let infos = bridge
        .attributes
        .iter()
        .flat_map(|attribute| match attribute {
            LinkAttribute::LinkInfo(infos) => &infos[..],
            _ => &[],
        });
    let mut options = infos.flat_map(|info| match info {
        LinkInfo::Data(InfoData::Bridge(options)) => &options[..],
        _ => &[],
    });
    let calls = |is_on| {
        [
            InfoBridge::NfCallIpTables(is_on),
            InfoBridge::NfCallIp6Tables(is_on),
        ]
    };
    if !options.any(|option| calls(!is_on).contains(option)) {
        return Ok(0);
    }
    let mut message = LinkMessage::default();
    message.header.index = bridge.header.index;
    message.attributes.push(LinkAttribute::LinkInfo(vec![
        LinkInfo::Kind(InfoKind::Bridge),
        LinkInfo::Data(InfoData::Bridge(calls(is_on).into())),
    ]));
    rtnl.change(&RtnlRequest::change(RouteNetlinkMessage::NewLink(message)))?;
    Ok(1)
}
