//! `weft bootstrap`: installs weft on several hosts and makes them one cluster.

use std::collections::BTreeSet;
use std::io::Write;

use futures_util::future::join_all;

use super::host::{self, Host};
use super::package::Package;
use super::plan::{self, Action, Candidate, Request};
use super::verify::Expected;
use super::{finish, prepare, problems, progress, refuse, settle};
use crate::api::types::{Node, Role};
use crate::cli::args::BootstrapArgs;
use crate::cli::table::Table;
use crate::doctor::{Finding, HostReport};
use crate::exit::CliError;

/// Managers that a new host tries to reach.
const REMOTES_MAX: usize = 3;

/// Runs `weft bootstrap`.
pub(crate) async fn bootstrap(args: BootstrapArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let package = Package::read(args.package.as_deref())?;
    let destinations: Vec<String> = args.join.iter().chain(&args.hosts).cloned().collect();
    let hosts = prepare(&destinations, &package, out).await?;
    let request = Request {
        joins: args.join.is_some(),
        managers: args.managers.map(usize::from),
        is_deb: package.is_deb,
    };
    drop(package);
    let work = async {
        let candidates: Vec<Candidate<'_>> = hosts.iter().map(candidate).collect();
        let actions = match plan::plan(&candidates, request) {
            Ok(actions) => actions,
            Err(problems) => return Err(refuse(&problems, out)?),
        };
        if args.dry_run {
            return Ok(print_plan(&hosts, &actions, out)?);
        }
        let steps: Vec<Step<'_>> = hosts.iter().zip(actions).collect();
        perform(&steps, out).await
    };
    finish(&hosts, work).await
}

/// A host and its action.
type Step<'a> = (&'a Host, Action);

fn candidate(host: &Host) -> Candidate<'_> {
    Candidate {
        name: &host.name,
        clock_ahead_ms: host.clock_ahead_ms,
        report: &host.before,
    }
}

fn print_plan(hosts: &[Host], actions: &[Action], out: &mut dyn Write) -> std::io::Result<()> {
    let mut table = Table::new(&["HOST", "CHANGE"]);
    for (host, action) in hosts.iter().zip(actions) {
        table.row(vec![host.name.clone(), action.to_string()]);
    }
    table.write(out)
}

async fn perform(steps: &[Step<'_>], out: &mut dyn Write) -> Result<(), CliError> {
    let mut failed = install(steps).await;
    let works = |host: &Host, failed: &[Finding]| {
        let mut names = failed.iter().filter_map(|problem| problem.node.as_deref());
        !names.any(|name| name == host.name)
    };
    let manager = match create(steps, &failed).await {
        Ok(manager) => manager,
        Err(problem) => {
            failed.extend(problem);
            // Without a cluster, the other hosts have nothing to join.
            let installed = steps.iter().filter(|(host, _)| works(host, &failed));
            join_all(installed.map(|(host, action)| undo(host, *action))).await;
            return Err(fail(&failed, out)?);
        }
    };
    let left = steps.iter().filter(|(host, _)| works(host, &failed));
    let left: Vec<Step<'_>> = left.copied().collect();
    failed.extend(join(manager, &left).await?);
    let left: Vec<&Host> = { left.iter() }
        .filter(|(host, _)| works(host, &failed))
        .map(|(host, _)| *host)
        .collect();
    let nodes = verify(&left, &mut failed).await?;
    if !failed.is_empty() {
        return Err(fail(&failed, out)?);
    }
    Ok(print_result(&left, &nodes, out)?)
}

fn fail(problems: &[Finding], out: &mut dyn Write) -> std::io::Result<CliError> {
    problems::write(problems, out)?;
    writeln!(out)?;
    Ok(CliError::failed(
        "not all hosts are in a working cluster; repeat the command to continue",
    ))
}

/// Installs weft on the new hosts at once, and reverts failed installations.
async fn install(steps: &[Step<'_>]) -> Vec<Finding> {
    let new = steps.iter().filter(|(_, action)| is_new(*action));
    let installed = new.map(|(host, action)| async {
        match host.install().await {
            Ok(()) => {
                progress(&host.name, "installed");
                None
            }
            Err(reason) => Some(give_up(host, *action, "cannot install weft", reason).await),
        }
    });
    join_all(installed).await.into_iter().flatten().collect()
}

fn is_new(action: Action) -> bool {
    matches!(action, Action::Create(_) | Action::Join(_))
}

/// Restores a new host's previous state.
async fn undo(host: &Host, action: Action) -> Result<(), String> {
    if !is_new(action) {
        return Ok(());
    }
    // Fails if the host has not joined.
    let _ = host.weft("leave --force", "").await;
    match host.before.is_current {
        true => Ok(()),
        false => host.revert().await,
    }
}

/// Reverts a failed host and describes the failure.
async fn give_up(host: &Host, action: Action, what: &str, reason: String) -> Finding {
    let (message, remedy) = match undo(host, action).await {
        Ok(()) => {
            let message = format!("{what}: {reason}; the host is in its previous state again");
            (
                message,
                "solve the problem, then repeat the command".to_owned(),
            )
        }
        Err(error) => {
            let message =
                format!("{what}: {reason}; its previous state cannot be restored: {error}");
            (
                message,
                "run 'weft uninstall --force' on the host".to_owned(),
            )
        }
    };
    progress(&host.name, "failed");
    host::problem("install", message, remedy).of(&host.name)
}

/// Creates the cluster unless it exists. Returns a manager. The error is `None` if `failed` contains the reason.
async fn create<'a>(steps: &[Step<'a>], failed: &[Finding]) -> Result<&'a Host, Option<Finding>> {
    let first = steps.iter().find_map(|(host, action)| match action {
        Action::Create(address) => Some((*host, *action, *address)),
        _ => None,
    });
    let Some((host, action, address)) = first else {
        let manager = steps.iter().find(|(host, _)| host.before.is_manager());
        return manager.map(|(host, _)| *host).ok_or(None);
    };
    if failed
        .iter()
        .any(|one| one.node.as_ref() == Some(&host.name))
    {
        return Err(None);
    }
    let address = address.map_or_else(String::new, |ip| format!("--advertise-addr {ip}"));
    match host.weft(&format!("init {address}"), "").await {
        Ok(_) => {
            progress(&host.name, "created the cluster");
            Ok(host)
        }
        Err(reason) => {
            let problem = give_up(host, action, "cannot create the cluster", reason).await;
            Err(Some(problem))
        }
    }
}

