//! Starts memberships: resumes one at start, or creates a cluster.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::time::timeout;
use weft_model::cause::{Advice, Cause};
use weft_model::command::{Command, InitCluster, NodeSpec, Proposal, Secrets, UnlockSecret};
use weft_model::limits::ESP_PORT;
use weft_model::state::State;
use weft_model::{
    Cluster, ClusterEncryption, ClusterId, EncryptionMode, NetworkId, NodeSite, RequiredProtocol,
    Role, View, codec,
};
use weft_transport::identity::{Authority, Identity, NodeKey};
use weft_transport::{BindError, Transport};

use super::local::{self, Local};
use super::running::{ActiveMembership, MembershipParts};
use super::saved_view::SavedView;
use super::storage_failure::{RaftParticipation, StorageFailure};
use super::{InitError, InitRequest, Inner, Member, OpenError, duplicate, now_ms, random};
use crate::consensus::{GroupConfig, RaftGroup};
use crate::identity_files;
use crate::log::RaftMember;
use crate::store::{Padlock, Store, StoreHeader};

/// Raft ID of a cluster's first manager.
const FIRST_RAFT_ID: u64 = 1;
/// Timeout for the first command of a cluster, which takes an election and several disk flushes.
const INIT_TIMEOUT: Duration = Duration::from_secs(10);

impl Inner {
    /// Resumes the membership stored in the data directory.
    pub(super) async fn resume(&self) -> Result<Option<Arc<ActiveMembership>>, OpenError> {
        let dir = &self.config.data_dir;
        local::recover(dir)?;
        if local::original(dir).is_some() {
            return Ok(None);
        }
        let locked = self.vault.is_locked().map_err(|error| OpenError::File {
            path: dir.join(Padlock::FILE),
            problem: Advice::new(Cause::Other, format!("it cannot be read ({error})"), ""),
        })?;
        if locked && let Some((node, role, cluster)) = identity_files::whose(dir)? {
            tracing::warn!("{}", super::error::LOCKED);
            self.set_locked(Some(Member {
                node,
                role,
                cluster,
            }));
            return Ok(None);
        }
        let Some(identity) = self.vault.load()? else {
            SavedView::discard(self.config.view_file.as_deref());
            return match Store::is_present(dir) {
                true => Err(without_identity(dir)),
                false => Ok(None),
            };
        };
        let local = local::load(dir)?;
        let store = match identity.role {
            Role::Manager => match self.open_store(&identity).await {
                Err(OpenError::Store(error)) => Err(StorageFailure::from(error)),
                opened => Ok(Some(opened?)),
            },
            Role::Worker => {
                // Left by a manager that was demoted shortly before it stopped.
                Store::wipe(dir)?;
                Ok(None)
            }
        };
        let transport = match self.bind_again(local.listen, &identity) {
            Ok(transport) => transport,
            Err(error) => {
                close(store.ok().flatten()).await;
                return Err(error.into());
            }
        };
        let identity = Arc::new(identity);
        transport.set_identity(Arc::clone(&identity))?;
        if let Some(original) = duplicate::find_original(&transport, identity.node, &local).await {
            close(store.ok().flatten()).await;
            transport.close().await;
            local::note_original(dir, original)?;
            return Ok(None);
        }
        let part = match store {
            Ok(Some(store)) => {
                let group = self.start_group(store, &transport).await;
                Some(group.map_err(OpenError::Raft)?).into()
            }
            Ok(None) => RaftParticipation::None,
            Err(outage) => {
                tracing::error!("this manager does not take part in Raft: {}", outage.why());
                RaftParticipation::Out(Arc::new(outage))
            }
        };
        Ok(Some(self.start(&identity, local, transport, part)))
    }

    /// Opens the control port at its previous address, or at all addresses if the host's addresses have
    /// changed.
    fn bind_again(&self, listen: SocketAddr, identity: &Identity) -> Result<Transport, BindError> {
        match self.config.bind(listen, identity.key()) {
            Err(BindError::NotLocal { addr }) => {
                let all = addr
                    .is_ipv4()
                    .then_some(IpAddr::from(Ipv4Addr::UNSPECIFIED));
                let all = all.unwrap_or(Ipv6Addr::UNSPECIFIED.into());
                tracing::warn!(
                    %addr,
                    "this host no longer has the configured listen address; listening on all \
                     addresses"
                );
                self.config
                    .bind(SocketAddr::new(all, addr.port()), identity.key())
            }
            bound => bound,
        }
    }

