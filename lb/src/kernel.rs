//! Reads and changes the nftables table of one network namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

use weft_netns::Netns;
use weft_netns::nft::{NftError, NftSocket, OwnedTable, TableError, TableOwnership};

use crate::error::BalancerError;
use crate::idle::{ConntrackSupport, SYSCTLS};
use crate::layout::TableMap;
use crate::observed::{ObservedServices, Raw};
use crate::plan::{Namespace, ServiceTablePlan};
use crate::spec::{self, Changes, ServiceKey, Spec};
use crate::transaction::{ServiceTableOp, Transaction, TransactionStart};

/// Manages load balancing in one network namespace.
///
/// Calls block: changing one service takes some tens of microseconds; reading back and loading take about
/// five microseconds per slot.
#[derive(Debug)]
pub struct Balancer {
    table: OwnedTable,
    /// Content of the table after the last successful call.
    known: Option<CachedTable>,
    /// Namespace whose sysctls are read.
    netns: Netns,
    namespace: Namespace,
    /// Whether a service may have its own idle timeout.
    has_own_idle: bool,
}

/// Result of a call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableReport {
    /// Number of changes: slots, services and classes (chains) that were added, removed or changed. Creating
    /// the table does not count.
    pub ops: usize,
    /// Number of transactions.
    pub transactions: usize,
    /// Number of services in the table now.
    pub services: usize,
    /// Whether the table was recreated because it was missing or had a different structure.
    pub created: bool,
    /// Whether the kernel protects the table from changes by other processes (Linux 6.9 and later).
    pub exclusive: bool,
    /// Whether services have idle timeouts that this kernel does not support (`CONFIG_NF_CONNTRACK_TIMEOUT`);
    /// their flows use the kernel's timeouts.
    pub lacks_idle: bool,
}

impl TableReport {
    /// Names a requested feature that this kernel lacks, and the build option that provides it.
    pub fn lacking(&self) -> Option<&'static str> {
        self.lacks_idle.then_some(
            "idle timeouts of services need CONFIG_NF_CONNTRACK_TIMEOUT in this node's kernel; \
             connections on this node use the kernel's default",
        )
    }
}

/// Content of the table at one generation of the namespace's ruleset.
#[derive(Debug)]
struct CachedTable {
    generation: u32,
    observed: ObservedServices,
}

/// Current content of the table, and how the next transaction has to begin.
struct TableSnapshot {
    /// Generation of the ruleset when the table was read, or earlier.
    generation: u32,
    observed: ObservedServices,
    preface: TransactionStart,
}

impl Balancer {
    /// Opens load balancing in a namespace; changes nothing. `table` is the name of the nftables table and
    /// starts with `weft`.
    ///
    /// # Errors
    /// If the table name is invalid, the namespace cannot be entered, the kernel has no nf_tables, or
    /// privileges are missing.
    pub fn open(netns: &Netns, table: &str) -> Result<Self, BalancerError> {
        Ok(Self {
            table: OwnedTable::open_in(netns, table)?,
            known: None,
            netns: netns.visit(Netns::current).flatten()?,
            namespace: Namespace {
                tracking: ConntrackSupport {
                    possible: true,
                    sysctls: [0; 2],
                },
                phase: next_phase(),
            },
            has_own_idle: false,
        })
    }

    /// Makes the kernel's table match `spec`: always reads the table back and changes only differences.
    /// Recreates a missing table or one with a different structure. Existing flows survive.
    ///
    /// # Errors
    /// [`BalancerError`]. An invalid spec changes nothing. After any other error, earlier changes remain in
    /// place, and every service works in its previous or its wanted form.
    pub fn reconcile(&mut self, spec: &Spec) -> Result<TableReport, BalancerError> {
        self.known = None;
        self.ensure(spec)
    }

    /// As [`reconcile`](Self::reconcile), but reads the table back only if another process may have changed
    /// it since the last call. That is impossible for an owned table, so this is cheap enough to call
    /// regularly.
    ///
    /// # Errors
    /// As [`reconcile`](Self::reconcile).
    pub fn ensure(&mut self, spec: &Spec) -> Result<TableReport, BalancerError> {
        spec::check(spec)?;
        self.read_sysctls();
        self.has_own_idle = spec.values().any(|service| service.idle.is_some());
        self.with_fallbacks(|balancer| {
            let found = balancer.current()?;
            let plan = ServiceTablePlan::full(spec, &found.observed, balancer.namespace);
            balancer.carry_out(found, &plan)
        })
    }

    /// Changes some services and leaves the rest alone. A change of all ports of an address also removes its single
    /// ports, unless they are among the changes. The time depends only on the number of changes,
    /// unless another process may have changed the table: then the table is read back first. A missing table
    /// or one with a different structure is recreated with these services only; [`TableReport::created`]
    /// reports this, and [`reconcile`](Self::reconcile) restores the rest.
    ///
    /// # Errors
    /// As [`reconcile`](Self::reconcile).
    pub fn change(&mut self, changes: &Changes) -> Result<TableReport, BalancerError> {
        for (key, service) in changes {
            service.iter().try_for_each(|service| service.check(key))?;
        }
        self.has_own_idle |= changes
            .values()
            .flatten()
            .any(|service| service.idle.is_some());
        self.with_fallbacks(|balancer| {
            let found = balancer.current()?;
            let present = &found.observed.services;
            let comes = |key| changes[key].is_some() && !present.contains_key(key);
            let coming = changes.keys().filter(|key| comes(key)).count();
            spec::check_count(present.len() + coming)?;
            let plan = ServiceTablePlan::partial(changes, &found.observed, balancer.namespace);
            balancer.carry_out(found, &plan)
        })
    }

