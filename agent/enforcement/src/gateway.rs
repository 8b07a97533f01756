//! Keeps the rules of gateway interfaces, in the host's namespace. Every function blocks.

mod connections;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use tracing::{debug, warn};
use weft_api::types::Advice;
use weft_model::EndpointId;
use weft_netns::nft::{OwnedFamily, OwnedTable, TableContent};
use weft_overlay::gateway::layout;
use weft_policy::gateway::{GatewayPolicy, GuardedContainer, Passage};
use weft_policy::table::TABLE;
use weft_policy::table::host::{GatewayInterfaces, bridge_table, inet_table, settled_in};
use weft_policy::{Direction, End};

use crate::container;
use crate::denials::{DenialLedger, RecordReader, Sighting};
use crate::docker::{DockerGateway, OtherInterfaces};
use crate::examine::{self, Gap};
use crate::report::PolicyReport;

/// Time for Docker to connect a started container to its gateway. It does so before the program runs.
const GATEWAY_TIMEOUT: Duration = Duration::from_secs(10);

/// The endpoints of a container, each with whether it is reserved.
type ContainerKey = Vec<(EndpointId, bool)>;

fn key(container: &GuardedContainer) -> ContainerKey {
    let rows = container.identities.iter().map(|it| &it.endpoint);
    rows.map(|row| (row.id, row.attachment.is_reserved()))
        .collect()
}

#[derive(Debug)]
struct Examined {
    interfaces: OtherInterfaces,
    since: Instant,
    is_stale: bool,
}

/// One table of the host.
#[derive(Debug)]
struct HostTable {
    family: OwnedFamily,
    /// Its socket owns the table.
    table: Option<OwnedTable>,
    /// The last content; `Some(None)` if there is no table.
    applied: Option<Option<TableContent>>,
}

impl HostTable {
    fn new(family: OwnedFamily) -> Self {
        Self {
            family,
            table: None,
            applied: None,
        }
    }

    fn open(&mut self) -> Result<&mut OwnedTable> {
        Ok(match &mut self.table {
            Some(table) => table,
            closed => closed.insert(OwnedTable::open(TABLE)?.of(self.family)),
        })
    }

    /// Returns whether the kernel has changed.
    fn write(
        &mut self,
        content: Option<TableContent>,
        verify: bool,
        report: &mut PolicyReport,
    ) -> Result<bool> {
        let is_unchanged = self.applied.as_ref() == Some(&content);
        if is_unchanged && !(verify && content.is_some()) {
            return Ok(false);
        }
        self.applied = None;
        let table = self.open()?;
        let ops = match &content {
            Some(content) => table.reconcile(content)?.ops,
            None if table.head()?.is_some() => table.remove().map(|()| 1)?,
            None => 0,
        };
        report.ops += ops;
        report.repairs += if is_unchanged { ops } else { 0 };
        self.applied = Some(content);
        Ok(ops > 0)
    }
}

#[derive(Debug)]
pub(crate) struct GatewayEnforcer {
    hub: PathBuf,
    wanted: Option<Arc<GatewayPolicy>>,
    gaps: Vec<Gap>,
    is_outdated: bool,
    /// Whether the rules have changed since connections were last compared with them.
    is_unrevised: bool,
    /// The input of the tables.
    applied: Option<(Arc<GatewayPolicy>, GatewayInterfaces)>,
    /// Ports of weft's gateway that have their rules.
    legs: BTreeSet<String>,
    examined: BTreeMap<ContainerKey, Examined>,
    is_polling: bool,
    inet: HostTable,
    bridge: HostTable,
    records: RecordReader,
    changes: PolicyReport,
    error: Option<String>,
}

impl GatewayEnforcer {
    /// `hub` is the namespace of weft's gateway.
    pub(crate) fn new(hub: PathBuf) -> Self {
        Self {
            hub,
            wanted: None,
            gaps: Vec::new(),
            is_outdated: true,
            is_unrevised: true,
            applied: None,
            legs: BTreeSet::new(),
            examined: BTreeMap::new(),
            is_polling: false,
            inet: HostTable::new(OwnedFamily::Inet),
            bridge: HostTable::new(OwnedFamily::Bridge),
            records: RecordReader::default(),
            changes: PolicyReport::default(),
            error: None,
        }
    }

    /// `changed` are endpoints whose containers may have other interfaces.
    pub(crate) fn want(
        &mut self,
        policy: Arc<GatewayPolicy>,
        gaps: Vec<Gap>,
        changed: &BTreeSet<EndpointId>,
    ) {
        let keys: BTreeSet<_> = policy.containers.iter().map(|it| key(it)).collect();
        self.examined.retain(|key, examined| {
            examined.is_stale |= key.iter().any(|(id, _)| changed.contains(id));
            keys.contains(key)
        });
        (self.wanted, self.gaps, self.is_outdated) = (Some(policy), gaps, true);
    }

