//! Disaster recovery after most managers were lost: takes the cluster over with one remaining manager, or
//! restores it from a backup. Both begin a new [history](crate::consensus::history) with one manager.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeFull;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use openraft::{EntryPayload, RaftLogReader};
use weft_model::command::Refusal;
use weft_model::state::{State, TakeoverAddresses};
use weft_model::{ClusterId, Revision, Role, View, codec};
use weft_transport::identity::{Authority, Identity, IdentityError, NodeKey};
use weft_transport::{BindError, Transport};

use super::backup::{Backup, BackupError};
use super::enter::{addresses, close};
use super::error::LOCKED;
use super::local::{self, Local, MarkError};
use super::running::{ActiveMembership, lock};
use super::split::RecoverySurvey;
use super::{Inner, Member, OpenError, random};
use crate::consensus::history;
use crate::identity_files;
use crate::log::{LogId, Membership, RaftMember, SnapshotMeta, StoredMembership, Vote};
use crate::store::{Store, StoreError, StoreHeader};
use crate::wire::{Request, Response};

/// Addresses of the manager that continues the cluster.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryAddresses {
    /// Listen address of the control port.
    pub listen: SocketAddr,
    /// Control address that peers dial.
    pub advertise: SocketAddr,
    /// VTEP.
    pub data_path_addr: IpAddr,
}

/// Result of a recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// This node.
    pub member: Member,
    /// Names of the other managers, which have lost their role.
    pub discarded_managers: Vec<String>,
    /// Number of later revisions that a responding node has seen.
    pub discarded_revisions: u64,
    /// Names of the nodes that cannot return, because they have a later certificate authority.
    pub estranged: Vec<String>,
}

/// Reason for a failed recovery. The node is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// There is no cluster to take over.
    #[error("this node is not a member of a cluster; restore one with weft restore FILE")]
    NotMember,
    /// The manager's keys are locked.
    #[error("{LOCKED}")]
    Locked,
    /// Workers have no copy of the state.
    #[error(
        "this node is a worker and has no copy of the cluster's state; run the command on a manager"
    )]
    Worker,
    /// The cluster has a leader, which the node with this name follows or is.
    #[error(
        "the cluster still has a quorum: {0} is in contact with a leader; repair the path to the other \
         managers, or remove lost ones with weft node rm"
    )]
    Works(String),
    /// This node already belongs to a cluster.
    #[error("this node is a member of cluster {0}; restore the backup on a host without a cluster")]
    AlreadyMember(ClusterId),
    /// The cluster is still running; there would be two with the same identity.
    #[error(
        "the cluster of this backup is still running: {name} responds at {addr}; join it instead, \
         or stop its agents before restoring the backup"
    )]
    Alive {
        /// Name of the manager that answered.
        name: String,
        /// Its control address.
        addr: SocketAddr,
    },
    /// The backup file is not usable.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The state machine rejected this node as the manager.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The control port cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// A key or certificate is not usable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log is not usable.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The data directory is not usable.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// An I/O error.
    #[error("cannot write the cluster's state: {0}")]
    Write(#[from] std::io::Error),
}

impl From<MarkError> for RecoverError {
    fn from(error: MarkError) -> Self {
        OpenError::from(error).into()
    }
}

impl From<codec::CodecError> for RecoverError {
    fn from(error: codec::CodecError) -> Self {
        Self::Write(std::io::Error::other(error))
    }
}

/// Final state of a history.
struct HistoryEnd {
    state: State,
    last: LogId,
    /// Term of the last vote.
    term: u64,
}

/// The losses of a recovery.
struct Discarded {
    managers: Vec<String>,
    revisions: u64,
}

impl Discarded {
    fn by(self, member: Member, survey: &RecoverySurvey) -> Recovered {
        let mut estranged: Vec<String> = survey.estranged().map(|node| node.name.clone()).collect();
        estranged.sort();
        Recovered {
            estranged,
            member,
            discarded_managers: self.managers,
            discarded_revisions: self.revisions,
        }
    }
}

impl Inner {
    /// Continues the cluster with this manager alone. All entries in its log count as committed, because some
    /// of them may have been acknowledged.
    pub(super) async fn take_over(
        &self,
        wanted: Option<RecoveryAddresses>,
    ) -> Result<Recovered, RecoverError> {
        let _changing = self.change.lock().await;
        let running = match self.running() {
            Some(running) => running,
            None if self.locked().is_some() => return Err(RecoverError::Locked),
            None => return Err(RecoverError::NotMember),
        };
        let member = running.member();
        if member.role == Role::Worker {
            return Err(RecoverError::Worker);
        }
        let survey = running.survey_without_leader().await?;
        let place = running.place(wanted);
        self.set_running(None);
        running.stop().await;
        let dir = running.data_dir();
        let taken = self.seize(dir, place, wanted, &survey).await;
        // Whether it succeeded or not, the node resumes from its data directory.
        self.set_running(self.resume().await?);
        self.await_nodes(&survey);
        taken.map(|discarded| discarded.by(member, &survey))
    }

