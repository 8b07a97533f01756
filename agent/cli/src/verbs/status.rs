use std::io::{self, Write};

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{
    ApiError, Certificate, DataplaneStatus, DnsStatus, EncryptionStatus, FastPathStatus, Problem,
    Role, Status,
};
use weft_base::terminal;

use super::read;
use crate::args::{Format, ReadArgs};
use crate::doctor;
use crate::path_table::{path_table, round_trip};
use crate::table::Table;

pub(super) async fn status(
    client: &Client,
    args: ReadArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let status = client.status().await?;
    if args.quiet {
        let node = status.node.ok_or_else(ApiError::not_member)?;
        writeln!(out, "{node}")?;
        return Ok(());
    }
    match args.format {
        Format::Json => read::json(&status, out),
        Format::Table => Ok(page(&status, out)?),
    }
}

fn fast_path(state: &FastPathStatus) -> String {
    let verdict = if state.active { "active" } else { "not active" };
    match &state.reason {
        Some(reason) => format!("{}: {verdict}; {reason}", state.network),
        None => format!("{}: {verdict}", state.network),
    }
}

fn tables(status: &Status) -> Vec<Table> {
    let mut tables = Vec::new();
    if !status.peers.is_empty() {
        tables.push(peers(status));
    }
    // On a LAN, they would only repeat the peers.
    if status
        .paths
        .iter()
        .any(|it| it.encrypted || it.rtt_us.is_some() || !it.nat.is_empty())
    {
        tables.push(path_table(&status.paths));
    }
    tables.extend(status.encryption.as_ref().map(protected));
    tables
}

fn page(status: &Status, out: &mut dyn Write) -> io::Result<()> {
    own(status, out)?;
    for table in tables(status) {
        writeln!(out)?;
        table.write(out)?;
    }
    section(
        out,
        "Floating IPs:",
        status.floating_ips.iter().map(ToString::to_string),
    )?;
    section(
        out,
        "Fast path on this host:",
        status.fast_path.iter().map(fast_path),
    )?;
    section(
        out,
        "Not programmed on this host, will be retried:",
        status
            .problems
            .iter()
            .filter(|problem| !is_among_findings(problem, status))
            .map(|p| format!("{}: {}", p.object, p.message)),
    )?;
    let blocked = status.encryption.iter().flat_map(|all| &all.peers);
    section(
        out,
        "Blocked, because encrypted networks never send in clear:",
        blocked.filter_map(|peer| Some(format!("{}: {}", peer.name, peer.reason.as_ref()?))),
    )?;
    section(
        out,
        "Warnings about this host:",
        status.warnings.iter().cloned(),
    )?;
    section(
        out,
        "Nodes that take no tasks:",
        { status.hung_engines.iter() }
            .map(|name| format!("node {name}: Docker does not answer; restart it there")),
    )?;
    let tasks = status.tasks.iter().flat_map(|tasks| &tasks.warnings);
    section(
        out,
        "Warnings about tasks:",
        tasks.map(|it| format!("service {}: {}", it.service, it.message)),
    )?;
    section(
        out,
        "Missing kernel features:",
        status.features.iter().filter(|f| !f.present).map(|f| {
            let hint = f.hint.as_deref().unwrap_or("no known remedy");
            format!("{}: {hint}", f.name)
        }),
    )?;
    section(
        out,
        "Dropped or refused:",
        status
            .drops
            .iter()
            .filter(|(_, count)| **count > 0)
            .map(|(name, count)| format!("{name}: {count}")),
    )?;
    findings(status, out)
}

/// Whether [`findings`] prints a problem, as it does once that has lasted.
fn is_among_findings(problem: &Problem, status: &Status) -> bool {
    let advice = problem.advice();
    let mut own = status
        .findings
        .iter()
        .filter(|it| it.node.is_none() && it.cause == advice.cause);
    status.cluster.is_some()
        && own.any(|it| {
            it.subject.as_ref() == Some(&problem.object) || it.message.contains(&advice.reason)
        })
}

fn findings(status: &Status, out: &mut dyn Write) -> io::Result<()> {
    // The first line already shows that a node is in no cluster.
    if !status.findings.is_empty() && status.cluster.is_some() {
        writeln!(out, "\nProblems of the cluster:")?;
        doctor::print(&status.findings, "  ", out)?;
    }
    // A worker examines no other node, as 'weft doctor' explains.
    if !status.unexamined.is_empty() && status.role == Some(Role::Manager) {
        writeln!(out)?;
        doctor::print_unexamined(&status.unexamined, out)?;
    }
    Ok(())
}

