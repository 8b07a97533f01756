//! IP forwarding on the host, which containers' egress and published ports require.
//!
//! weft must not turn a host into a router between its other networks. Before weft enables forwarding, it
//! installs a filter ([`rules`]) that drops packets unless another program evidently forwards them. The
//! filter stays while forwarding is on, even without containers: other programs may have found forwarding
//! enabled and rely on it.
//!
//! There is one table for IPv4 and one for IPv6. An existing table means that weft enabled forwarding; like
//! the setting, it survives the agent and ends with a reboot. If another program writes the setting, even
//! with its current value, that program takes over forwarding, and [`Forwarding::reconcile`] removes the
//! table.
//!
//! The kernel changes other settings along with forwarding (`inet_forward_change`,
//! `addrconf_forward_change`). weft restores those that can stay: existing and new interfaces keep accepting
//! ICMP redirects over IPv4 and router advertisements over IPv6.

mod restore;
mod rules;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::File;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use weft_netns::NetnsError;
use weft_netns::nft::{OwnedTable, TableError};
use weft_netns::{Netns, Sysctls};

use super::Family;
use crate::ApplyError;
use crate::host::firewall::exposed_bridges;
use crate::names::forwarding_table;
pub use restore::restore_forwarding;
use rules::Interfaces;

const SETTINGS: &str = "/proc/sys/net";

/// Names of the sysctl below `/proc/sys/net`. The two files for IPv4 are one setting.
const fn names(family: Family) -> &'static [&'static str] {
    match family {
        Family::V4 => &["ipv4/ip_forward", "ipv4/conf/all/forwarding"],
        Family::V6 => &["ipv6/conf/all/forwarding"],
    }
}

/// Enables forwarding after installing the filter.
pub(super) fn enable(host: &Netns, family: Family) -> Result<(), String> {
    let before = settings::read(host, family)?;
    let mut table = OwnedTable::open_in(host, forwarding_table(family)).map_err(text)?;
    match table.head() {
        // The agent owns it.
        Ok(Some(_)) | Err(TableError::Owned { .. }) => {}
        Ok(None) => {
            let wanted = rules::content(family, &before.interfaces(), None);
            table.reconcile(&wanted).map_err(text)?;
        }
        Err(error) => return Err(text(error)),
    }
    for (name, value) in before.changes() {
        let set = host.set_sysctl(&name, value);
        set.map_err(|error| error.to_string())?;
    }
    Ok(())
}

fn text(error: TableError) -> String {
    format!("filter between the host's networks: {error}")
}

/// Maintains the filter while forwarding is on because of weft.
#[derive(Debug, Default)]
pub struct Forwarding {
    held: [Option<ForwardingRules>; 2],
}

#[derive(Debug)]
struct ForwardingRules {
    table: OwnedTable,
    /// Interfaces to restore if another program flushes the table on a kernel without owned tables.
    interfaces: Interfaces,
    /// The bridges of Docker that it protects, as they were last read.
    exposed: Option<BTreeSet<String>>,
}

/// Result of a reconciliation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ForwardingReport {
    /// Number of changes.
    pub ops: usize,
    /// Packets between other networks of the host that were dropped.
    pub dropped: u64,
}

impl Forwarding {
    /// Reconciles the tables of the calling thread's network namespace. `taken` lists the IP versions whose
    /// forwarding another program has enabled since ([`ForwardingWatch`]). `member`: the node is in a cluster, so
    /// weft's chain in the host's firewall stays. Blocks for some milliseconds at most.
    ///
    /// # Errors
    /// If the kernel's state cannot be read or changed.
    pub fn reconcile(
        &mut self,
        taken: &BTreeSet<Family>,
        member: bool,
    ) -> Result<ForwardingReport, ApplyError> {
        let mut report = ForwardingReport::default();
        let mut sysctls = Sysctls::default();
        for (family, held) in Family::ALL.into_iter().zip(&mut self.held) {
            let doing = "prevent the host from routing between its networks";
            let is_on =
                is_on(&mut sysctls, family).map_err(|error| ApplyError::new(doing, error))?;
            let done = keep(
                family,
                held,
                is_on && !taken.contains(&family),
                member,
                &mut report,
            );
            done.map_err(|error| ApplyError::new(doing, error))?;
        }
        Ok(report)
    }
}