    pub(crate) fn is_present(&self) -> bool {
        self.applied.is_some() || self.error.is_some()
    }

    /// Whether a running container awaits its gateway interface, which no change of the cluster announces.
    pub(crate) fn is_polling(&self) -> bool {
        self.is_polling
    }

    /// With `verify`, it also compares rules and containers that should be unchanged.
    pub(crate) fn apply(&mut self, ledger: &mut DenialLedger, verify: bool) {
        if !self.is_outdated {
            return;
        }
        // Its addresses may be about to lose their names.
        self.sample(ledger);
        self.is_polling = false;
        let error = self.change(verify).err().map(|error| format!("{error:#}"));
        if let Some(error) = error.as_ref().filter(|_| error != self.error) {
            warn!(
                error,
                "cannot enforce the policies of egress and published ports; retrying"
            );
        }
        (self.is_outdated, self.error) = (error.is_some(), error);
    }

    pub(crate) fn report(&mut self, report: &mut PolicyReport) {
        report.ops += std::mem::take(&mut self.changes.ops);
        report.repairs += std::mem::take(&mut self.changes.repairs);
        let restricted = self.wanted.iter().flat_map(|it| it.restricted());
        let identities = restricted.flat_map(|it| &it.identities);
        report
            .failed
            .extend(identities.filter_map(|it| Some((it.endpoint.id, self.error.clone()?))));
    }

    /// Describes the traffic that the policies cannot filter.
    pub(crate) fn warnings(&self) -> Vec<Advice> {
        let restricted = self.wanted.iter().flat_map(|it| it.restricted());
        let foreign = restricted
            .filter_map(|it| examine::foreign_gap(it, &self.examined.get(&key(it))?.interfaces));
        examine::summarise(self.gaps.iter().cloned().chain(foreign))
    }

    pub(crate) fn clear(&mut self) {
        if let Err(error) = self.remove() {
            debug!(%error, "cannot remove the tables of policies");
        }
        (self.wanted, self.is_outdated) = (None, true);
    }

    fn remove(&mut self) -> Result<()> {
        self.inet.write(None, false, &mut self.changes)?;
        self.bridge.write(None, false, &mut self.changes)?;
        self.applied = None;
        self.legs.clear();
        Ok(())
    }

    pub(crate) fn close_new_legs(&mut self) -> Result<()> {
        let Some(policy) = self.wanted.clone() else {
            return Ok(());
        };
        let ports = policy.restricted().filter_map(|it| leg_port(it));
        let new: Vec<String> = ports.filter(|port| !self.legs.contains(port)).collect();
        if new.is_empty() {
            return Ok(());
        }
        self.is_outdated = true;
        let legs = self.read_legs()?;
        let (policy, mut interfaces) = self
            .applied
            .clone()
            .unwrap_or((policy, GatewayInterfaces::default()));
        for address in new.iter().filter_map(|port| legs.get(port)).flatten() {
            interfaces.owners.insert(*address, None);
        }
        self.is_unrevised |= self.inet.write(
            Some(inet_table(&policy, &interfaces)),
            false,
            &mut self.changes,
        )?;
        self.applied = Some((policy, interfaces));
        Ok(())
    }

    /// Returns the addresses that each port of weft's gateway may use.
    fn read_legs(&self) -> Result<BTreeMap<String, Vec<IpAddr>>> {
        weft_overlay::sources::addresses_in(&self.hub).map_err(Error::msg)
    }

    fn change(&mut self, verify: bool) -> Result<()> {
        let Some(policy) = self
            .wanted
            .clone()
            .filter(|it| it.restricted().next().is_some())
        else {
            return self.remove();
        };
        let mut interfaces = self.docker_interfaces(&policy, verify)?;
        let (mut legs, mut ports) = (self.read_legs()?, BTreeSet::new());
        for container in policy.restricted() {
            if let Some((port, addresses)) =
                leg_port(container).and_then(|port| legs.remove_entry(&port))
            {
                claim(&mut interfaces, container, &addresses);
                ports.insert(port);
            }
        }
        let (inet, bridge) = (
            Some(inet_table(&policy, &interfaces)),
            bridge_table(&interfaces),
        );
        let changes = &mut self.changes;
        // While ports are held, the others need their marks. A new port is released last.
        let begins_to_hold = interfaces.settled.is_some()
            && !self.applied.iter().any(|(_, it)| it.settled.is_some());
        if begins_to_hold {
            self.bridge.write(bridge.clone(), false, changes)?;
        }
        self.is_unrevised |= self.inet.write(inet, verify, changes)?;
        self.bridge.write(bridge, verify, changes)?;
        self.legs = ports;
        let (policy, interfaces) = self.applied.insert((policy, interfaces));
        if self.is_unrevised {
            connections::revoke(policy, interfaces)?;
            self.is_unrevised = false;
        }
        Ok(())
    }