fn own(status: &Status, out: &mut dyn Write) -> io::Result<()> {
    let mut line = |key: &str, value: &str| writeln!(out, "{key:<12} {}", terminal::line(value));
    match (&status.node, &status.name) {
        (Some(id), name) => line(
            "Node",
            &format!("{} ({id})", name.as_deref().unwrap_or("-")),
        )?,
        _ => line(
            "Node",
            "not in a cluster; create one with 'weft init' or join one with 'weft join'",
        )?,
    }
    if let Some(cluster) = &status.cluster {
        line("Cluster", cluster)?;
    }
    if let Some(cluster) = &status.removed_from {
        line(
            "Removed",
            &format!("from cluster {cluster}, by 'weft node rm'"),
        )?;
    }
    if status.locked {
        line(
            "Locked",
            "since the agent started; run 'weft unlock' with the cluster's unlock key",
        )?;
    } else if let Some(role) = status.role {
        line("Role", &role.to_string())?;
        line("Leader", &leader(status))?;
        let managers = status.managers;
        let verdict = if managers.reachable < managers.needed {
            ": no quorum, changes fail"
        } else {
            ""
        };
        line(
            "Managers",
            &format!(
                "{} of {} reachable, {} needed{verdict}",
                managers.reachable, managers.total, managers.needed
            ),
        )?;
        line(
            "Revision",
            &format!(
                "{}, applied to the kernel: {}",
                status.revision, status.applied
            ),
        )?;
    }
    if status.cluster_encryption.mode.is_some() {
        line(
            "Encryption",
            &super::encryption::describe(&status.cluster_encryption),
        )?;
    }
    if let Some(tasks) = &status.tasks {
        let (running, desired) = (tasks.running, tasks.desired);
        line("Tasks", &format!("{running} of {desired} running"))?;
    }
    if let Some(certificate) = &status.certificate {
        line("Certificate", &validity(certificate))?;
    }
    if let Some(dataplane) = &status.dataplane {
        line("Data plane", &process(dataplane))?;
    }
    if let Some(dns) = &status.dns {
        line("Names", &names(dns))?;
    }
    line(
        "Agent",
        &format!("{}, process {}", status.version, status.pid),
    )
}

fn process(dataplane: &DataplaneStatus) -> String {
    let (version, pid) = (&dataplane.version, dataplane.pid);
    let connections = dataplane.connections;
    let lost = match dataplane.lost {
        0 => String::new(),
        times => format!(", restarted {times} times"),
    };
    format!("{version}, process {pid}, {connections} connections{lost}")
}

/// Describes the container DNS and the servers for external names.
fn names(dns: &DnsStatus) -> String {
    let plural = if dns.serving == 1 { "" } else { "s" };
    let failed = match dns.failed {
        0 => String::new(),
        count => format!(", not in {count} (see 'weft endpoint inspect')"),
    };
    let others = match (&dns.error, dns.upstreams.join(", ")) {
        (Some(error), _) => format!("no external names: {error}"),
        (None, upstreams) => format!("external names from {upstreams}"),
    };
    let serving = dns.serving;
    format!("answered in {serving} container{plural}{failed}; {others}")
}

/// Returns a table of the peers of encrypted networks.
fn protected(encryption: &EncryptionStatus) -> Table {
    let mut table = Table::new(&[
        "ENCRYPTED",
        "PATH",
        "STATE",
        "EPOCH",
        "AGE",
        "OUT",
        "IN",
        "DROPPED",
        "LAST SEEN",
    ]);
    let number = |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
    let path = match &encryption.form {
        Some(form) => format!("{}-{form}", encryption.path),
        None => encryption.path.clone(),
    };
    for peer in &encryption.peers {
        let heard = peer
            .last_received_ms
            .map(|ms| format!("{} s ago", ms / 1000));
        table.row(vec![
            peer.name.clone(),
            path.clone(),
            peer.state.to_string(),
            format!("{}/{}", number(peer.epoch_out), number(peer.epoch_in)),
            peer.age_s.map_or("-".to_owned(), |age| format!("{age} s")),
            peer.packets_out.to_string(),
            peer.packets_in.to_string(),
            peer.drops.values().flatten().sum::<u64>().to_string(),
            heard.unwrap_or_else(|| "-".to_owned()),
        ]);
    }
    // These packets are dropped before their peer is known.
    let causes = ["device_queue", "send_queue", "receive_buffer", "throttled"];
    let at_queues: u64 = causes
        .iter()
        .filter_map(|cause| encryption.strays.get(*cause))
        .sum();
    if at_queues > 0 {
        let cells = [
            "(queues)",
            &path,
            "-",
            "-",
            "-",
            "-",
            "-",
            &at_queues.to_string(),
            "-",
        ];
        table.row(cells.map(str::to_owned).into());
    }
    table
}

fn leader(status: &Status) -> String {
    let Some(leader) = &status.leader else {
        return "none known".to_owned();
    };
    if status.node.as_ref() == Some(leader) {
        return "this host".to_owned();
    }
    let name = status.peers.iter().find(|peer| peer.node == *leader);
    name.map_or_else(|| leader.clone(), |peer| peer.name.clone())
}

fn validity(certificate: &Certificate) -> String {
    let seconds = certificate.expires_in_s;
    let ago = seconds.unsigned_abs();
    let span = match ago {
        0..7_200 => format!("{} min", ago / 60),
        7_200..172_800 => format!("{} hours", ago / 3_600),
        _ => format!("{} days", ago / 86_400),
    };
    if seconds < 0 {
        format!("expired {span} ago")
    } else {
        format!("valid for {span}")
    }
}

fn peers(status: &Status) -> Table {
    let mut table = Table::new(&[
        "PEER ID",
        "NAME",
        "ROLE",
        "ADDR",
        "REACHABLE",
        "RTT",
        "APPLIED",
    ]);
    for peer in &status.peers {
        let reachable = match peer.reachable {
            Some(true) => "yes",
            Some(false) => "no",
            None => "-",
        };
        let rtt = round_trip(peer.rtt_us);
        table.row(vec![
            peer.node.clone(),
            peer.name.clone(),
            peer.role.to_string(),
            peer.addr.to_string(),
            reachable.to_owned(),
            rtt,
            peer.applied
                .map_or_else(|| "-".to_owned(), |r| r.to_string()),
        ]);
    }
    table
}

fn section(
    out: &mut dyn Write,
    title: &str,
    lines: impl Iterator<Item = String>,
) -> io::Result<()> {
    let mut lines = lines.peekable();
    if lines.peek().is_some() {
        writeln!(out, "\n{title}")?;
    }
    lines.try_for_each(|line| writeln!(out, "  {}", terminal::line(&line)))
}
