//! `weft bootstrap`: installs weft on several hosts and makes them one cluster.

use std::collections::BTreeSet;
use std::io::{self, Write};

use futures_util::future::join_all;
use weft_api::exit::CliError;
use weft_api::types::{Finding, Node, NodePath};
use weft_base::terminal;

use super::enrol::{Task, enrol};
use super::host::{Host, HostState};
use super::layout::{self, Layout};
use super::migration::Preview;
use super::plan::Action;
use super::release::Release;
use super::request::Request;
use super::ssh::Ssh;
use super::verify::{self, Expected};
use super::{Work, floating, problems};
use crate::args::BootstrapArgs;
use crate::docker_context;
use crate::doctor::HostReport;
use crate::path_table::path_table;
use crate::signals::Signals;
use crate::table::Table;

/// Runs `weft bootstrap`.
pub(crate) async fn bootstrap(args: BootstrapArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let mut signals = Signals::new()?;
    let release = Release::open(args.package.as_deref())?;
    let destinations: Vec<String> = args.join.iter().chain(&args.hosts).cloned().collect();
    let program = std::env::args_os().next().unwrap_or_default();
    let request = Request {
        program: program.to_string_lossy().into_owned(),
        args,
        format: release.format(),
    };
    let interrupted = async || signals.next().await;
    super::run(
        &request,
        &Ssh::new(release),
        &destinations,
        interrupted,
        out,
    )
    .await
}

impl Work for Request {
    const NEW: &'static str = "in the cluster";
    const EARLIER: &'static str = "in the previous state again";

    async fn perform(&self, hosts: &[Host<'_>], out: &mut dyn Write) -> Result<(), CliError> {
        let planned = layout::make(self, hosts).await;
        let Layout {
            tasks,
            network,
            paths,
            public,
        } = planned.map_err(|found| problems::refuse(&found, out))?;
        for note in &network.notes {
            writeln!(out, "{}\n", terminal::line(note))?;
        }
        problems::write("WARNING", public.as_slice(), out)?;
        let mut preview = Preview::default();
        if self.args.migrate {
            preview = Preview::print(hosts, out).await?;
        }
        if self.args.dry_run {
            let mut warnings = network.warnings;
            warnings.extend(
                hosts
                    .iter()
                    .flat_map(|host| verify::warnings(&host.name, &host.before)),
            );
            problems::write("WARNING", &warnings, out)?;
            print_plan(&tasks, &paths, out)?;
            return preview.verdict();
        }
        out.flush()?;
        let mut failed = enrol(&tasks, &network).await;
        let is_member = |host: &&Host<'_>| host.is(&HostState::New) || host.before.node().is_some();
        let mut members: Vec<&Host<'_>> = hosts.iter().filter(is_member).collect();
        // The remaining steps need a manager first.
        let creator = tasks.iter().find(|task| task.action == Action::Create);
        members.sort_by_key(|host| creator.is_some_and(|task| !std::ptr::eq(task.host, *host)));
        let (nodes, unsettled) = settle(&members).await;
        failed.extend(unsettled);
        if !failed.is_empty() {
            // A firewall is the likely cause.
            failed.extend(network.warnings);
            problems::write("PROBLEM", &failed, out)?;
            return Err(CliError::failed(
                "not all hosts are in a working cluster; repeat the command to continue",
            ));
        }
        // The tunnels work, and the agents report what remains of their firewalls.
        let warnings = network
            .warnings
            .into_iter()
            .filter(|found| found.check != "firewall");
        let warnings: Vec<Finding> = warnings
            .chain(hosts.iter().flat_map(|host| host.warnings.take()))
            .collect();
        print_result(&nodes, &warnings, out)?;
        let (Some(first), Some(last)) = (members.first(), members.last()) else {
            return Ok(());
        };
        floating::set_up(first, &self.args.floating_ip, out).await?;
        if self.args.migrate {
            preview.migrate(first, out).await?;
        } else {
            writeln!(
                out,
                "All nodes are ready, and the tunnels between them work."
            )?;
        }
        if let Some(socket) = &first.before.swarm_socket {
            docker_context::explain(&first.name, socket, out)?;
        }
        if !self.args.migrate {
            print_example(&first.name, &last.name, out)?;
        }
        Ok(())
    }
}

fn print_plan(tasks: &[Task<'_>], paths: &[NodePath], out: &mut dyn Write) -> io::Result<()> {
    let mut table = Table::new(&["HOST", "CHANGE"]).wrapping();
    for task in tasks {
        let place = task
            .public
            .or(task.address)
            .map(|address| format!(" at {address}"));
        let change = format!("{}{}", task.action, place.unwrap_or_default());
        table.row(vec![task.host.name.clone(), change]);
    }
    table.write(out)?;
    if paths.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    path_table(paths).write(out)
}

/// Waits until all nodes are ready and the tunnels between them work. Returns their nodes, and the problems.
async fn settle(hosts: &[&Host<'_>]) -> (Vec<Node>, Vec<Finding>) {
    let reports = join_all(hosts.iter().map(|host| host.report())).await;
    let members = reports.iter().flatten().filter_map(HostReport::node);
    let members: BTreeSet<String> = members.map(str::to_owned).collect();
    let expected = Expected {
        members: &members,
        before: None,
        is_current: false,
    };
    let (mut nodes, mut problems) = (Vec::new(), Vec::new());
    let settled = join_all(hosts.iter().map(|host| host.settle(expected))).await;
    for (host, settled) in hosts.iter().zip(settled) {
        match settled {
            Ok(report) => {
                host.progress("reaches all hosts");
                host.warnings
                    .borrow_mut()
                    .extend(verify::warnings(&host.name, &report));
                nodes = report.nodes;
            }
            Err(found) => problems.extend(found),
        }
    }
    nodes.retain(|node| members.contains(&node.id));
    (nodes, problems)
}

fn print_result(nodes: &[Node], warnings: &[Finding], out: &mut dyn Write) -> io::Result<()> {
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
    writeln!(out)?;
    problems::write("WARNING", warnings, out)
}

fn print_example(first: &str, last: &str, out: &mut dyn Write) -> io::Result<()> {
    writeln!(
        out,
        "\nTo connect programs without Docker, run for example:\n\n  \
         {first}# weft network create web\n  \
         {first}# weft run --network web --name a --detach -- sleep infinity\n  \
         {last}# weft run --network web --name b --detach -- sleep infinity\n  \
         {first}# weft exec a -- ping -c 3 b"
    )
}