    /// Examines the containers, and returns the interfaces of restricted ones on Docker's gateway.
    fn docker_interfaces(
        &mut self,
        policy: &GatewayPolicy,
        verify: bool,
    ) -> Result<GatewayInterfaces> {
        let (gateway, mut interfaces) = (DockerGateway::read()?, GatewayInterfaces::default());
        let mut is_awaited = false;
        for container in policy.restricted() {
            is_awaited |= self.examine(&gateway, container, verify)?;
            if let Some((port, addresses)) = self.docker_port(container) {
                claim(&mut interfaces, container, addresses);
                interfaces
                    .docker_ports
                    .insert(port.clone(), addresses.clone());
            }
        }
        if !is_awaited {
            return Ok(interfaces);
        }
        let before = match &self.bridge.applied {
            Some(content) => content.as_ref().and_then(settled_in),
            None => self.bridge.open()?.content()?.as_ref().and_then(settled_in),
        };
        let mut settled = before.unwrap_or_else(|| gateway.ports_in_use());
        for container in policy.containers.iter().filter(|it| it.is_of_docker()) {
            if container.guard.is_open() {
                self.examine(&gateway, container, false)?;
            }
            settled.extend(self.docker_port(container).map(|(port, _)| port.clone()));
        }
        settled.retain(|port| gateway.has(port));
        interfaces.settled = Some(settled);
        Ok(interfaces)
    }

    fn docker_port(&self, container: &GuardedContainer) -> Option<&(String, Vec<IpAddr>)> {
        self.examined
            .get(&key(container))?
            .interfaces
            .gateway
            .as_ref()
    }

    /// Updates the interfaces of a container. Returns whether Docker may still connect it to its gateway.
    fn examine(
        &mut self,
        gateway: &DockerGateway,
        container: &GuardedContainer,
        verify: bool,
    ) -> Result<bool> {
        let key = key(container);
        let is_reserved = key.iter().any(|(_, is_reserved)| *is_reserved);
        let has_egress = container
            .identities
            .iter()
            .any(|it| !it.network.settings.internal);
        let is_awaited = |it: &Examined| {
            let OtherInterfaces {
                gateway, foreign, ..
            } = &it.interfaces;
            let may_follow =
                is_reserved || foreign.is_empty() && it.since.elapsed() < GATEWAY_TIMEOUT;
            container.is_of_docker() && has_egress && gateway.is_none() && may_follow
        };
        let is_attached = key.iter().any(|(_, is_reserved)| !is_reserved);
        let known = self.examined.entry(key).or_insert_with(|| Examined {
            interfaces: OtherInterfaces::default(),
            since: Instant::now(),
            is_stale: true,
        });
        if known.is_stale || verify || is_awaited(known) {
            let found = gateway.examine(container)?;
            // The first reading precedes the container's program, so it prevails.
            let first = known
                .interfaces
                .gateway
                .take()
                .filter(|(port, _)| gateway.has(port));
            let has_ended = is_attached && found.is_none();
            known.interfaces = found.unwrap_or_default();
            known.interfaces.gateway = first.or(known.interfaces.gateway.take());
            known.is_stale = false;
            if has_ended {
                return Ok(false);
            }
        }
        self.is_polling |= is_attached && is_awaited(known);
        Ok(is_awaited(known))
    }

    /// Adds the kernel's new records to the ledger.
    pub(crate) fn sample(&mut self, ledger: &mut DenialLedger) {
        let (Some((policy, interfaces)), Some(table)) = (&self.applied, &mut self.inet.table)
        else {
            return;
        };
        for (record, count) in self.records.read(table, ledger) {
            let Some(passage) = Passage::of(&record) else {
                continue;
            };
            let is_inbound = passage.direction() == Direction::From;
            let (own, other) = if is_inbound {
                (record.server, record.client)
            } else {
                (record.client, record.server)
            };
            let Some(Some(container)) = interfaces.owners.get(&own) else {
                continue;
            };
            let peer = policy.peer(passage, other);
            let verdict = container.verdict(passage.direction(), peer, record.port);
            let mut other = End { guard: None, peer };
            // As in flows, all clients of published ports have one name.
            other.peer.address.take_if(|_| is_inbound);
            let sighting = Sighting {
                ends: if is_inbound {
                    [other, container.end()]
                } else {
                    [container.end(), other]
                },
                network: None,
                verdict,
            };
            ledger.add(&record, &sighting, count);
        }
    }
}

fn leg_port(container: &GuardedContainer) -> Option<String> {
    let place = container
        .identities
        .iter()
        .find_map(|it| container::identity(&it.endpoint))?;
    Some(layout::port(&layout::leg_key(place)))
}

/// Assigns addresses to a container. An address that two containers claim is closed.
fn claim(
    interfaces: &mut GatewayInterfaces,
    container: &Arc<GuardedContainer>,
    addresses: &[IpAddr],
) {
    for address in addresses {
        let owner = interfaces.owners.entry(*address);
        owner
            .and_modify(|owner| *owner = None)
            .or_insert_with(|| Some(container.clone()));
    }
}
