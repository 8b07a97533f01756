//! `weft upgrade`: installs a package on the hosts of a cluster, one after the other.

use std::collections::BTreeSet;
use std::io::{self, Write};

use tokio::time::{Instant, sleep};
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::Finding;
use weft_api::types::{Node, NodeStatus};

use super::host::{Host, HostState};
use super::release::{Format, Release};
use super::rule_changes::RuleChanges;
use super::ssh::{LOCALHOST, Ssh};
use super::step::Step;
use super::verify::Expected;
use super::{RETRY, VERIFY, Work, esp_port, problems, rolling};
use crate::args::UpgradeArgs;
use crate::doctor::HostReport;
use crate::signals::Signals;
use crate::table::Table;

/// Options of an upgrade.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Upgrade {
    pub(super) format: Format,
    pub(super) dry_run: bool,
    /// Whether the cluster may lose its quorum while a manager restarts.
    pub(super) force: bool,
}

/// Runs `weft upgrade`.
pub(crate) async fn upgrade(
    client: &Client,
    args: UpgradeArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let release = Release::open(Some(&args.package))?;
    let mut destinations = args.hosts;
    if destinations.is_empty() {
        destinations = all_nodes(client).await?;
    }
    let upgrade = Upgrade {
        format: release.format(),
        dry_run: args.dry_run,
        force: args.force,
    };
    let mut signals = Signals::new()?;
    let interrupted = async || signals.next().await;
    super::run(
        &upgrade,
        &Ssh::new(release),
        &destinations,
        interrupted,
        out,
    )
    .await
}

/// Returns `ssh` destinations of all nodes: their addresses, with the current user.
async fn all_nodes(client: &Client) -> Result<Vec<String>, CliError> {
    let nodes = client.nodes().await.map_err(|error| {
        CliError::usage(format!(
            "no hosts are given, and the cluster's are unknown: {error}"
        ))
    })?;
    let destination = nodes.iter().map(|node| {
        if node.is_self {
            LOCALHOST.to_owned()
        } else {
            node.addr.ip().to_string()
        }
    });
    Ok(destination.collect())
}

impl Work for Upgrade {
    const NEW: &'static str = "the new version runs";
    const EARLIER: &'static str = "the previous version runs again";

