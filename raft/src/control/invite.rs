//! The members' part in a join from another site: they let the host test its paths, and encrypt before it enters.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use weft_model::cause::{Advice, Cause};
use weft_model::command::{Command, EncryptionChange, Refusal, Secrets};
use weft_model::limits::NODE_CANDIDATES;
use weft_model::protocol::Feature;
use weft_model::{Node, NodeId, Role, View, is_public};
use weft_transport::identity::{Authority, IdentityError};

use super::public_address::mirror;
use super::running::ActiveMembership;
use crate::wire::approach::{
    ApproachStep, EspDemand, INTRODUCTIONS_MAX, Invitation, Meeting, MemberAddresses,
};
use crate::wire::{Blob, Failure, Issued, JoinAsk, Request, Response};

/// Lifetime of the certificate for the tests.
const LIFETIME: Duration = Duration::from_mins(10);
/// Time for which a member dials a joining host, and for its answer to the manager.
const DIAL: Duration = Duration::from_secs(2);
const MEETING: Duration = Duration::from_secs(4);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

impl ActiveMembership {
    /// Handles [`Request::Approach`].
    pub(super) async fn take_approach(
        &self,
        ask: JoinAsk,
        step: ApproachStep,
        from: SocketAddr,
    ) -> Response {
        let is_neighbour = match step {
            ApproachStep::Begin { source, entry } => self.is_neighbour(&ask, source, from, entry),
            _ => false,
        };
        // A node without a state knows nothing about the cluster's sites.
        if self.hub.revision() == 0 {
            return self.not_leader();
        }
        // A neighbour needs no tests, except that of the port of ESP.
        if is_neighbour && !self.hub.with_view(tests_esp_port) {
            return self.take_join(ask).await;
        }
        let Some(group) = self.group() else {
            return self.not_leader();
        };
        // A follower may lack a new secret or member.
        let is_current = self.catch_up().await;
        let (Some(secrets), true) = (
            group.replica().with(|state| state.secrets().cloned()),
            is_current,
        ) else {
            return self.not_leader();
        };
        let spec = match self.requested_node(&secrets, ask.clone()) {
            Ok(spec) => spec,
            Err(failure) => return Response::Failed(failure),
        };
        match step {
            ApproachStep::Begin { .. } => match self.invitation(&secrets, spec.id, &ask.csr) {
                Ok(invitation) => Response::Invited(Box::new(invitation)),
                Err(error) => Response::Failed(Failure::Other(error.to_string())),
            },
            ApproachStep::Introduce {
                members,
                mut addresses,
                entry,
            } => {
                addresses.truncate(NODE_CANDIDATES);
                self.introduce(
                    &members,
                    Meeting {
                        node: spec.id,
                        addresses,
                        manager: self.node,
                        entry,
                    },
                )
                .await
            }
            ApproachStep::FindRelays { met, unmet } => {
                Response::Reached(self.find_relays(&met, unmet).await)
            }
            ApproachStep::Finish => {
                if let Err(refusal) = group.replica().with(|state| state.check_admission(&spec)) {
                    return Response::Failed(Failure::Refused(refusal));
                }
                if let Some(advice) = self.hub.with_view(|view| taken_esp_port(view, &ask)) {
                    return Response::Failed(Failure::Refused(advice.into()));
                }
                if self.hub.with_view(|view| needs_changeover(view, &ask)) {
                    return self.change_over().await;
                }
                self.take_join(ask).await
            }
        }
    }

    /// Whether a request shows that the host and all members are on one private network.
    fn is_neighbour(
        &self,
        ask: &JoinAsk,
        source: Option<IpAddr>,
        from: SocketAddr,
        entry: SocketAddr,
    ) -> bool {
        let is_untranslated = source == Some(from.ip())
            && entry == self.addr()
            && self.transport.host().has_address(entry.ip());
        let is_private = ![from.ip(), entry.ip(), ask.data_path_addr]
            .into_iter()
            .any(is_public);
        is_untranslated
            && is_private
            && self
                .hub
                .with_view(|view| view.nodes.values().all(|node| !node.is_remote()))
    }

    fn invitation(
        &self,
        secrets: &Secrets,
        guest: NodeId,
        csr: &Blob,
    ) -> Result<Invitation, IdentityError> {
        let view = self.hub.view();
        let ca_cert = view
            .cluster
            .as_ref()
            .map(|row| row.ca_cert.clone())
            .unwrap_or_default();
        let authority = Authority::from_parts(&ca_cert, &secrets.ca_key)?.at(view.revision);
        let cert = authority.sign(&csr.0, Role::Worker, LIFETIME, SystemTime::now())?;
        let members = view
            .nodes
            .values()
            .filter(|row| row.id == self.node || row.id != guest && !view.is_down(row.id));
        Ok(Invitation {
            issued: Issued {
                cert: Blob(cert),
                ca_cert: Blob(ca_cert),
            },
            manager: self.node,
            members: members
                .map(|row| (row.id, self.addresses_of(row)))
                .collect(),
            protects_sites: view.encryption().protects_sites(),
            spans_sites: view.spans_sites(),
            esp: view.has(Feature::EspPort).then(|| EspDemand {
                port: view.esp_port(),
                is_wanted: view.encryption().is_wanted,
            }),
        })
    }