    pub(super) async fn open_store(&self, identity: &Identity) -> Result<Store, OpenError> {
        let dir = self.config.data_dir.clone();
        let (node, cluster) = (identity.node, identity.cluster);
        let padlock = self.vault.padlock();
        let claim = self
            .claim()
            .ok_or_else(|| OpenError::Raft("the agent is shutting down".to_owned()))?;
        let opened = weft_base::task::blocking(move || {
            Store::open(&dir, node, cluster, claim, padlock.as_deref())
        })
        .await;
        match opened {
            Ok(store) => Ok(store?),
            Err(error) => Err(OpenError::Raft(error.to_string())),
        }
    }

    pub(super) async fn start_group(
        &self,
        store: Store,
        transport: &Transport,
    ) -> Result<RaftGroup, String> {
        if let Some(path) = &self.config.commit_file
            && let Err(error) = store.use_commit_file(path)
        {
            tracing::warn!(path = %path.display(), %error, "cannot open the file of the commit index");
        }
        let config = GroupConfig {
            timing: self.config.timing,
            compaction: self.config.compaction,
            hub: self.hub.clone(),
            transport: transport.clone(),
        };
        RaftGroup::start(store, config).await
    }

    pub(super) fn start(
        &self,
        identity: &Identity,
        local: Local,
        transport: Transport,
        part: impl Into<RaftParticipation>,
    ) -> Arc<ActiveMembership> {
        let parts = MembershipParts {
            member: member(identity),
            local,
            transport,
            part: part.into(),
            handler: self.handler.clone(),
            peering: self.peering.clone(),
            astray: Arc::clone(&self.astray),
            vault: Arc::clone(&self.vault),
        };
        ActiveMembership::start(
            parts,
            &self.config,
            self.hub.clone(),
            Arc::clone(&self.counters),
        )
    }

    pub(super) async fn init(&self, request: InitRequest) -> Result<Member, InitError> {
        let _changing = self.change.lock().await;
        if let Some(cluster) = self.cluster() {
            return Err(InitError::AlreadyMember { cluster });
        }
        let dir = &self.config.data_dir;
        local::note_removal(dir, None)?;
        let key = NodeKey::generate()?;
        let transport = self.config.bind(request.listen, &key)?;
        let made = self.make_cluster(request, key, &transport).await;
        match made {
            Ok((identity, local, group)) => {
                let running = self.start(&identity, local, transport, Some(group));
                self.set_running(Some(Arc::clone(&running)));
                if let Err(error) = running.settle_lock().await {
                    tracing::warn!(%error, "cannot lock the key files; retrying");
                }
                Ok(running.member())
            }
            Err(error) => {
                transport.close().await;
                local::remove_all(dir)?;
                self.hub.reset(View::default());
                Err(error)
            }
        }
    }

    async fn make_cluster(
        &self,
        request: InitRequest,
        key: NodeKey,
        transport: &Transport,
    ) -> Result<(Arc<Identity>, Local, RaftGroup), InitError> {
        let dir = &self.config.data_dir;
        let local = addresses(transport, request.advertise, request.listen);
        let now = SystemTime::now();
        let authority = Authority::create(ClusterId::new(self.random()?), now)?;
        let cert = authority.sign(&key.csr()?, Role::Manager, request.cert_expiry, now)?;
        let identity = Arc::new(Identity::new(key, &cert, authority.cert_der())?);
        let proposal = self.first_proposal(request, &identity, &authority, local.advertise)?;
        // Validate before anything is written.
        State::new().apply(1, &proposal).0?;

        local::begin_joining(dir)?;
        local::remove_half_made(dir)?;
        let claim = self
            .claim()
            .ok_or_else(|| InitError::Raft("the agent is shutting down".to_owned()))?;
        let (node, cluster) = (identity.node, identity.cluster);
        let header = StoreHeader {
            node,
            cluster,
            raft_id: FIRST_RAFT_ID,
        };
        let store = Store::create(dir, header, claim)?;
        transport.set_identity(Arc::clone(&identity))?;
        let group = self
            .start_group(store, transport)
            .await
            .map_err(InitError::Raft)?;
        let peer = RaftMember {
            node,
            addr: local.advertise,
        };
        let made = first_write(&group, peer, proposal).await.and_then(|()| {
            identity_files::save(&identity, dir)?;
            local::save(dir, &local).map_err(|source| InitError::Write {
                path: dir.clone(),
                source,
            })?;
            Ok(local::finish_joining(dir)?)
        });
        match made {
            Ok(()) => Ok((identity, local, group)),
            Err(error) => {
                group.stop().await;
                Err(error)
            }
        }
    }