    fn await_nodes(&self, survey: &RecoverySurvey) {
        if let Some(running) = self.running() {
            running
                .gate
                .after_recovery(survey.returning_workers().map(|node| node.id));
            lock(&running.sightings.estranged).extend(survey.estranged().map(|node| node.id));
        }
    }

    async fn seize(
        &self,
        dir: &Path,
        place: TakeoverAddresses,
        wanted: Option<RecoveryAddresses>,
        survey: &RecoverySurvey,
    ) -> Result<Discarded, RecoverError> {
        let identity = self.vault.load()?.ok_or(RecoverError::NotMember)?;
        let store = self.open_store(&identity).await?;
        let done = async {
            let end = read_to_end(&store).await?;
            begin_anew((dir, &store), end, place, survey.revision()).await
        };
        let done = done.await;
        store.close().await;
        let discarded = done?;
        let mut local = local::load(dir)?;
        local.advertise = place.addr;
        local.listen = wanted.map_or(local.listen, |wanted| wanted.listen);
        local.managers = vec![(identity.node, place.addr)];
        local::save(dir, &local)?;
        Ok(discarded)
    }

    /// Restores the cluster from a backup, with this node as the manager that created it.
    pub(super) async fn restore(
        &self,
        file: &[u8],
        wanted: RecoveryAddresses,
    ) -> Result<Recovered, RecoverError> {
        let _changing = self.change.lock().await;
        if let Some(cluster) = self.cluster() {
            return Err(RecoverError::AlreadyMember(cluster));
        }
        let backup = Backup::read(file)?;
        let identity = Arc::new(certified(&backup)?);
        let transport = self.config.bind(wanted.listen, identity.key())?;
        let local = addresses(&transport, wanted.advertise, wanted.listen);
        transport.set_identity(Arc::clone(&identity))?;
        let survey = self
            .survey_stopped(&transport, backup.state.view(), local.advertise)
            .await;
        transport.close().await;
        let survey = survey?;
        let dir = &self.config.data_dir;
        let place = TakeoverAddresses {
            addr: local.advertise,
            data_path_addr: wanted.data_path_addr,
        };
        let discarded = match self
            .lay_out(backup, &identity, local, place, survey.revision())
            .await
        {
            Ok(discarded) => discarded,
            Err(error) => {
                local::remove_all(dir)?;
                return Err(error);
            }
        };
        let running = self.resume().await?;
        let member = running.as_ref().map(|running| running.member());
        self.set_running(running);
        self.await_nodes(&survey);
        Ok(discarded.by(member.ok_or(RecoverError::NotMember)?, &survey))
    }

    /// Asks the nodes of a backup. Fails if a manager responds, including the backup's creator elsewhere, or if a
    /// worker follows one that the backup does not have.
    async fn survey_stopped(
        &self,
        transport: &Transport,
        view: &View,
        own: SocketAddr,
    ) -> Result<RecoverySurvey, RecoverError> {
        let timeout = self.config.timing.detection;
        let mut survey = RecoverySurvey::take(transport, view, own, timeout).await;
        if survey.running_manager().is_none() && survey.led_node().is_some() {
            // The worker may not have noticed the loss of its manager yet.
            tokio::time::sleep(timeout).await;
            survey = RecoverySurvey::take(transport, view, own, timeout).await;
        }
        let alive = survey.running_manager().or(survey.led_node());
        match alive.map(|node| (node.name.clone(), node.addr)) {
            Some((name, addr)) => Err(RecoverError::Alive { name, addr }),
            None => Ok(survey),
        }
    }

    /// Writes a manager's files. The node counts as a manager once the joining mark is removed.
    async fn lay_out(
        &self,
        backup: Backup,
        identity: &Identity,
        mut local: Local,
        place: TakeoverAddresses,
        seen: Revision,
    ) -> Result<Discarded, RecoverError> {
        let dir = &self.config.data_dir;
        local::begin_joining(dir)?;
        local::remove_half_made(dir)?;
        let claim = self
            .claim()
            .ok_or_else(|| OpenError::Raft("the agent is shutting down".to_owned()))?;
        let header = StoreHeader {
            node: identity.node,
            cluster: identity.cluster,
            raft_id: backup.raft_id,
        };
        let store = Store::create(dir, header, claim)?;
        let end = HistoryEnd {
            state: backup.state,
            last: backup.last,
            term: backup.last.leader_id.term,
        };
        let done = begin_anew((dir, &store), end, place, seen).await;
        close(Some(store)).await;
        let discarded = done?;
        identity_files::save(identity, dir)?;
        local.managers = vec![(identity.node, place.addr)];
        local::save(dir, &local)?;
        local::finish_joining(dir)?;
        Ok(discarded)
    }
}

