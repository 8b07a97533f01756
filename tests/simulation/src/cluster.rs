//! The hosts of a simulated cluster, and the operator's commands.

mod checks;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tempfile::TempDir;
use weft_model::command::{Command, NodeChange};
use weft_model::limits::CONTROL_PORT;
use weft_model::state::testing::network_spec;
use weft_model::{Availability, EncryptionMode, NetworkId, NodeId, Role};
use weft_raft::control::{
    ControlConfig, ControlPlane, InitRequest, JoinError, JoinRequest, NodeFacts, ProposeError,
};

use crate::network::{HostIndex, HostInterface, Network, Router, Uplink};

/// Where each agent listens.
pub const LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), CONTROL_PORT);
/// Time for a command, which is that of the local API.
pub const COMMAND: Duration = Duration::from_secs(10);

/// Hosts with their agents.
pub struct Cluster {
    /// Their network.
    pub network: Network,
    /// `None` while the agent is stopped.
    agents: Vec<Option<ControlPlane>>,
    /// In memory, so that flushes take no time.
    disks: TempDir,
}

/// Returns the address of a host on a LAN.
pub fn lan_address(number: u8) -> IpAddr {
    Ipv4Addr::new(198, 18, 0, number).into()
}

impl Cluster {
    /// Starts an agent on each of these hosts. None is a member yet.
    pub async fn unformed(hosts: Vec<Uplink>, routers: Vec<Router>) -> Self {
        let mut cluster = Self {
            agents: vec![None; hosts.len()],
            network: Network::new(hosts, routers),
            disks: tempfile::tempdir_in("/dev/shm").unwrap(),
        };
        for host in 0..cluster.agents.len() {
            cluster.start(host).await;
        }
        cluster
    }

    /// Forms a cluster on one LAN. The first hosts are the managers.
    pub async fn on_lan(managers: usize, workers: usize) -> Self {
        let uplink = |number| Uplink {
            address: lan_address(number),
            router: None,
            is_plugged: true,
        };
        let hosts = (1..).take(managers + workers).map(uplink).collect();
        let cluster = Self::unformed(hosts, Vec::new()).await;
        cluster.init(0, cluster.address(0)).await;
        for host in 1..managers + workers {
            let role = if host < managers {
                Role::Manager
            } else {
                Role::Worker
            };
            cluster
                .join(host, 0, role, cluster.address(0))
                .await
                .unwrap();
        }
        cluster.settle().await;
        cluster
    }

    /// Returns the running agent of a host.
    pub fn agent(&self, host: HostIndex) -> &ControlPlane {
        self.agents[host].as_ref().unwrap()
    }

    /// Returns the hosts whose agents run as members.
    pub fn members(&self) -> Vec<HostIndex> {
        let is_member = |host: &HostIndex| {
            self.agents[*host]
                .as_ref()
                .is_some_and(|agent| agent.membership().is_some())
        };
        (0..self.agents.len()).filter(is_member).collect()
    }

    /// Returns the members with this role.
    pub fn with_role(&self, role: Role) -> Vec<HostIndex> {
        let mut members = self.members();
        members.retain(|host| self.agent(*host).member().unwrap().role == role);
        members
    }

    /// Returns the only leader.
    pub fn leader(&self) -> Option<HostIndex> {
        let mut leaders = self.members();
        leaders.retain(|host| self.agent(*host).is_leader());
        match leaders[..] {
            [leader] => Some(leader),
            _ => None,
        }
    }

    /// Returns the ID of a member.
    pub fn node(&self, host: HostIndex) -> NodeId {
        self.agent(host).member().unwrap().node
    }

    /// Returns the control port at a host's own address.
    pub fn address(&self, host: HostIndex) -> SocketAddr {
        SocketAddr::new(self.network.wires().hosts[host].address, CONTROL_PORT)
    }

    fn facts(&self, host: HostIndex) -> NodeFacts {
        NodeFacts {
            name: format!("h{host}"),
            data_path_addr: self.address(host).ip(),
            underlay_mtu: 1500,
            host_routes: Vec::new(),
            surroundings: Vec::new(),
        }
    }

    /// Creates the cluster on a host.
    pub async fn init(&self, host: HostIndex, advertise: SocketAddr) {
        let request = InitRequest {
            listen: LISTEN,
            advertise,
            facts: self.facts(host),
            data_path_port: 4789,
            esp_port: None,
            pools: Vec::new(),
            pool_mask_length: 24,
            cert_expiry: Duration::from_hours(90 * 24),
            availability: Availability::Active,
            autolock: false,
            encryption: EncryptionMode::Auto,
        };
        self.agent(host).init(request).await.unwrap();
    }

    /// Joins a host at the address `entry`, with a token from `manager`.
    ///
    /// # Errors
    /// Those of the join.
    pub async fn join(
        &self,
        host: HostIndex,
        manager: HostIndex,
        role: Role,
        entry: SocketAddr,
    ) -> Result<(), JoinError> {
        let token = self.agent(manager).token(role).await.unwrap();
        let request = JoinRequest {
            token: token.parse().unwrap(),
            remotes: vec![entry],
            listen: LISTEN,
            advertise: self.address(host),
            facts: self.facts(host),
            may_move: false,
            availability: Availability::Active,
        };
        self.agent(host).join(request).await.map(drop)
    }

    /// Makes a change through a host: it creates a network, and returns that network's ID.
    ///
    /// # Errors
    /// If the change is not confirmed in this time.
    pub async fn write(&self, host: HostIndex, limit: Duration) -> Result<NetworkId, ProposeError> {
        let mut spec = network_spec(0, &format!("n{}", fastrand::u64(..)));
        let id = NetworkId::new(std::array::from_fn(|_| fastrand::u8(..)));
        spec.id = id;
        self.agent(host)
            .propose(Command::CreateNetwork(Box::new(spec)), limit)
            .await?;
        Ok(id)
    }

    /// Changes a member's own row, as the rest of its agent would.
    pub async fn report(&self, host: HostIndex, change: NodeChange) {
        let command = Command::UpdateNode {
            id: self.node(host),
            change: Box::new(change),
        };
        self.agent(host).propose(command, COMMAND).await.unwrap();
    }

    fn view_file(&self, host: HostIndex) -> PathBuf {
        self.disks.path().join(format!("view{host}"))
    }

    /// Starts a host's agent, and connects the host.
    pub async fn start(&mut self, host: HostIndex) {
        self.network.wires().hosts[host].is_plugged = true;
        let network = self.network.clone();
        let config = ControlConfig {
            view_file: Some(self.view_file(host)),
            host: Arc::new(HostInterface { network, host }),
            ..ControlConfig::new(self.disks.path().join(format!("h{host}")), "simulated")
        };
        self.agents[host] = Some(ControlPlane::open(config).await.unwrap());
    }

    /// Stops a host's agent in an orderly way.
    pub async fn stop(&mut self, host: HostIndex) {
        self.agents[host].take().unwrap().shutdown().await;
    }

    /// Cuts a host's power: the other hosts get no further packet from it, and it forgets its view.
    pub async fn power_off(&mut self, host: HostIndex) {
        self.network.wires().hosts[host].is_plugged = false;
        self.stop(host).await;
        weft_base::files::remove(&self.view_file(host)).unwrap();
    }
}
