//! Keeps the rules of gateway interfaces in the host's namespace, as the [`machine`] plans them. Every function blocks.

pub(crate) mod connections;
pub(crate) mod machine;
pub(crate) mod neighbours;
mod table;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Error, Result};
use tokio::sync::watch;
use tracing::{debug, warn};
use weft_api::types::Advice;
use weft_model::EndpointId;
use weft_netns::nft::OwnedFamily;
use weft_policy::gaps::{self, Gap};
use weft_policy::gateway::{GatewayPolicy, GatewayRules};
use weft_policy::table::bridges::{bridge_table, settled_in};
use weft_policy::table::host::inet_table;

use self::machine::{GatewayMachine, GatewayPlan, leg_port};
use self::neighbours::Adopted;
use self::table::HostTable;
use crate::container::Namespace;
use crate::denials::{DenialLedger, RecordReader, Sighting};
use crate::links::HostLinks;
use crate::report::PolicyReport;

#[derive(Debug)]
pub(crate) struct GatewayEnforcer {
    hub: PathBuf,
    wanted: Option<Arc<GatewayPolicy>>,
    gaps: Vec<Gap>,
    machine: GatewayMachine,
    is_outdated: bool,
    /// Whether the rules have changed since connections were last compared with them.
    is_unrevised: bool,
    /// The input of the tables.
    applied: Option<GatewayRules>,
    /// Ports of weft's gateway that have their rules.
    legs: BTreeSet<String>,
    adopted: Adopted,
    poll: Option<Duration>,
    inet: HostTable,
    bridge: HostTable,
    /// Copies of the sockets of `inet` and `bridge`, while the host needs these tables.
    sockets: watch::Sender<Option<Arc<[OwnedFd; 2]>>>,
    /// Whether `sockets` has published the absence of sockets.
    has_released: bool,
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
            machine: GatewayMachine::default(),
            is_outdated: true,
            is_unrevised: true,
            applied: None,
            legs: BTreeSet::new(),
            adopted: Adopted::default(),
            poll: None,
            inet: HostTable::new(OwnedFamily::Inet),
            bridge: HostTable::new(OwnedFamily::Bridge),
            sockets: watch::Sender::default(),
            has_released: false,
            records: RecordReader::default(),
            changes: PolicyReport::default(),
            error: None,
        }
    }

    pub(crate) fn inherit(&mut self, [inet, bridge]: [OwnedFd; 2]) -> Result<()> {
        self.inet.inherit(inet)?;
        self.bridge.inherit(bridge)
    }

    pub(crate) fn sockets(&self) -> watch::Receiver<Option<Arc<[OwnedFd; 2]>>> {
        self.sockets.subscribe()
    }

    /// `changed` are endpoints whose containers may have other interfaces.
    pub(crate) fn want(
        &mut self,
        policy: Arc<GatewayPolicy>,
        gaps: Vec<Gap>,
        changed: &BTreeSet<EndpointId>,
    ) {
        self.machine.handle_changed(changed);
        (self.wanted, self.gaps, self.is_outdated) = (Some(policy), gaps, true);
    }

    pub(crate) fn is_present(&self) -> bool {
        self.applied.is_some() || self.error.is_some()
    }

    pub(crate) fn is_current(&self) -> bool {
        !self.is_outdated
    }

    /// See [`GatewayPlan::poll`].
    pub(crate) fn poll(&self) -> Option<Duration> {
        self.poll
    }

    /// With `verify`, it also compares rules and containers that should be unchanged.
    pub(crate) fn apply(&mut self, ledger: &mut DenialLedger, verify: bool) {
        if !self.is_outdated {
            return;
        }
        // Its addresses may be about to lose their names.
        self.sample(ledger);
        self.poll = None;
        let error = self
            .change(ledger, verify)
            .err()
            .map(|error| format!("{error:#}"));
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
        let rows = restricted.flat_map(|it| it.rows());
        report
            .failed
            .extend(rows.filter_map(|row| Some((row.id, self.error.clone()?))));
    }

    /// Describes the traffic that the policies cannot filter.
    pub(crate) fn warnings(&self) -> Vec<Advice> {
        let of_links = self
            .wanted
            .as_ref()
            .map(|policy| gaps::of_links(policy, |it| self.machine.links(it)));
        gaps::summarise(self.gaps.iter().chain(of_links.iter().flatten()))
    }

    pub(crate) fn clear(&mut self) {
        if let Err(error) = self.remove() {
            debug!(%error, "cannot remove the tables of policies");
        }
        (self.wanted, self.is_outdated) = (None, true);
    }

    fn remove(&mut self) -> Result<()> {
        // This comes first, because the sockets of a former agent may still own the tables.
        if !std::mem::replace(&mut self.has_released, true) {
            self.sockets.send_replace(None);
        }
        self.inet.write(None, false, &mut self.changes)?;
        self.bridge.write(None, false, &mut self.changes)?;
        (self.applied, self.machine, self.records) = Default::default();
        self.legs.clear();
        self.adopted = Adopted::default();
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
        let legs = read_legs(&self.hub)?;
        let mut rules = self
            .applied
            .clone()
            .unwrap_or_else(|| GatewayRules::new(policy.directories.clone()));
        for address in new.iter().filter_map(|port| legs.get(port)).flatten() {
            rules.owners.insert(*address, None);
        }
        self.is_unrevised |= self
            .inet
            .write(Some(inet_table(&rules)), false, &mut self.changes)?;
        self.applied = Some(rules);
        Ok(())
    }

    fn change(&mut self, ledger: &mut DenialLedger, verify: bool) -> Result<()> {
        let Some(policy) = self.wanted.clone().filter(|it| it.has_rules()) else {
            return self.remove();
        };
        if self.sockets.borrow().is_none() {
            let sockets = [self.inet.socket()?, self.bridge.socket()?];
            self.sockets.send_replace(Some(Arc::new(sockets)));
            self.has_released = false;
        }
        let host = observe(&mut self.machine, &policy, &self.hub, verify)?;
        let settled = self.bridge.read(settled_in)?;
        let GatewayPlan {
            rules,
            marks_first,
            legs,
            poll,
        } = self.machine.plan(&policy, &host, &settled, Instant::now());
        let changes = &mut self.changes;
        if let Some(settled) = marks_first {
            self.bridge
                .write(bridge_table(&rules, &settled), false, changes)?;
        }
        self.is_unrevised |= self.inet.write(Some(inet_table(&rules)), verify, changes)?;
        self.bridge
            .write(bridge_table(&rules, &rules.settled), verify, changes)?;
        (self.legs, self.poll) = (legs, poll);
        let rules = self.applied.insert(rules);
        self.adopted.update(rules)?;
        if self.is_unrevised {
            connections::revise(rules, ledger)?;
            self.is_unrevised = false;
        }
        Ok(())
    }

    /// Adds the open connections that are audited to the ledger.
    pub(crate) fn audit(&self, ledger: &mut DenialLedger) -> Result<()> {
        let Some(rules) = &self.applied else {
            return Ok(());
        };
        if rules
            .owners
            .values()
            .flatten()
            .any(|owner| owner.container.guard.audits())
        {
            connections::revise(rules, ledger)?;
        }
        Ok(())
    }

    /// Adds the kernel's new records to the ledger.
    pub(crate) fn sample(&mut self, ledger: &mut DenialLedger) {
        let Some(rules) = &self.applied else {
            return;
        };
        if let Ok(table) = self.inet.open() {
            self.records.read(table, ledger, |record| {
                record.crossing(rules).map(Sighting::at_gateway)
            });
        }
    }
}

/// Gives a machine the links that it needs, and returns those of the host.
pub(crate) fn observe(
    machine: &mut GatewayMachine,
    policy: &GatewayPolicy,
    hub: &Path,
    verify: bool,
) -> Result<HostLinks> {
    let host = HostLinks {
        legs: read_legs(hub)?,
        ..HostLinks::read(&policy.named_bridges)?
    };
    for guarded in machine.handle_policy(policy, &host, verify, Instant::now()) {
        match Namespace::of_container(guarded) {
            Namespace::Open(netns) => {
                machine.handle_links(guarded, Some(host.examine(guarded, &netns)?), &host)
            }
            Namespace::Ended => machine.handle_links(guarded, None, &host),
            Namespace::Unreadable => machine.handle_unreadable(guarded),
        }
    }
    Ok(host)
}

fn read_legs(hub: &Path) -> Result<BTreeMap<String, Vec<IpAddr>>> {
    weft_overlay::sources::addresses_in(hub).map_err(Error::msg)
}
