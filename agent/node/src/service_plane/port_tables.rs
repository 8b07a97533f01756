//! nftables tables for published ports in the host's namespace. All functions block.

use std::collections::BTreeSet;

use tokio::time::Instant;
use tracing::warn;
use weft_lb::Balancer;
use weft_lb::flows::{Flows, Removal};
use weft_lb::ingress::{Ingress, IngressError, PathsSpec};
use weft_lb::spec::{Changes, Protocol, ServiceKey, ServicePorts, Spec};
use weft_netns::Netns;
use weft_netns::nft::OwnedTable;
use weft_overlay::names::BALANCE_TABLE;
use weft_translate::services::published::Published;

use super::programs::Programs;
use crate::host_ports::HostPorts;
use crate::this_host::addresses_on;

/// Name of the ingress table, which returns replies through their entry node.
pub const RULES_TABLE: &str = weft_lb::ingress::TABLE;
/// Name of the table that selects the mesh of each port.
const PATHS_TABLE: &str = "weft-mesh";

/// Handles of the tables, with their last applied content.
#[derive(Debug)]
pub(super) struct PortTables {
    balancer: Balancer,
    pub(super) ingress: Ingress,
    paths: OwnedTable,
    flows: Flows,
    pub(super) said: Option<Published>,
    /// Programs whose ports are excluded.
    pub(super) programs: Programs,
    /// Feature that this kernel lacks.
    pub(super) lacking: Option<&'static str>,
}

/// Reconciles the tables with the desired state.
pub(super) fn make_tables(
    tables: Option<PortTables>,
    mut wanted: Published,
    full: bool,
) -> Result<(PortTables, usize), String> {
    let mut tables = match tables {
        Some(tables) => tables,
        None => open_tables().map_err(|error| error.to_string())?,
    };
    let said = tables.said.take();
    tables
        .spare_programs(said.as_ref(), &mut wanted)
        .map_err(|error| error.to_string())?;
    let nothing = Spec::new();
    let before = said.as_ref().map_or(&nothing, |said| &said.balance);
    let changes = changes(before, &wanted.balance);
    // A port is encrypted before it gets flows, and until they are deleted.
    let former = said.as_ref().map(|said| &said.paths);
    let interim = wanted.paths.keeping(former.unwrap_or(&wanted.paths));
    let mut ops = 0;
    if full || former != Some(&interim) {
        ops += tables
            .set_paths(&interim)
            .map_err(|error| error.to_string())?;
    }
    ops += match said.as_ref().filter(|_| !full) {
        Some(said) => tables
            .change(said, &wanted, &changes)
            .map_err(|error| error.to_string())?,
        None => tables.make(&wanted).map_err(|error| error.to_string())?,
    };
    tables.forget_passed_by(&changes);
    if let Some(said) = said.filter(|said| !changes.is_empty() || said.down != wanted.down) {
        tables.forget(&said, &wanted, &changes);
    }
    if interim != wanted.paths {
        ops += tables
            .set_paths(&wanted.paths)
            .map_err(|error| error.to_string())?;
    }
    tables.said = Some(wanted);
    Ok((tables, ops))
}

impl PortTables {
    pub(super) fn set_paths(&mut self, spec: &PathsSpec) -> Result<usize, IngressError> {
        match spec.content(PATHS_TABLE) {
            Some(content) => Ok(self.paths.reconcile(&content)?.ops),
            None => Ok(self.paths.remove().map(|()| 0)?),
        }
    }

    /// Excludes ports that programs used first.
    fn spare_programs(
        &mut self,
        said: Option<&Published>,
        wanted: &mut Published,
    ) -> anyhow::Result<()> {
        // Continue to serve the ports that an earlier agent served.
        let found = match said {
            Some(_) => BTreeSet::new(),
            None => self.balancer.services()?,
        };
        let is_served = |key: &ServiceKey| match said {
            Some(said) => said.balance.contains_key(key),
            None => found.contains(key),
        };
        if self.programs.needs_listeners(&wanted.yielding, is_served) {
            let host = HostPorts::read()?;
            self.programs
                .yield_ports(wanted, is_served, &host, Instant::now());
        }
        Ok(())
    }

    /// Applies the ingress rules before the balancer sends traffic through them.
    fn make(&mut self, wanted: &Published) -> anyhow::Result<usize> {
        let rules = self.ingress.reconcile(&wanted.rules)?;
        if wanted.balance.is_empty() {
            self.balance_nothing()?;
            return Ok(rules.ops);
        }
        let report = self.balancer.reconcile(&wanted.balance)?;
        self.lacking = report.lacking();
        Ok(rules.ops + report.ops + usize::from(report.created))
    }

    /// Removes the balancer's table, which exists only while it has content.
    fn balance_nothing(&mut self) -> anyhow::Result<()> {
        let next = Balancer::open(&Netns::current()?, BALANCE_TABLE)?;
        self.lacking = None;
        Ok(std::mem::replace(&mut self.balancer, next).remove()?)
    }