fn keep(
    family: Family,
    held: &mut Option<ForwardingRules>,
    wanted: bool,
    member: bool,
    report: &mut ForwardingReport,
) -> Result<(), TableError> {
    let last_exposed = held.as_ref().and_then(|held| held.exposed.clone());
    let (mut table, remembered) = match held.take() {
        Some(held) => (held.table, Some(held.interfaces)),
        None => (OwnedTable::open(forwarding_table(family))?, None),
    };
    let found = table.content()?;
    if !wanted {
        report.ops += usize::from(found.is_some());
        return table.remove();
    }
    let present = found.as_ref().map(Interfaces::of);
    let Some(interfaces) = present.or(remembered) else {
        return Ok(());
    };
    let exposed = exposed_bridges(family, member).unwrap_or_else(|error| {
        tracing::debug!(%error, "cannot read Docker's rules");
        last_exposed
    });
    let content = rules::content(family, &interfaces, exposed.as_ref());
    report.ops += table.reconcile(&content)?.ops;
    report.dropped += found.as_ref().map_or(0, rules::dropped);
    *held = Some(ForwardingRules {
        table,
        interfaces,
        exposed,
    });
    Ok(())
}

fn is_on(sysctls: &mut Sysctls, family: Family) -> Result<bool, NetnsError> {
    let name = names(family).first().copied().unwrap_or_default();
    Ok(sysctls.read(name)?.is_some_and(|value| value != "0"))
}

/// A failed read must not hand forwarding to another program, which would end the filter.
fn is_surely_on(sysctls: &mut Sysctls, family: Family) -> bool {
    is_on(sysctls, family).unwrap_or(false)
}

/// Detects that another program enables forwarding, which leaves no trace if forwarding is already on.
#[derive(Debug)]
pub struct ForwardingWatch {
    events: Option<OwnedFd>,
    sysctls: Sysctls,
    /// Held open: the kernel may otherwise evict and recreate the inodes under `/proc/sys`.
    watched: Vec<(File, i32, Family)>,
    written: BTreeSet<Family>,
    /// IP versions whose forwarding weft may enable now.
    off: BTreeSet<Family>,
}

impl ForwardingWatch {
    /// Watches the settings of the calling thread's network namespace.
    pub fn new() -> Self {
        let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC);
        let events = events.inspect_err(|error| {
            tracing::warn!(
                %error,
                "cannot watch the forwarding settings for changes by other programs"
            );
        });
        let mut watch = Self {
            events: events.ok(),
            sysctls: Sysctls::default(),
            watched: Vec::new(),
            written: BTreeSet::new(),
            off: BTreeSet::new(),
        };
        for family in Family::ALL {
            let paths = names(family)
                .iter()
                .map(|name| Path::new(SETTINGS).join(name));
            for path in paths {
                if let (Some(events), Ok(file)) = (&watch.events, File::open(&path))
                    && let Ok(number) = inotify::add_watch(events, &path, WatchFlags::MODIFY)
                {
                    watch.watched.push((file, number, family));
                }
            }
        }
        watch
    }

    /// Whether a setting was written since the last [`taken`](Self::taken).
    pub fn has_news(&mut self) -> bool {
        let mut buffer = [MaybeUninit::uninit(); 512];
        if let Some(events) = &self.events {
            let mut reader = inotify::Reader::new(events, &mut buffer);
            while let Ok(event) = reader.next() {
                let of = { self.watched.iter() }.filter(|(_, number, _)| *number == event.wd());
                self.written.extend(of.map(|(_, _, family)| *family));
            }
        }
        !self.written.is_empty()
    }

    /// Call this before [`Gateway`](super::Gateway) may enable forwarding.
    pub fn before(&mut self) {
        let sysctls = &mut self.sysctls;
        let off = { Family::ALL.into_iter() }.filter(|family| !is_surely_on(sysctls, *family));
        self.off = off.collect();
    }

    /// Call this afterwards: forwarding enabled since [`before`](Self::before) is attributed to weft.
    pub fn after(&mut self) {
        self.has_news();
        let off = std::mem::take(&mut self.off);
        self.written.retain(|family| {
            !off.contains(family) || is_on(&mut self.sysctls, *family).is_ok_and(|is_on| !is_on)
        });
    }

    /// Returns the IP versions whose forwarding another program has enabled since the last call.
    pub fn taken(&mut self) -> BTreeSet<Family> {
        self.has_news();
        let written = std::mem::take(&mut self.written);
        written
            .into_iter()
            .filter(|family| is_surely_on(&mut self.sysctls, *family))
            .collect()
    }
}

impl Default for ForwardingWatch {
    fn default() -> Self {
        Self::new()
    }
}
