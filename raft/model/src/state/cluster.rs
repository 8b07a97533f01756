use std::sync::Arc;

use super::index::{Floors, StateIndex};
use super::ingress::INGRESS;
use super::pool::AddressPool;
use super::refuse::{conflict, invalid};
use super::{Change, Cluster, CommandDecision, Object, Revision, State, address, check, subnet};
use crate::command::{InitCluster, Refusal, Secrets, UnlockSecret};
use crate::limits;
use crate::replay::AUTO_FAST_PATH;
use crate::rows::{
    Driver, FastPathMode, IpFamily, Labels, Network, NetworkSettings, NodeId, Role, View, Vni,
};

/// Raft id of a cluster's first manager, which is a member before the first log entry.
const FIRST_RAFT_ID: u64 = 1;
/// First protocol version with locked managers.
const AUTOLOCK: u16 = 8;

impl State {
    pub(super) fn init(
        &self,
        index: Revision,
        init: &InitCluster,
    ) -> Result<CommandDecision, Refusal> {
        if let Some(cluster) = &self.view.cluster {
            return Err(conflict(format_args!(
                "cluster {} already exists; leave it before creating another",
                cluster.id
            )));
        }
        check_cluster(&init.cluster)?;
        check::apart_from_tunnels(init.node.addr, &init.cluster)?;
        check_secrets(&init.secrets)?;
        let mut cluster = init.cluster.clone();
        cluster.protocol = init.node.protocol;
        cluster.autolock = init.secrets.unlock_key.map(|_| index);
        if cluster.autolock.is_some() {
            check::known(&cluster, AUTOLOCK)?;
        }
        if init.node.role != Role::Manager {
            return Err(invalid("the first node of a cluster must be a manager"));
        }
        let mut node = self.admit(index, FIRST_RAFT_ID, None, &init.node)?;

        // The first subnet must avoid the node's routes and surroundings, like every other subnet.
        let mut alone = View::default();
        alone.nodes.insert(node.id, node.clone());
        let routes = StateIndex::rebuild(&alone, Default::default());
        let mut floors = Floors {
            vni: Vni::FIRST.get(),
            ..Floors::default()
        };
        let subnet = subnet::from_pools(&alone, &init.cluster, &routes, &mut floors)?;
        let ingress = Network {
            id: init.ingress,
            name: INGRESS.to_owned(),
            driver: Driver::Overlay,
            vni: Some(Vni::INGRESS),
            subnets: vec![subnet],
            routes: Vec::new(),
            aux_addresses: Default::default(),
            mtu: None,
            settings: NetworkSettings {
                fast_path_mode: (cluster.protocol >= AUTO_FAST_PATH).then_some(FastPathMode::Auto),
                ..NetworkSettings::default()
            },
            ingress: true,
            allow_overlap: false,
            created_ms: 0,
            grows: None,
            labels: Labels::new(),
            revision: index,
        };
        let first = AddressPool::new(&ingress).next(IpFamily::V4);
        Arc::make_mut(&mut node).ingress = first.and_then(address::v4);
        let changes = vec![
            Change::Cluster(cluster),
            Change::Network(Arc::new(ingress)),
            Change::Node(node.clone()),
        ];
        Ok(CommandDecision {
            secrets: Some(init.secrets.clone()),
            floors: Some(floors),
            ..CommandDecision::new(Object::Node(node), changes)
        })
    }

    pub(super) fn rotate_token(
        &self,
        role: Role,
        secret: [u8; 16],
    ) -> Result<CommandDecision, Refusal> {
        let mut secrets = self.secrets.clone().ok_or_else(|| {
            conflict("this replica has no cluster secrets; rotate tokens on a manager")
        })?;
        match role {
            Role::Manager => secrets.manager_token = secret,
            Role::Worker => secrets.worker_token = secret,
        }
        check_secrets(&secrets)?;
        Ok(CommandDecision {
            secrets: Some(secrets),
            ..CommandDecision::new(Object::None, Vec::new())
        })
    }