impl ActiveMembership {
    /// Returns this manager's new addresses: the requested ones, or else the current ones.
    fn place(&self, wanted: Option<RecoveryAddresses>) -> TakeoverAddresses {
        let row = self
            .hub
            .with_view(|view| view.nodes.get(&self.node).cloned());
        let addr = wanted.map_or_else(|| self.addr(), |wanted| wanted.advertise);
        let data_path_addr = wanted.map(|wanted| wanted.data_path_addr);
        TakeoverAddresses {
            addr,
            data_path_addr: data_path_addr
                .or_else(|| row.map(|row| row.data_path_addr))
                .unwrap_or_else(|| addr.ip()),
        }
    }

    /// Looks for a leader for as long as the cluster needs to elect one, then asks all nodes whether they have one.
    async fn survey_without_leader(&self) -> Result<RecoverySurvey, RecoverError> {
        let deadline = tokio::time::Instant::now() + self.timing.settling();
        if let Ok(Response::Probe(state)) = self.ask_leader(&Request::Confirm(()), deadline).await {
            let leader = state.leader.map_or(self.node, |leader| leader.node);
            return Err(RecoverError::Works(
                self.name_of(leader).unwrap_or_default(),
            ));
        }
        tokio::time::sleep_until(deadline).await;
        let (view, timeout) = (self.hub.view(), self.timing.contact());
        let survey = RecoverySurvey::take(&self.transport, &view, self.addr(), timeout).await;
        let own = view.nodes.get(&self.node).filter(|_| self.is_leader());
        match own.or(survey.led_node()).map(|node| node.name.clone()) {
            Some(name) => Err(RecoverError::Works(name)),
            None => Ok(survey),
        }
    }
}

/// Returns the state after every entry in the store.
async fn read_to_end(store: &Store) -> Result<HistoryEnd, RecoverError> {
    let (mut state, mut last) = match store.snapshots().load().await? {
        Some((meta, data)) => (codec::decode::<State>(&data)?, meta.last_log_id),
        None => (State::new(), None),
    };
    let mut log = store.log();
    for entry in log.try_get_log_entries::<RangeFull>(..).await? {
        if Some(entry.log_id) <= last {
            continue;
        }
        match &entry.payload {
            EntryPayload::Normal(payload) => drop(state.apply(entry.log_id.index, &payload.0)),
            EntryPayload::Blank | EntryPayload::Membership(_) => state.advance(entry.log_id.index),
        }
        last = Some(entry.log_id);
    }
    let last = last.ok_or_else(|| std::io::Error::other("the log is empty"))?;
    let vote = log.read_vote().await?;
    Ok(HistoryEnd {
        state,
        last,
        term: vote.map_or(0, |vote| vote.leader_id.term),
    })
}

/// Begins the next history, with the store's owner as the only manager. `seen` is the highest revision of other nodes.
async fn begin_anew(
    (dir, store): (&Path, &Store),
    end: HistoryEnd,
    place: TakeoverAddresses,
    seen: Revision,
) -> Result<Discarded, RecoverError> {
    let StoreHeader { node, raft_id, .. } = store.header;
    let HistoryEnd {
        mut state,
        last,
        term,
    } = end;
    let others = state.view().nodes.values();
    let others = others.filter(|row| row.role == Role::Manager && row.id != node);
    let mut discarded = Discarded {
        managers: others.map(|row| row.name.clone()).collect(),
        revisions: history::entries_between(last.index, seen),
    };
    discarded.managers.sort();
    let index = history::next(last.index, seen);
    state.take_over((index, random()?), node, place)?;
    local::note_recovery(dir, last.index)?;
    let id = LogId::new(last.leader_id, index);
    let peer = RaftMember {
        node,
        addr: place.addr,
    };
    let members = Membership::new(vec![[raft_id].into()], BTreeMap::from([(raft_id, peer)]))
        .map_err(|error| std::io::Error::other(error.to_string()))?;
    let described = SnapshotMeta {
        last_log_id: Some(id),
        last_membership: StoredMembership::new(Some(id), members),
    };
    let encoded = weft_base::task::blocking(move || codec::encode(&state)).await;
    let data = Bytes::from(encoded.map_err(std::io::Error::other)??);
    let vote = Vote::new(term.max(last.leader_id.term) + 1, raft_id);
    store.replace(&described, data, vote).await?;
    Ok(discarded)
}

/// Returns the identity of the backup's creator with a new certificate.
fn certified(backup: &Backup) -> Result<Identity, RecoverError> {
    let cluster = backup.state.view().cluster.as_ref();
    let (cluster, secrets) = cluster
        .zip(backup.state.secrets())
        .ok_or_else(|| BackupError::Damaged("it contains no cluster".to_owned()))?;
    let key = NodeKey::from_der(&backup.key)?;
    let revision = backup.state.view().revision;
    let authority = Authority::from_parts(&cluster.ca_cert, &secrets.ca_key)?.at(revision);
    let lifetime = Duration::from_secs(cluster.cert_expiry_s);
    let cert = authority.sign(&key.csr()?, Role::Manager, lifetime, SystemTime::now())?;
    Ok(Identity::new(key, &cert, &cluster.ca_cert)?)
}
