//! An endpoint whose probes take this host's fast path.
//!
//! It has the [`twin`] of this host's tunnel address. The other hosts' test devices answer it on their ordinary path,
//! so a probe that fails only here has failed on this host. Its namespaces end with the agent.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use netlink_packet_route::link::LinkFlags;
use weft_bpf::{Hook, HostPrograms, Program};
use weft_netns::Netns;
use weft_netns::engine::{Kind, LinkView, Setting, requests};
use weft_netns::rtnl::Rtnl;

use super::bridge::{FastBridge, Portal};
use super::describe;
use super::spec::{BridgeSpec, LocalSpec};
use crate::Vtep;
use crate::kernel::remove_former;
use crate::names::{self, PORTAL};
use crate::plan::sandbox::quiet;
use crate::reach::{self, ProbeSocket, TEST_VNI, TunnelTest, twin};

const PORT: &str = "port";
const INTERFACE: &str = "eth0";

#[derive(Debug)]
pub(super) struct Tester {
    pub(super) bridge: FastBridge,
    pub(super) socket: Arc<ProbeSocket>,
    vtep: Vtep,
    endpoint: TunnelTest,
    sandbox: Rtnl,
}

impl Tester {
    /// Creates it with the tunnel of another bridge.
    pub(super) fn open(
        (host, programs): (&Netns, &mut HostPrograms),
        (local, port): (Ipv4Addr, u16),
        source_ports: (u16, u16),
    ) -> Result<Self, String> {
        let anonymous = || Netns::anonymous().map_err(|error| error.to_string());
        let (sandbox, container) = (anonymous()?, Arc::new(anonymous()?));
        let (mut rtnl, host_end) = (Rtnl::open(&sandbox)?, names::host_portal(TEST_VNI));
        remove_former(host, &host_end)?;
        let mut settings = quiet(Kind::Borrowed, reach::MTU).settings;
        settings.remove(&Setting::Up);
        let pairs = [(PORTAL, &*host_end, host), (PORT, INTERFACE, &container)];
        let pairs = pairs.map(|(near, far, netns)| {
            requests::create_veth((near, &settings), None, (far, &settings), netns)
        });
        rtnl.change_each(&pairs).map_err(|it| it.to_string())?;
        let own = programs.for_network(TEST_VNI).map_err(describe)?;
        let portal = Portal {
            index: connect(&sandbox, PORTAL, &programs.deliver)?,
            host_index: connect(host, &host_end, &programs.send)?,
            // Its endpoint has no policy and no watch.
            tunnel: 0,
            source_ports,
        };
        let index = connect(&sandbox, PORT, &own.port)?;
        let vtep = |local: Ipv4Addr| Vtep {
            local: local.into(),
            port,
        };
        let endpoint =
            TunnelTest::on_port(vtep(twin(local)), twin(local).into(), container, INTERFACE)?;
        let station = LocalSpec {
            mac: reach::mac(twin(local).into()),
            addresses: vec![twin(local).into()],
            any_source: false,
            is_isolated: false,
        };
        let spec = BridgeSpec {
            vni: TEST_VNI,
            mtu: reach::MTU,
            vtep: Some(vtep(local)),
            locals: [(PORT.to_owned(), station)].into(),
            ..BridgeSpec::default()
        };
        let mut bridge = FastBridge::new(&spec, portal);
        bridge.apply(&spec, |_| Some(index));
        Ok(Self {
            bridge,
            socket: Arc::new(endpoint.probe_socket(0).map_err(describe)?),
            vtep: vtep(local),
            endpoint,
            sandbox: rtnl,
        })
    }

    /// Whether it has this tunnel, and nobody has removed or stopped its portal.
    pub(super) fn fits(&mut self, (local, port): (Ipv4Addr, u16)) -> bool {
        let portal = self.sandbox.link(PORTAL).ok().flatten();
        let has_carrier = portal.is_some_and(|it| it.header.flags.contains(LinkFlags::LowerUp));
        has_carrier && (self.vtep.local, self.vtep.port) == (local.into(), port)
    }

    /// Makes these hosts reachable.
    pub(super) fn reach(&mut self, peers: &BTreeSet<Ipv4Addr>) -> Result<(), String> {
        let peers = peers.iter().map(|peer| (*peer).into());
        for peer in peers.clone() {
            self.endpoint.add_missing(peer, peer)?;
        }
        let spec = BridgeSpec {
            remotes: peers.map(|peer| (reach::mac(peer), peer)).collect(),
            ..BridgeSpec::default()
        };
        self.bridge.apply(&spec, |_| None);
        Ok(())
    }
}

impl Drop for Tester {
    /// Removes the host's interface at once; the namespace's cleanup would do so later.
    fn drop(&mut self) {
        let _ = self.sandbox.change(&requests::delete(PORTAL));
    }
}

/// Attaches a program to a new interface, starts that, and returns its index.
fn connect(netns: &Netns, name: &str, program: &Program) -> Result<u32, String> {
    let mut rtnl = Rtnl::open(netns)?;
    let link = rtnl.link(name).map_err(|error| error.to_string())?;
    let index = LinkView::new(link.ok_or("its interface is gone")?).index;
    let attached = netns.visit(|| Hook::ingress(name, index).set(Some(program)));
    attached.map_err(|it| it.to_string())?.map_err(describe)?;
    let raised = rtnl.change(&requests::raise(index));
    raised.map_err(|error| error.to_string())?;
    Ok(index)
}