/// Lets all other hosts join at once, and promotes workers. Returns the failures.
async fn join(manager: &Host, steps: &[Step<'_>]) -> Result<Vec<Finding>, CliError> {
    let on_manager = |error| CliError::failed(format!("{}: {error}", manager.name));
    let mut tokens = Vec::new();
    for role in [Role::Manager, Role::Worker] {
        if steps
            .iter()
            .any(|(_, action)| *action == Action::Join(role))
        {
            let token = manager.weft(&format!("token {role} -q"), "").await;
            tokens.push((role, token.map_err(on_manager)?));
        }
    }
    let nodes = manager.report().await.map_err(on_manager)?.nodes;
    let managers = nodes.iter().filter(|node| node.role == Role::Manager);
    let remotes: Vec<String> = managers
        .take(REMOTES_MAX)
        .map(|node| node.addr.to_string())
        .collect();
    let call = format!("join --token - {}", remotes.join(" "));
    let joined = steps.iter().map(|(host, action)| async {
        let (done, what) = match action {
            Action::Join(role) => {
                let token = tokens.iter().find(|(granted, _)| granted == role);
                let token = token.map_or("", |(_, token)| token);
                (host.weft(&call, token).await, "joined")
            }
            Action::Promote => {
                let node = host.before.node().unwrap_or("self");
                let promote = format!("node promote {node}");
                (manager.weft(&promote, "").await, "promoted")
            }
            Action::Create(_) | Action::Keep => return None,
        };
        match done {
            Ok(_) => {
                progress(&host.name, what);
                None
            }
            Err(reason) => Some(give_up(host, *action, "cannot join", reason).await),
        }
    });
    Ok(join_all(joined).await.into_iter().flatten().collect())
}

/// Waits until all nodes are ready and the tunnels between them work. Returns the cluster's nodes.
async fn verify(hosts: &[&Host], failed: &mut Vec<Finding>) -> Result<Vec<Node>, CliError> {
    let reports = join_all(hosts.iter().map(|host| host.report())).await;
    let reports: Vec<HostReport> = reports.into_iter().flatten().collect();
    let members = reports.iter().filter_map(HostReport::node);
    let members: BTreeSet<String> = members.map(str::to_owned).collect();
    let settled = hosts.iter().map(|host| async {
        let expected = Expected {
            members: &members,
            before: None,
            is_current: false,
        };
        let problems = settle(host, expected, None).await;
        if problems.is_empty() {
            progress(&host.name, "reaches all hosts");
        }
        problems
    });
    failed.extend(join_all(settled).await.into_iter().flatten());
    let Some(first) = hosts.first() else {
        return Ok(Vec::new());
    };
    let report = first.report().await;
    let nodes = report
        .map_err(|error| CliError::failed(format!("{}: {error}", first.name)))?
        .nodes;
    Ok(nodes
        .into_iter()
        .filter(|node| members.contains(&node.id))
        .collect())
}

fn print_result(hosts: &[&Host], nodes: &[Node], out: &mut dyn Write) -> std::io::Result<()> {
    let mut table = Table::new(&["NODE", "STATUS", "ROLE", "ADDR", "VERSION"]);
    for node in nodes {
        table.row(vec![
            node.name.clone(),
            node.status.to_string(),
            node.role.to_string(),
            node.addr.to_string(),
            node.version.clone(),
        ]);
    }
    table.write(out)?;
    let (Some(first), Some(last)) = (hosts.first(), hosts.last()) else {
        return Ok(());
    };
    let (first, last) = (&first.name, &last.name);
    writeln!(
        out,
        "\nAll nodes are ready, and the tunnels between them work. Connect containers, for example:\n\n  \
         {first}# weft network create web\n  \
         {first}# weft run --network web --name a --detach -- sleep infinity\n  \
         {last}# weft run --network web --name b --detach -- sleep infinity\n  \
         {first}# weft exec a -- ping -c 3 b"
    )
}
