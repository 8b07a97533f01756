//! `weft upgrade`: installs a package on the hosts of a cluster, one after the other.

use std::collections::BTreeSet;
use std::io::Write;

use super::host::{self, Host};
use super::package::Package;
use super::remote::LOCALHOST;
use super::verify::Expected;
use super::{finish, prepare, problems, progress, refuse, rolling, settle};
use crate::api::client::Client;
use crate::api::types::NodeStatus;
use crate::cli::args::UpgradeArgs;
use crate::doctor::{Finding, HostReport};
use crate::exit::CliError;

/// Limits an agent to a protocol until the next reboot, unless [`UNLIMITED`] runs before. `@N@` is the protocol.
const LIMITED: &str = "\
    mkdir -p /run/systemd/system/weft.service.d
    printf '[Service]\\nEnvironment=WEFT_PROTOCOL=@N@\\n' >/run/systemd/system/weft.service.d/upgrade.conf
    systemctl daemon-reload";
/// Removes the limit, if there is one. Prints `restarted` if the agent was restarted.
const UNLIMITED: &str = "\
    rm /run/systemd/system/weft.service.d/upgrade.conf 2>/dev/null || exit 0
    rmdir --ignore-fail-on-non-empty /run/systemd/system/weft.service.d
    systemctl daemon-reload
    systemctl restart weft
    echo restarted";

/// Runs `weft upgrade`.
pub(crate) async fn upgrade(
    client: &Client,
    args: UpgradeArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let package = Package::read(Some(&args.package))?;
    let destinations = match args.hosts.is_empty() {
        true => all_nodes(client).await?,
        false => args.hosts,
    };
    let mut hosts = prepare(&destinations, &package, out).await?;
    for host in &mut hosts {
        let status = host.before.status.as_ref();
        if let Some(name) = status.and_then(|status| status.name.clone()) {
            host.name = name;
        }
    }
    let work = async {
        let reports: Vec<&HostReport> = hosts.iter().map(|host| &host.before).collect();
        let problems = rolling::problems(&reports, package.is_deb).into_iter();
        let problems: Vec<Finding> = problems
            .map(|(index, problem)| problem.of(&hosts[index].name))
            .collect();
        if !problems.is_empty() {
            return Err(refuse(&problems, out)?);
        }
        let order = rolling::order(&reports);
        let order: Vec<&Host> = order.into_iter().map(|index| &hosts[index]).collect();
        let upgrade = Upgrade {
            key: unlock_key(&hosts).await,
            limit: rolling::limit(&reports),
        };
        if let Err(problems) = upgrade.roll(&order).await {
            problems::write(&problems, out)?;
            writeln!(out)?;
            return Err(CliError::failed("the upgrade failed; see the table"));
        }
        upgrade.activate(&hosts).await?;
        let version = &hosts[0].before.version;
        writeln!(
            out,
            "{} of {} hosts upgraded to {version}.",
            order.len(),
            hosts.len()
        )?;
        Ok(())
    };
    finish(&hosts, work).await
}

/// Returns `ssh` destinations of all nodes: their addresses, with the current user.
async fn all_nodes(client: &Client) -> Result<Vec<String>, CliError> {
    let nodes = client.nodes().await.map_err(|error| {
        CliError::usage(format!(
            "no hosts are given, and the cluster's are unknown: {error}"
        ))
    })?;
    let destination = nodes.iter().map(|node| match node.is_self {
        true => LOCALHOST.to_owned(),
        false => node.addr.ip().to_string(),
    });
    Ok(destination.collect())
}

/// Returns the key of locked managers, which need it after each restart.
async fn unlock_key(hosts: &[Host]) -> Option<String> {
    let manager = hosts.iter().find(|host| host.before.is_manager())?;
    manager.weft("unlock-key -q", "").await.ok()
}

/// Settings of an upgrade.
#[derive(Debug)]
struct Upgrade {
    key: Option<String>,
    /// Protocol of the last host until all are verified.
    limit: Option<u16>,
}

impl Upgrade {
    /// Upgrades the hosts in this order. After a failure, all return to the previous version.
    async fn roll(&self, hosts: &[&Host]) -> Result<(), Vec<Finding>> {
        for (index, host) in hosts.iter().enumerate() {
            let is_last = index + 1 == hosts.len();
            let limit = self.limit.filter(|_| is_last);
            let Err(mut problems) = self.change(host, limit).await else {
                progress(&host.name, "upgraded");
                continue;
            };
            for host in hosts[..=index].iter().rev() {
                match self.revert(host).await {
                    Ok(()) => progress(&host.name, "returned to the previous version"),
                    Err(left) => problems.extend(left),
                }
            }
            return Err(problems);
        }
        Ok(())
    }

    async fn change(&self, host: &Host, limit: Option<u16>) -> Result<(), Vec<Finding>> {
        let failed = |reason: String| {
            let message = format!("the package does not work: {reason}");
            let remedy = "the previous version runs again; use another package";
            vec![host::problem("package", message, remedy).of(&host.name)]
        };
        if let Some(protocol) = limit {
            let script = LIMITED.replace("@N@", &protocol.to_string());
            host.script(&script).await.map_err(failed)?;
        }
        host.install().await.map_err(failed)?;
        self.check(host, true).await
    }

    async fn revert(&self, host: &Host) -> Result<(), Vec<Finding>> {
        let reverted = async {
            host.revert().await?;
            host.script(UNLIMITED).await
        };
        reverted.await.map_err(|reason| {
            let message = format!("cannot return to the previous version: {reason}");
            let remedy = "install it again on this host";
            vec![host::problem("package", message, remedy).of(&host.name)]
        })?;
        self.check(host, false).await
    }

    /// Waits until a host works as before.
    async fn check(&self, host: &Host, is_current: bool) -> Result<(), Vec<Finding>> {
        let nodes = host.before.nodes.iter();
        let ready = nodes.filter(|node| node.status == NodeStatus::Ready);
        let members: BTreeSet<String> = ready.map(|node| node.id.clone()).collect();
        let expected = Expected {
            members: &members,
            before: Some(&host.before),
            is_current,
        };
        let problems = settle(host, expected, self.key.as_deref()).await;
        match problems.is_empty() {
            true => Ok(()),
            false => Err(problems),
        }
    }

    /// Lets the cluster use the new protocol. Older versions cannot return from then on.
    async fn activate(&self, hosts: &[Host]) -> Result<(), CliError> {
        for host in hosts {
            let failed = |reason: String| {
                CliError::failed(format!(
                    "{}: the agent does not start with the new protocol: {reason}",
                    host.name
                ))
            };
            let output = host.script(UNLIMITED).await.map_err(failed)?;
            if output.is_empty() {
                continue;
            }
            if let Err(problems) = self.check(host, true).await {
                let reasons = problems.into_iter().map(|problem| problem.message);
                return Err(failed(reasons.collect::<Vec<_>>().join(", ")));
            }
            progress(&host.name, "uses the new protocol");
        }
        Ok(())
    }
}