    fn addresses_of(&self, row: &Node) -> MemberAddresses {
        let mut candidates = row.candidates(true);
        candidates.extend(
            row.second_addr()
                .map(|ip| SocketAddr::new(ip, row.addr.port())),
        );
        // The row follows a new public address only after some seconds.
        candidates.extend(
            self.transport
                .locator()
                .last(row.id)
                .filter(|at| is_public(at.ip())),
        );
        MemberAddresses {
            name: row.name.clone(),
            advertised: row.addr,
            vtep: row.data_path_addr,
            is_forwarded: !row.has_on_interface(row.addr.ip()),
            candidates,
        }
    }

    async fn introduce(&self, members: &[NodeId], meeting: Meeting) -> Response {
        let request = Request::Meet(Box::new(meeting));
        let others = members.iter().filter(|node| **node != self.node);
        let calls = others.take(INTRODUCTIONS_MAX).map(|node| async {
            let row = self.hub.with_view(|view| view.nodes.get(node).cloned())?;
            match self.ask_once(&row, &request, MEETING).await {
                Ok(Response::Source(public)) => Some((row.id, public?)),
                _ => None,
            }
        });
        Response::Addresses(join_all(calls).await.into_iter().flatten().collect())
    }

    /// Handles [`Request::Meet`]. The dial shows the host this node's address, and opens this node's NAT for it.
    pub(super) async fn meet(&self, mut meeting: Meeting) -> Option<SocketAddr> {
        meeting
            .addresses
            .retain(|addr| self.transport.locator().is_likely(*addr));
        let first = *meeting.addresses.first()?;
        let dial = self
            .transport
            .find(meeting.node, first, &meeting.addresses, DIAL);
        // A cloud shows a host its public address when it calls that of its neighbour.
        let public = mirror(&self.transport, meeting.manager, meeting.entry);
        let (reached, public) = tokio::join!(dial, public);
        if reached.is_some() {
            return None;
        }
        public.filter(|it| is_public(it.ip()) && it.ip() != meeting.entry.ip())
    }

    /// Starts the change to encryption, and tells the host what it waits for.
    async fn change_over(&self) -> Response {
        let refusal = |mut advice: Advice| {
            advice.reason.insert_str(0, "this host is at another site, so the cluster must encrypt its networks first, but ");
            Refusal::from(advice)
        };
        if let Some(advice) = self.hub.with_view(View::silent_members) {
            return Response::Failed(Failure::Refused(refusal(advice)));
        }
        if !self.hub.with_view(View::encryption).is_wanted {
            let begin = Command::SetEncryption(EncryptionChange::Begin);
            if let Err(error) = self
                .propose(begin, self.timing.scaled(PROPOSE_TIMEOUT))
                .await
            {
                return Response::Failed(Failure::Other(error.to_string()));
            }
        }
        match self.hub.with_view(View::encryption_delay) {
            Some(advice) => Response::Preparing(refusal(advice)),
            None => Response::Failed(Failure::Other(
                "the cluster's encryption has just changed".to_owned(),
            )),
        }
    }
}

/// Whether even a host on the members' private network must test the port of ESP.
fn tests_esp_port(view: &View) -> bool {
    view.has(Feature::EspPort) && view.encryption().is_wanted
}

/// Whether a cluster must be encrypted with this host, because they are not on one private network.
fn needs_protection(view: &View, ask: &JoinAsk) -> bool {
    let is_remote = ask.site.is_remote || is_public(ask.data_path_addr) || view.spans_sites();
    is_remote && view.encryption().protects_sites()
}

/// Whether admitting a host would interrupt the traffic between members. A single member has none.
fn needs_changeover(view: &View, ask: &JoinAsk) -> bool {
    needs_protection(view, ask) && !view.encryption().is_complete() && view.nodes.len() > 1
}

/// Names a program that keeps the only member from opening the port of ESP. Several members test that in their
/// change-over.
fn taken_esp_port(view: &View, ask: &JoinAsk) -> Option<Advice> {
    let has_public_vtep = view.nodes.values().any(|node| node.is_remote());
    let encryption = view.encryption();
    let needs_port = encryption.is_wanted
        || needs_protection(view, ask)
        || has_public_vtep && encryption.protects_sites();
    if view.nodes.len() > 1 || !needs_port {
        return None;
    }
    let listener = view.udp_listener(view.esp_port())?;
    Some(Advice::new(
        Cause::PortInUse,
        format!("the cluster needs its port for encryption, but {listener}"),
        "select another port with 'weft encryption --port PORT' on that node, and repeat the command",
    ))
}