    pub(super) fn set_unlock_key(
        &self,
        index: Revision,
        cluster: &Cluster,
        key: Option<UnlockSecret>,
    ) -> Result<CommandDecision, Refusal> {
        let secrets = self.secrets.clone();
        let secrets = secrets.ok_or_else(|| conflict("this replica has no cluster secrets"))?;
        let changed = Change::Cluster(Cluster {
            autolock: key.map(|_| index),
            ..cluster.clone()
        });
        Ok(CommandDecision {
            secrets: Some(Secrets {
                unlock_key: key,
                ..secrets
            }),
            ..CommandDecision::new(Object::None, vec![changed])
        })
    }

    /// Returns the name of a node for messages.
    pub(super) fn node_name(&self, id: NodeId) -> &str {
        self.view.nodes.get(&id).map_or("?", |node| &node.name)
    }
}

fn check_cluster(cluster: &Cluster) -> Result<(), Refusal> {
    check::in_range(
        "data path port",
        cluster.data_path_port,
        &limits::DATA_PATH_PORTS,
        "",
    )?;
    check::esp_port(cluster)?;
    check::in_range(
        "certificate expiry",
        cluster.cert_expiry_s,
        &limits::CERT_EXPIRIES_S,
        " seconds",
    )?;
    check_der("CA certificate", &cluster.ca_cert)?;
    check_pools(cluster)
}

fn check_pools(cluster: &Cluster) -> Result<(), Refusal> {
    let mask = cluster.pool_mask_length;
    let longest = limits::SUBNET_PREFIX_LONGEST;
    if cluster.pools.is_empty() {
        return Err(invalid(
            "a cluster needs an address pool, such as 10.0.0.0/8",
        ));
    }
    if cluster.pools.len() > limits::POOLS {
        return Err(check::too_many(
            "address pools",
            cluster.pools.len(),
            limits::POOLS,
        ));
    }
    if !(limits::SUBNET_PREFIX_SHORTEST..=longest).contains(&mask) {
        return Err(invalid(format_args!(
            "address pool mask length {mask} is out of range; {} to {longest} are accepted",
            limits::SUBNET_PREFIX_SHORTEST
        )));
    }
    for (number, pool) in cluster.pools.iter().enumerate() {
        if *pool != pool.trunc() {
            return Err(invalid(format_args!(
                "address pool {pool} has host bits set; use {}",
                pool.trunc()
            )));
        }
        if mask < pool.prefix_len() {
            return Err(invalid(format_args!(
                "address pool {pool} is smaller than a /{mask} subnet; use a mask length of {} to \
                 {longest}",
                pool.prefix_len()
            )));
        }
        if let Some((range, purpose)) = subnet::reserved(ipnet::IpNet::V4(*pool)) {
            return Err(invalid(format_args!(
                "address pool {pool} overlaps {range}, which is reserved ({purpose}); choose a \
                 private range, such as 10.0.0.0/8"
            )));
        }
        let others = cluster.pools.iter().take(number);
        if let Some(other) = { others }.find(|other| other.contains(pool) || pool.contains(*other))
        {
            return Err(invalid(format_args!(
                "address pool {pool} overlaps address pool {other}; use pools that do not overlap"
            )));
        }
    }
    Ok(())
}

pub(super) fn check_secrets(secrets: &Secrets) -> Result<(), Refusal> {
    check_der("CA key", &secrets.ca_key)?;
    // The secret alone determines a joining node's role.
    if secrets.manager_token == secrets.worker_token {
        return Err(invalid(
            "the join secrets of managers and workers are equal; generate another",
        ));
    }
    Ok(())
}

pub(super) fn check_der(field: &str, der: &[u8]) -> Result<(), Refusal> {
    check::in_range(
        &format!("length of the {field}"),
        der.len(),
        &(1..=limits::DER_BYTES),
        " bytes",
    )
}
