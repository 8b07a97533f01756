//! Tests the paths from a joining host to the members, before the cluster changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use weft_model::cause::{Advice, Cause, some_of};
use weft_model::limits::ESP_PORT;
use weft_model::{LABEL_RELAY, NodeId, NodeSite, codec, is_public};
use weft_transport::identity::{Identity, NodeKey, PeerIdentity};
use weft_transport::{FrameStream, Handler, Transport};

use super::ASK_TIMEOUT;
use crate::control::port_check::EspPortTest;
use crate::control::public_address::mirror;
use crate::control::{JoinError, JoinRequest};
use crate::wire::approach::{ApproachStep, INTRODUCTIONS_MAX, Invitation, MemberAddresses};
use crate::wire::{JoinAsk, Request, Response};

/// Time for an answer at a private address of the manager. Without one, the cluster counts as having several sites.
const PRIVATE: Duration = Duration::from_millis(1500);
/// Time for a member's answer in one round.
const ANSWER: Duration = Duration::from_secs(3);
/// Rounds without a further member, after which the others count as unreachable.
const IDLE_ROUNDS: usize = 3;

/// The tests of one join.
pub(super) struct Survey<'a> {
    pub(super) transport: &'a Transport,
    pub(super) request: &'a JoinRequest,
    pub(super) ask: &'a JoinAsk,
    /// The address at which the manager has answered.
    pub(super) entry: SocketAddr,
    pub(super) invitation: Invitation,
    pub(super) site: NodeSite,
}