    /// Reads the table's services from the kernel.
    ///
    /// # Errors
    /// [`BalancerError`], if the table cannot be read.
    pub fn services(&mut self) -> Result<BTreeSet<ServiceKey>, BalancerError> {
        let (observed, _) = self.read_table()?;
        Ok(observed.services.into_keys().collect())
    }

    /// Removes the table; succeeds if there is none. Existing flows keep their backends.
    ///
    /// # Errors
    /// [`BalancerError`], for example if another process owns the table.
    pub fn remove(self) -> Result<(), BalancerError> {
        Ok(self.table.discard()?)
    }

    /// Retries without flow timeouts, table owner or persistence on kernels that do not support them.
    fn with_fallbacks(
        &mut self,
        mut work: impl FnMut(&mut Self) -> Result<TableReport, BalancerError>,
    ) -> Result<TableReport, BalancerError> {
        let outcome = self.with_flags(&mut work);
        match outcome {
            Err(error) if error.is_of_idle() && self.namespace.tracking.possible => {
                self.namespace.tracking.possible = false;
                self.with_flags(work)
            }
            other => other,
        }
    }

    /// Reads the timeouts that an administrator may have raised. They are unreadable until the kernel has loaded
    /// connection tracking.
    fn read_sysctls(&mut self) {
        let values = self.netns.sysctls(&SYSCTLS).unwrap_or_default();
        for (seconds, value) in self.namespace.tracking.sysctls.iter_mut().zip(values) {
            *seconds = value.and_then(|text| text.parse().ok()).unwrap_or(0);
        }
    }

    fn with_flags(
        &mut self,
        mut work: impl FnMut(&mut Self) -> Result<TableReport, BalancerError>,
    ) -> Result<TableReport, BalancerError> {
        match work(self) {
            Err(error) if error.is_of_flags() && self.table.exclusive() => {
                self.table.set_exclusive(false);
                let report = work(self).inspect_err(|_| {
                    // The flags were not the cause.
                    self.table.set_exclusive(true);
                })?;
                self.table.warn();
                Ok(report)
            }
            other => other,
        }
    }

    /// Returns the remembered content if it is still valid, else reads the table. Forgets the content until
    /// the changes are committed.
    fn current(&mut self) -> Result<TableSnapshot, BalancerError> {
        let Some(known) = self.known.take() else {
            return self.read();
        };
        // Other processes cannot change an owned table.
        if !self.table.exclusive() && self.generation()? != known.generation {
            return self.read();
        }
        Ok(TableSnapshot {
            generation: known.generation,
            observed: known.observed,
            preface: TransactionStart::None,
        })
    }

    fn read(&mut self) -> Result<TableSnapshot, BalancerError> {
        let generation = self.generation()?;
        let (observed, preface) = self.read_table()?;
        Ok(TableSnapshot {
            generation,
            observed,
            preface,
        })
    }

    fn read_table(&mut self) -> Result<(ObservedServices, TransactionStart), BalancerError> {
        let nothing = |exists| {
            Ok((
                ObservedServices::default(),
                TransactionStart::Create { exists },
            ))
        };
        let head = self.table.head()?;
        let orphan = match self.table.standing(head.as_ref())? {
            TableOwnership::Absent => return nothing(false),
            TableOwnership::Different => return nothing(true),
            TableOwnership::Orphaned => true,
            TableOwnership::Kept => false,
        };
        // A ruleset change during the dump can garble a table without an owner; the kernel then rejects the
        // changes.
        let Some((_, value)) = self.table.read(dump)? else {
            return nothing(false);
        };
        let name = self.table.name();
        let Some(observed) = ObservedServices::read(name, &value) else {
            return nothing(true);
        };
        let preface = if orphan {
            TransactionStart::Claim
        } else {
            TransactionStart::None
        };
        Ok((observed, preface))
    }

    fn generation(&mut self) -> Result<u32, BalancerError> {
        let generation = self.table.socket().generation();
        Ok(generation.map_err(TableError::unread)?)
    }