    fn first_proposal(
        &self,
        request: InitRequest,
        identity: &Identity,
        authority: &Authority,
        addr: SocketAddr,
    ) -> Result<Proposal, InitError> {
        let pools = match request.pools.is_empty() {
            true => vec![DEFAULT_POOL],
            false => request.pools,
        };
        let facts = request.facts;
        let command = Command::Init(Box::new(InitCluster {
            cluster: Cluster {
                id: identity.cluster,
                data_path_port: request.data_path_port,
                pools,
                pool_mask_length: request.pool_mask_length,
                cert_expiry_s: request.cert_expiry.as_secs(),
                ca_cert: authority.cert_der().to_vec(),
                created_ms: now_ms(),
                former_ca: None,
                protocol: codec::newest_version(),
                autolock: None,
                encryption: ClusterEncryption {
                    mode: Some(request.encryption),
                    is_wanted: request.encryption == EncryptionMode::Always,
                    ..ClusterEncryption::default()
                },
                required_protocol: RequiredProtocol::of(codec::newest_version()),
                kept: Vec::new(),
                custom_esp_port: request.esp_port.filter(|port| *port != ESP_PORT),
            },
            secrets: Secrets {
                ca_key: authority.key_der().to_vec(),
                manager_token: self.random()?,
                worker_token: self.random()?,
                unlock_key: match request.autolock {
                    true => Some(UnlockSecret(self.random()?)),
                    false => None,
                },
            },
            node: NodeSpec {
                id: identity.node,
                name: facts.name,
                role: Role::Manager,
                addr,
                data_path_addr: facts.data_path_addr,
                underlay_mtu: facts.underlay_mtu,
                host_routes: facts.host_routes,
                availability: request.availability,
                site: NodeSite::default(),
                version: self.config.version.clone(),
                protocol: codec::newest_version(),
                surroundings: facts.surroundings,
            },
            ingress: NetworkId::new(self.random()?),
        }));
        Ok(Proposal {
            by: None,
            request: self.random()?,
            time_ms: now_ms(),
            command,
        })
    }

    fn random<const N: usize>(&self) -> Result<[u8; N], InitError> {
        random().map_err(|error| InitError::Raft(error.to_string()))
    }
}

pub(super) fn without_identity(dir: &Path) -> OpenError {
    let reason = "it contains a store but no identity (node.crt)";
    OpenError::damaged(dir, dir.to_owned(), reason)
}

pub(super) async fn close(store: Option<Store>) {
    if let Some(store) = store {
        store.close().await;
    }
}

async fn first_write(
    group: &RaftGroup,
    peer: RaftMember,
    proposal: Proposal,
) -> Result<(), InitError> {
    let raft = |reason: &str| InitError::Raft(reason.to_owned());
    group.bootstrap(peer).await.map_err(|error| raft(&error))?;
    let proposal = Arc::new(proposal);
    let write = async {
        loop {
            match group.write(Arc::clone(&proposal)).await {
                Ok(outcome) => return Ok(outcome?),
                Err(crate::consensus::WriteError::Stopped(reason)) => return Err(raft(&reason)),
                Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
            }
        }
    };
    let written: Result<_, InitError> = timeout(INIT_TIMEOUT, write).await.map_err(|_| {
        raft("timeout while writing the first log entry; check the speed of the disk")
    })?;
    written.map(drop)
}

fn member(identity: &Identity) -> Member {
    Member {
        node: identity.node,
        role: identity.role,
        cluster: identity.cluster,
    }
}

/// Returns the listen and advertised addresses. If either has port 0, both get the actual listening port.
pub(super) fn addresses(transport: &Transport, advertise: SocketAddr, listen: SocketAddr) -> Local {
    let port = transport.local_addr().port();
    let has_ports = listen.port() != 0 && advertise.port() != 0;
    Local {
        listen: SocketAddr::new(listen.ip(), port),
        advertise: if has_ports {
            advertise
        } else {
            SocketAddr::new(advertise.ip(), port)
        },
        managers: Vec::new(),
        names: BTreeMap::new(),
        others: BTreeMap::new(),
        relays: BTreeMap::new(),
        dns_names: BTreeMap::new(),
        joined_at: Vec::new(),
    }
}

/// Range of automatically assigned subnets, unless the first manager selects others.
pub const DEFAULT_POOL: ipnet::Ipv4Net = ipnet::Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8);