impl Survey<'_> {
    /// Returns how the members see this host. The transport keeps the addresses at which they have answered.
    pub(super) async fn run(mut self, key: &NodeKey) -> Result<NodeSite, JoinError> {
        let Invitation {
            issued,
            manager,
            members,
            ..
        } = &self.invitation;
        let identity = Identity::new(
            NodeKey::from_der(&key.to_der())?,
            &issued.cert.0,
            &issued.ca_cert.0,
        )?;
        self.transport.set_identity(Arc::new(identity))?;
        self.transport.serve(Arc::new(Guest));
        let (manager, mut unmet, directory) = (*manager, members.clone(), members.clone());
        let locator = self.transport.locator();
        locator.set_directory(move |node| {
            directory
                .get(&node)
                .map(|it| it.candidates.clone())
                .unwrap_or_default()
        });

        let Some(member) = unmet.remove(&manager) else {
            return Err(JoinError::Raft(
                "the manager has not named its addresses".to_owned(),
            ));
        };
        locator.note(manager, member.advertised, self.entry);
        let private = locator.private_addresses(manager, member.advertised);
        let at = self
            .transport
            .find(manager, member.advertised, &private, PRIVATE)
            .await
            .unwrap_or(self.entry);
        self.check_own_address(&member, at)?;
        self.site.is_remote = self.ask.data_path_addr.is_ipv4() != member.vtep.is_ipv4();
        let source = mirror(self.transport, manager, at).await;
        self.record(&member, at, source);
        if self.invitation.protects_sites && (self.site.is_remote || self.invitation.spans_sites) {
            self.meet_all(unmet).await?;
        }
        self.check_esp_port().await?;
        Ok(self.site)
    }

    /// Tests the port of ESP, if the cluster will encrypt all networks.
    async fn check_esp_port(&self) -> Result<(), JoinError> {
        let invitation = &self.invitation;
        let is_apart = self.site.is_remote || invitation.spans_sites;
        let Some(esp) = invitation.esp else {
            return Ok(());
        };
        if !(esp.is_wanted || is_apart && invitation.protects_sites) {
            return Ok(());
        }
        let test = EspPortTest {
            transport: self.transport,
            vtep: self.ask.data_path_addr,
            port: esp.port,
        };
        let members = invitation.members.keys().copied();
        let others: Vec<NodeId> = members.filter(|node| *node != invitation.manager).collect();
        test.run(invitation.manager, &others).await
    }

    /// Checks that this host's tunnels would use the right address, given where the manager has answered.
    fn check_own_address(
        &self,
        manager: &MemberAddresses,
        at: SocketAddr,
    ) -> Result<(), JoinError> {
        let own = self.ask.data_path_addr;
        let has_same_version = own.is_ipv4() == manager.vtep.is_ipv4();
        if self.request.may_move
            && (at.ip() == manager.vtep || !has_same_version)
            && let Some(source) = self
                .transport
                .host()
                .source_towards((manager.vtep, at.port()).into())
            && source != own
        {
            return Err(JoinError::OtherSource(source));
        }
        // Aliases solve both of the following, but only in encrypted tunnels.
        if self.invitation.protects_sites {
            return Ok(());
        }
        let encrypt = "run 'weft encryption auto' on a manager";
        if !has_same_version {
            let reason = format!(
                "this host's tunnels would use {own}, but those of {} use {}, and only an encrypted cluster has both IP versions",
                manager.name, manager.vtep
            );
            return Err(no_path(
                reason,
                &format!("{encrypt}, or give this host an address of that version"),
            ));
        }
        if let Some(twin) = self
            .invitation
            .members
            .values()
            .find(|it| it.vtep == own && !own.is_loopback())
        {
            let reason = format!(
                "data-path address {own} is in use by node {}, which only an encrypted cluster permits",
                twin.name
            );
            return Err(no_path(
                reason,
                &format!("{encrypt}, or choose another address with --data-path-addr"),
            ));
        }
        Ok(())
    }

    /// Evaluates an answer at `at`. `source` is this host's address as the member has seen it.
    fn record(&mut self, member: &MemberAddresses, at: SocketAddr, source: Option<SocketAddr>) {
        let is_own = |ip| self.transport.host().has_address(ip);
        let is_direct = at.ip() == member.vtep || at == member.advertised && !member.is_forwarded;
        let has_private_source = source.is_some_and(|it| is_own(it.ip()) && !is_public(it.ip()));
        let is_private = ![at.ip(), member.vtep, self.ask.data_path_addr]
            .into_iter()
            .any(is_public);
        self.site.is_remote |= !(is_direct && has_private_source && is_private);
        self.site.public_addr = self
            .site
            .public_addr
            .or(source.filter(|it| !is_own(it.ip())));
    }

    async fn meet_all(
        &mut self,
        mut unmet: BTreeMap<NodeId, MemberAddresses>,
    ) -> Result<(), JoinError> {
        let mut sources = self.dial(&unmet).await;
        let mut idle_rounds = 0;
        loop {
            for (node, source) in sources {
                if let Some((member, at)) =
                    unmet.remove(&node).zip(self.transport.locator().last(node))
                {
                    self.record(&member, at, source);
                    idle_rounds = 0;
                }
            }
            // A direct path gets one round of introductions.
            if unmet.is_empty() || idle_rounds > 0 && self.has_relays(&unmet).await {
                self.site.is_remote |= !unmet.is_empty();
                return Ok(());
            }
            if idle_rounds == IDLE_ROUNDS {
                return Err(self.refusal(&unmet));
            }
            idle_rounds += 1;
            // Both sides dial together, which also passes two routers that keep ports.
            (sources, _) = tokio::join!(self.dial(&unmet), self.introduce(&unmet));
        }
    }

    /// Returns the members that answer, with the source that each has seen.
    async fn dial(
        &self,
        members: &BTreeMap<NodeId, MemberAddresses>,
    ) -> BTreeMap<NodeId, Option<SocketAddr>> {
        let targets = Vec::from_iter(
            members
                .iter()
                .map(|(node, member)| (*node, member.advertised)),
        );
        let calls = stream::iter(targets).map(|(node, advertised)| async move {
            let body = codec::encode(&Request::Mirror(())).ok()?;
            let answer = self
                .transport
                .call_once(advertised, node, body, ANSWER)
                .await
                .ok()?;
            match codec::decode(&answer) {
                Ok(Response::Source(source)) => Some((node, source)),
                // The member has just joined itself. Its certificate has proven the path.
                _ => Some((node, None)),
            }
        });
        calls
            .buffer_unordered(INTRODUCTIONS_MAX)
            .filter_map(std::future::ready)
            .collect()
            .await
    }

    async fn introduce(&self, members: &BTreeMap<NodeId, MemberAddresses>) -> Option<()> {
        let (locator, port) = (self.transport.locator(), self.transport.local_addr().port());
        let theirs = members
            .values()
            .flat_map(|it| it.candidates.iter().chain([&it.advertised]));
        let own = theirs
            .chain([&self.entry])
            .filter_map(|addr| Some(locator.ends(*addr)?.local));
        let own = own
            .chain(self.site.public_addr.map(|it| it.ip()))
            .map(|ip| SocketAddr::new(ip, port));
        let addresses =
            BTreeSet::from_iter(own.chain(self.site.public_addr).chain([self.ask.addr]));
        let step = ApproachStep::Introduce {
            members: members.keys().copied().take(INTRODUCTIONS_MAX).collect(),
            addresses: addresses.into_iter().collect(),
            entry: self.entry,
        };
        if let Response::Addresses(found) = self.ask_manager(step).await? {
            for (node, public) in found {
                locator.note(node, members.get(&node)?.advertised, public);
            }
        }
        Some(())
    }

    /// Whether members that this host has met reach all the others.
    async fn has_relays(&self, unmet: &BTreeMap<NodeId, MemberAddresses>) -> bool {
        let members = self.invitation.members.keys().copied();
        let step = ApproachStep::FindRelays {
            met: members
                .filter(|node| !unmet.contains_key(node))
                .take(INTRODUCTIONS_MAX)
                .collect(),
            unmet: unmet.keys().copied().collect(),
        };
        match self.ask_manager(step).await {
            Some(Response::Reached(reached)) => unmet.keys().all(|node| reached.contains(node)),
            _ => false,
        }
    }

    async fn ask_manager(&self, step: ApproachStep) -> Option<Response> {
        let body = codec::encode(&Request::Approach(Box::new(self.ask.clone()), step)).ok()?;
        let pin = &self.request.token.digest;
        let answer = self
            .transport
            .call_pinned(self.entry, pin, body, ASK_TIMEOUT);
        codec::decode(&answer.await.ok()?).ok()
    }

    fn refusal(&self, unmet: &BTreeMap<NodeId, MemberAddresses>) -> JoinError {
        let names = some_of(
            &unmet
                .values()
                .map(|it| format!("{} ({})", it.name, it.advertised.ip()))
                .collect(),
        );
        let esp_port = self.invitation.esp.map_or(ESP_PORT, |esp| esp.port);
        let ports = format!("{}/udp and {esp_port}/udp", self.ask.addr.port());
        let reason = format!(
            "this host and {names} cannot reach each other in either direction, and no member relays between them"
        );
        if self.site.public_addr.is_none() || unmet.values().all(|it| is_public(it.vtep)) {
            return no_path(
                reason,
                &format!("allow {ports} on these hosts and between them"),
            );
        }
        let remedy = format!(
            "both are behind NAT, so forward {ports} to one of them, or remove the label {LABEL_RELAY}=false from a member \
             that both reach; if the member has a public address of its own, run \
             'weft node update self --advertise-addr ADDRESS' there"
        );
        no_path(reason, &remedy)
    }
}

fn no_path(reason: String, remedy: &str) -> JoinError {
    JoinError::Refused(Advice::new(Cause::NoPath, reason, remedy).into())
}

/// Lets members complete a handshake with this host, and serves nothing.
struct Guest;

impl Handler for Guest {
    fn call(&self, _: PeerIdentity, _: SocketAddr, _: Bytes) -> BoxFuture<'_, Vec<u8>> {
        Box::pin(async { Vec::new() })
    }

    fn stream(
        &self,
        _: PeerIdentity,
        _: SocketAddr,
        _: Bytes,
        _: FrameStream,
    ) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}