    fn change(
        &mut self,
        said: &Published,
        wanted: &Published,
        changes: &Changes,
    ) -> anyhow::Result<usize> {
        let mut ops = 0;
        if said.rules != wanted.rules {
            ops += self.ingress.reconcile(&wanted.rules)?.ops;
        }
        if wanted.balance.is_empty() && !changes.is_empty() {
            self.balance_nothing()?;
            ops += changes.len();
        } else if !changes.is_empty() {
            let mut report = self.balancer.change(changes)?;
            ops += report.ops;
            if report.created {
                // The table was lost and recreated with the changed services only.
                report = self.balancer.reconcile(&wanted.balance)?;
                ops += report.ops;
            }
            self.lacking = report.lacking();
        }
        Ok(ops)
    }

    /// Replaces services that the table has, and leaves their flows alone.
    pub(super) fn replace(&mut self, services: Spec) -> anyhow::Result<usize> {
        let changes = services.iter().map(|(key, of)| (*key, Some(of.clone())));
        let report = self.balancer.change(&changes.collect())?;
        let mut ops = report.ops;
        if let Some(said) = &mut self.said {
            said.balance.extend(services);
            if report.created {
                ops += self.balancer.reconcile(&said.balance)?.ops;
            }
        }
        Ok(ops)
    }

    /// Whether [`Self::change_backends`] can apply these services.
    pub(super) fn serves(&self, part: &Spec) -> bool {
        let has_keys = |said: &Published| {
            said.down.is_empty() && part.keys().all(|key| said.balance.contains_key(key))
        };
        !self.programs.are_watched() && self.said.as_ref().is_some_and(has_keys)
    }

    /// Replaces some services of the table.
    pub(super) fn change_backends(&mut self, part: Spec) -> anyhow::Result<usize> {
        let of = |balance| Published {
            balance,
            ..Published::default()
        };
        let known = part.keys().filter_map(|key| {
            let service = self.said.as_ref()?.balance.get(key)?;
            Some((*key, service.clone()))
        });
        let (said, wanted) = (of(known.collect()), of(part));
        let changes = changes(&said.balance, &wanted.balance);
        if changes.is_empty() {
            return Ok(0);
        }
        let changed = changes
            .iter()
            .filter_map(|(key, it)| Some((*key, it.clone()?)));
        let ops = self.replace(changed.collect())?;
        self.forget_passed_by(&changes);
        self.forget(&said, &wanted, &changes);
        Ok(ops)
    }

    /// Removes the UDP flows that have bypassed these services.
    fn forget_passed_by(&mut self, changes: &Changes) {
        let is_tcp = |key: &ServiceKey| matches!(key.ports, ServicePorts::One(Protocol::Tcp, _));
        if !changes.keys().all(is_tcp) {
            // Include the addresses of weft's interfaces: other nodes may forward datagrams before this one has
            // the service.
            let own = addresses_on(|_| true).into_iter().collect();
            let changed = changes.keys().copied().collect();
            if let Err(error) = self.flows.forget_passed_by(&changed, &own) {
                warn!(%error, "cannot delete old UDP flows; they may bypass a new published port");
            }
        }
    }

    /// Removes the flows of deleted backends. Otherwise a client that sends datagrams would never get another
    /// backend, and a connection would hang instead of being reset. A node that is down counts as deleted
    /// only when it has no members left.
    fn forget(&mut self, said: &Published, wanted: &Published, changes: &Changes) {
        let changed = changes
            .keys()
            .filter_map(|key| said.balance.get_key_value(key));
        let listed = changed.flat_map(|(key, service)| {
            let backends = service.backends.keys();
            backends.map(|backend| (*key, *backend))
        });
        let unlisted = said.down.iter().filter(|(_, is_used)| !**is_used);
        let gone = listed
            .chain(unlisted.map(|(backend, _)| *backend))
            .filter(|(key, backend)| {
                let service = wanted.balance.get(key);
                let stays = service.is_some_and(|service| service.backends.contains_key(backend));
                !stays && !wanted.down.contains_key(&(*key, *backend))
            });
        if let Err(error) = self.flows.forget(&gone.collect(), Removal::All) {
            warn!(%error, "cannot delete flows to removed backends");
        }
    }
}

/// Returns the differences between two specs.
fn changes(said: &Spec, wanted: &Spec) -> Changes {
    let gone = said.keys().filter(|key| !wanted.contains_key(key));
    let differs = wanted
        .iter()
        .filter(|(key, service)| said.get(key) != Some(service));
    let mut changes: Changes = gone.map(|key| (*key, None)).collect();
    changes.extend(differs.map(|(key, service)| (*key, Some(service.clone()))));
    changes
}

pub(super) fn open_tables() -> anyhow::Result<PortTables> {
    let host = Netns::current()?;
    Ok(PortTables {
        balancer: Balancer::open(&host, BALANCE_TABLE)?,
        ingress: Ingress::open(&host, RULES_TABLE)?,
        paths: OwnedTable::open_in(&host, PATHS_TABLE)?,
        flows: Flows::open(&host)?,
        said: None,
        programs: Programs::default(),
        lacking: None,
    })
}

pub(super) fn remove_tables(tables: Option<PortTables>) -> anyhow::Result<()> {
    let mut tables = match tables {
        Some(tables) => tables,
        None => open_tables()?,
    };
    tables.balance_nothing()?;
    // Without a mesh, the packets of remaining flows would take the default route, in clear.
    if let Some(said) = tables.said.take() {
        let nothing = Published::default();
        tables.forget(&said, &nothing, &changes(&said.balance, &nothing.balance));
    }
    tables.paths.remove()?;
    Ok(tables.ingress.remove()?)
}