    fn carry_out(
        &mut self,
        found: TableSnapshot,
        plan: &ServiceTablePlan,
    ) -> Result<TableReport, BalancerError> {
        let TableSnapshot {
            generation,
            mut observed,
            preface,
        } = found;
        let created = matches!(preface, TransactionStart::Create { .. });
        let transactions = match preface {
            TransactionStart::None => self.stages(plan)?,
            TransactionStart::Claim => self.commit(preface, &[])? + self.stages(plan)?,
            TransactionStart::Create { .. } => self.create(preface, plan)?,
        };
        plan.stages
            .iter()
            .flatten()
            .for_each(|op| observed.apply(op));
        let report = TableReport {
            ops: plan.ops(),
            transactions,
            services: observed.services.len(),
            created,
            exclusive: self.table.exclusive(),
            lacks_idle: self.has_own_idle && !self.namespace.tracking.possible,
        };
        // Each transaction increments the generation. If another process committed in between, the numbers
        // differ, and the next call reads the table again.
        let commits = u32::try_from(transactions).unwrap_or(0);
        let generation = generation.wrapping_add(commits);
        self.known = Some(CachedTable {
            generation,
            observed,
        });
        if report.ops > 0 || created {
            tracing::debug!(
                table = self.table.name(),
                ?report,
                "changed service addresses"
            );
        }
        Ok(report)
    }

    /// Creates the table with all its content in one transaction if it fits, else in several.
    fn create(
        &mut self,
        preface: TransactionStart,
        plan: &ServiceTablePlan,
    ) -> Result<usize, BalancerError> {
        let all = Transaction::new(plan.stages.iter().flatten());
        let (name, flags) = (self.table.name(), self.table.flags());
        match self.table.commit(all.batch(name, flags, preface)) {
            Ok(()) => Ok(1),
            Err(error) if error.is_of_size() => Ok(self.commit(preface, &[])? + self.stages(plan)?),
            Err(error) => Err(error.into()),
        }
    }

    fn stages(&mut self, plan: &ServiceTablePlan) -> Result<usize, BalancerError> {
        let mut transactions = 0;
        for stage in plan.stages.iter().filter(|stage| !stage.is_empty()) {
            transactions += self.commit(TransactionStart::None, stage)?;
        }
        Ok(transactions)
    }

    /// Commits the changes of one stage. They are independent of one another, except that a class is created
    /// before its users and removed after them.
    fn commit(
        &mut self,
        mut preface: TransactionStart,
        ops: &[ServiceTableOp],
    ) -> Result<usize, BalancerError> {
        let table = &mut self.table;
        let transactions = in_pieces(ops, &mut |piece| {
            let batch = Transaction::new(piece).batch(table.name(), table.flags(), preface);
            table.commit(batch)?;
            preface = TransactionStart::None;
            Ok(())
        });
        Ok(transactions?)
    }
}

/// Returns the phase of round robin for another namespace. Steps of the golden ratio spread any run of namespaces more
/// evenly than random numbers, also if only every second or third of them uses a service.
fn next_phase() -> u32 {
    const GOLDEN_RATIO: u32 = 0x9e37_79b9;
    static NEXT: LazyLock<AtomicU32> =
        LazyLock::new(|| AtomicU32::new(RandomState::new().hash_one(()) as u32));
    NEXT.fetch_add(GOLDEN_RATIO, Ordering::Relaxed)
}

/// Splits a transaction in halves until each fits the socket's send buffer, which may be impossible to
/// enlarge.
fn in_pieces<T>(
    items: &[T],
    commit: &mut impl FnMut(&[T]) -> Result<(), TableError>,
) -> Result<usize, TableError> {
    match commit(items) {
        Ok(()) => Ok(1),
        Err(error) if error.is_of_size() && items.len() > 1 => {
            let (first, second) = items.split_at(items.len() / 2);
            Ok(in_pieces(first, commit)? + in_pieces(second, commit)?)
        }
        Err(error) => Err(error),
    }
}

fn dump(socket: &mut NftSocket, table: &str) -> Result<Raw, NftError> {
    let mut elements = BTreeMap::new();
    for map in TableMap::ALL.into_iter().filter(|map| !map.is_learned()) {
        elements.insert(map, socket.map_elements(table, map.name())?);
    }
    Ok(Raw {
        chains: socket.chains(table)?,
        maps: socket.maps(table)?,
        rules: socket.rules(table)?,
        timeouts: socket.timeouts(table)?,
        elements,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the committed pieces if a transaction holds at most `most` items.
    fn committed(count: usize, most: usize) -> Result<Vec<Vec<usize>>, TableError> {
        let items: Vec<usize> = (0..count).collect();
        let mut pieces = Vec::new();
        let transactions = in_pieces(&items, &mut |piece: &[usize]| {
            if piece.len() > most {
                let source = NftError::TooLarge { bytes: piece.len() };
                let action = "change";
                return Err(TableError::Nft { action, source });
            }
            pieces.push(piece.to_vec());
            Ok(())
        })?;
        assert_eq!(transactions, pieces.len());
        Ok(pieces)
    }

    #[test]
    fn large_change_is_split_in_order() {
        assert_eq!(committed(5, 5).unwrap(), [[0, 1, 2, 3, 4]]);
        let pieces = committed(1000, 100).unwrap();
        assert_eq!(pieces.concat(), (0..1000).collect::<Vec<_>>());
        assert!(pieces.iter().all(|piece| piece.len() > 50));
        assert_eq!(committed(0, 0).unwrap(), [[0_usize; 0]]);
        assert!(committed(3, 0).is_err_and(|error| error.is_of_size()));
    }
}