    async fn perform(&self, hosts: &[Host<'_>], out: &mut dyn Write) -> Result<(), CliError> {
        let reports: Vec<&HostReport> = hosts.iter().map(|host| &host.before).collect();
        // The reports of such agents are incomplete, so other problems would mislead.
        if let Some(outdated) = reports.iter().find_map(|report| rolling::outdated(report)) {
            return Err(problems::refuse(&[outdated], out));
        }
        let found = rolling::problems(&reports, *self).into_iter();
        let found: Vec<Finding> = found
            .map(|(index, problem)| problem.of(&hosts[index].name))
            .collect();
        if !found.is_empty() {
            return Err(problems::refuse(&found, out));
        }
        if rolling::changes_rules(&reports) {
            announce_rule_changes(hosts, out).await?;
        }
        let order = rolling::order(&reports).into_iter();
        let order: Vec<&Host<'_>> = order.map(|index| &hosts[index]).collect();
        let omitted = rolling::omitted(&reports);
        if self.dry_run {
            print_plan(&order, hosts, out)?;
            return Ok(print_omitted(&omitted, out)?);
        }
        let rolled = self.roll(&order, rolling::limit(&reports)).await;
        let found = match rolled {
            Ok(()) => activate(hosts).await,
            Err(found) => found,
        };
        if !found.is_empty() {
            problems::write("PROBLEM", &found, out)?;
            return Err(CliError::failed("the upgrade failed; see the table"));
        }
        let warnings: Vec<Finding> = hosts.iter().flat_map(|host| host.warnings.take()).collect();
        problems::write("WARNING", &warnings, out)?;
        let version = reports.first().map_or("", |report| &report.version);
        let (upgraded, total) = (order.len(), hosts.len() + omitted.len());
        let current = hosts.len() - upgraded;
        let current = (current > 0).then(|| format!("; {current} had it already"));
        writeln!(
            out,
            "{upgraded} of {total} hosts upgraded to {version}{}.",
            current.unwrap_or_default()
        )?;
        Ok(print_omitted(&omitted, out)?)
    }
}

impl Upgrade {
    /// Upgrades the hosts in this order. After a failure, all return to the previous version. `limit` is the protocol
    /// of the last host until all are verified.
    async fn roll(&self, hosts: &[&Host<'_>], limit: Option<u16>) -> Result<(), Vec<Finding>> {
        for (index, host) in hosts.iter().enumerate() {
            let limit = limit.filter(|_| index + 1 == hosts.len());
            if let Some(problem) = self.endangers_quorum(host).await {
                // A return would restart managers, too.
                return Err(vec![problem]);
            }
            let Err(mut problems) = change(host, limit).await else {
                host.progress("upgraded");
                continue;
            };
            problems.extend(revert(host).await);
            for earlier in hosts[..index].iter().rev() {
                match self.endangers_quorum(earlier).await {
                    Some(problem) => problems.push(problem),
                    None => problems.extend(revert(earlier).await),
                }
            }
            return Err(problems);
        }
        Ok(())
    }

    /// Examines a manager again before its restart, because another one may have failed in the meantime.
    async fn endangers_quorum(&self, host: &Host<'_>) -> Option<Finding> {
        if self.force || !host.before.is_manager() {
            return None;
        }
        // The manager that has restarted last may not be reachable from here yet.
        let deadline = Instant::now() + VERIFY;
        loop {
            let problem = rolling::quorum(&host.report().await.ok()?)?;
            if Instant::now() > deadline {
                return Some(problem.of(&host.name));
            }
            sleep(RETRY).await;
        }
    }
}

/// Lists the objects that will behave differently. Refuses if their encryption would lack its port.
async fn announce_rule_changes(hosts: &[Host<'_>], out: &mut dyn Write) -> Result<(), CliError> {
    let Some(manager) = hosts.iter().find(|host| host.before.is_manager()) else {
        let hint =
            "To see which old objects the upgrade will change, name a manager too, with --dry-run.";
        return Ok(writeln!(out, "{hint}\n")?);
    };
    let changes: RuleChanges = match manager.perform(&Step::PreviewUpgrade).await {
        Ok(changes) => changes,
        Err(reason) => {
            let message = format!("cannot read the cluster's objects: {reason}");
            let unread = manager.problem("agent", message, "run 'weft doctor' on this host");
            return Err(problems::refuse(&[unread], out));
        }
    };
    problems::write("AFTER THE UPGRADE", &changes.findings(), out)?;
    if changes.needs_esp {
        let found = esp_port::problems(hosts, changes.port_holder.as_ref()).await;
        if !found.is_empty() {
            return Err(problems::refuse(&found, out));
        }
    }
    Ok(())
}

async fn change(host: &Host<'_>, limit: Option<u16>) -> Result<(), Vec<Finding>> {
    let failed = |reason: String| {
        let remedy = "remove this cause or use another package, then repeat the command";
        vec![host.problem("package", format!("cannot upgrade: {reason}"), remedy)]
    };
    host.install(limit).await.map_err(failed)?;
    check(host, true).await?;
    host.perform::<()>(&Step::Keep).await.map_err(failed)?;
    host.state.replace(HostState::New);
    Ok(())
}

/// Returns a host to its previous version. Returns what does not work as before.
async fn revert(host: &Host<'_>) -> Vec<Finding> {
    if host.revert().await != HostState::Earlier {
        return Vec::new();
    }
    check(host, false).await.err().unwrap_or_default()
}

/// Waits until a host works as before.
async fn check(host: &Host<'_>, is_current: bool) -> Result<(), Vec<Finding>> {
    let nodes = host.before.nodes.iter();
    let ready = nodes.filter(|node| node.status == NodeStatus::Ready);
    let members: BTreeSet<String> = ready.map(|node| node.id.clone()).collect();
    let expected = Expected {
        members: &members,
        before: Some(&host.before),
        is_current,
    };
    host.settle(expected).await.map(drop)
}

/// Lets the cluster use the new protocol. Older versions cannot return from then on.
async fn activate(hosts: &[Host<'_>]) -> Vec<Finding> {
    for host in hosts {
        let activated = host.perform(&Step::Activate).await.map_err(|reason| {
            let message = format!("cannot start the agent with the new protocol: {reason}");
            vec![host.problem(
                "protocol",
                message,
                "remove this cause, then repeat the command",
            )]
        });
        let checked = match activated {
            Ok(true) => check(host, true)
                .await
                .inspect(|()| host.progress("uses the new protocol")),
            other => other.map(drop),
        };
        if let Err(problems) = checked {
            return problems;
        }
    }
    Vec::new()
}

fn print_plan(order: &[&Host<'_>], hosts: &[Host<'_>], out: &mut dyn Write) -> io::Result<()> {
    let mut table = Table::new(&["HOST", "CHANGE"]).wrapping();
    for host in order {
        let old = host
            .before
            .status
            .as_ref()
            .map_or("", |status| &status.version);
        table.row(vec![
            host.name.clone(),
            format!("upgrade from {old} to {}", host.before.version),
        ]);
    }
    for host in hosts.iter().filter(|host| host.before.is_current) {
        table.row(vec![
            host.name.clone(),
            "none, runs this program already".to_owned(),
        ]);
    }
    table.write(out)
}

fn print_omitted(nodes: &[&Node], out: &mut dyn Write) -> io::Result<()> {
    if nodes.is_empty() {
        return Ok(());
    }
    let nodes = nodes
        .iter()
        .map(|node| format!("{} ({}, {})", node.name, node.version, node.status));
    writeln!(
        out,
        "Not listed, and therefore not upgraded: {}.",
        nodes.collect::<Vec<_>>().join(", ")
    )
}
