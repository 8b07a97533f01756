//! The process that the user starts with `weft run`: starts the shim, then waits for the command or, with
//! `--detach`, prints the endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{AttachRequest, Endpoint, Kind, Port, PublishRequest};
use weft_base::terminal::Printable;

use super::directory;
use super::error::RunError;
use super::shim::ShimReport;
use super::signals::Signals;
use crate::cli::args::{Format, RunArgs};

/// Paths of the agent's socket and run directory.
#[derive(Clone, Copy, Debug)]
pub(super) struct AgentLocation<'a> {
    pub(super) socket: &'a Path,
    pub(super) run_dir: &'a Path,
}

/// Runs the command and returns the exit status.
pub(super) fn run(agent: AgentLocation<'_>, args: &RunArgs) -> Result<u8, RunError> {
    let shim = shim_command(agent, args)?;
    if args.detach {
        let endpoints = start_detached(shim)?;
        print(&endpoints, args.format)?;
        warn(&endpoints);
        if args.format == Format::Table && !args.publish.is_empty() {
            print_ports(agent, &endpoints)?;
        }
        Ok(0)
    } else {
        wait_for_shim(shim, agent)
    }
}

/// Returns the attach requests, still without the namespace, which does not exist yet.
fn requests(agent: AgentLocation<'_>, args: &RunArgs) -> Result<Vec<AttachRequest>, RunError> {
    let serving = serving(agent, args)?;
    let text = |arg: &std::ffi::OsString| arg.to_string_lossy().into_owned();
    let kind = Kind::Run {
        command: args.command.iter().map(text).collect(),
        detached: args.detach,
    };
    let labels: BTreeMap<String, String> = args.label.iter().cloned().collect();
    let publish = publish(args);
    let joined = args.service.as_ref().filter(|_| publish.is_none());
    let for_network = |(index, network): (usize, &String)| AttachRequest {
        name: args.name.clone(),
        ip: args.ip.filter(|_| index == 0),
        ip6: args.ip6.filter(|_| index == 0),
        mac: args.mac.filter(|_| index == 0),
        aliases: args.alias.clone(),
        service: joined.cloned().filter(|_| serving.contains(&index)),
        publish: publish.clone().filter(|_| index == 0),
        weight: args.weight.filter(|_| serving.contains(&index)),
        labels: labels.clone(),
        kind: kind.clone(),
        ..AttachRequest::new(network)
    };
    Ok(args.network.iter().enumerate().map(for_network).collect())
}

/// Returns the new service, which is created with the first endpoint and joined by the others.
fn publish(args: &RunArgs) -> Option<PublishRequest> {
    let (_, others) = args.network.split_first()?;
    let specs = args.publish.iter().map(|spec| spec.0.clone());
    (!args.publish.is_empty()).then(|| PublishRequest {
        name: args.service.clone(),
        networks: others.to_vec(),
        ports: weft_api::publish::ports(specs, args.force),
    })
}

/// Returns the indexes of the networks on which endpoints join the service. A new service is on all networks.
/// For an existing service and a single network, the agent decides; with several, the result is the networks
/// that the service is on.
fn serving(agent: AgentLocation<'_>, args: &RunArgs) -> Result<BTreeSet<usize>, RunError> {
    if !args.publish.is_empty() {
        return Ok((0..args.network.len()).collect());
    }
    let Some(wanted) = &args.service else {
        return Ok(BTreeSet::new());
    };
    if args.network.len() == 1 {
        return Ok(BTreeSet::from([0]));
    }
    super::runtime()?.block_on(async {
        let client = Client::new(agent.socket);
        let service = client.service(wanted).await?;
        let mut serving = BTreeSet::new();
        for (index, network) in args.network.iter().enumerate() {
            let id = client.network(network).await?.id;
            if service.networks.iter().any(|on| on.id == id) {
                serving.insert(index);
            }
        }
        if serving.is_empty() {
            let on: Vec<&str> = service.networks.iter().map(|on| on.name.as_str()).collect();
            return Err(RunError::Agent(CliError::failed(format!(
                "service `{}` is not on any of these networks; use one of its networks: {}",
                service.name,
                on.join(", ")
            ))));
        }
        Ok(serving)
    })
}

fn shim_command(agent: AgentLocation<'_>, args: &RunArgs) -> Result<Command, RunError> {
    let mut shim = Command::new("/proc/self/exe");
    shim.arg0("weft").args(["internal", "container", "shim"]);
    shim.arg("--socket").arg(agent.socket);
    shim.arg("--run-dir").arg(agent.run_dir);
    if !args.detach {
        shim.arg(format!("--starter={}", std::process::id()));
    }
    for request in requests(agent, args)? {
        let text = serde_json::to_string(&request)
            .map_err(|error| RunError::system("cannot encode the request", error))?;
        shim.arg(format!("--attach={text}"));
    }
    shim.arg("--").args(&args.command);
    Ok(shim)
}

fn start_detached(mut shim: Command) -> Result<Vec<Endpoint>, RunError> {
    let no_shim = |error| RunError::system("cannot start the supervisor process", error);
    let mut child = shim
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(no_shim)?;
    let mut line = String::new();
    if let Some(output) = child.stdout.take() {
        BufReader::new(output)
            .read_line(&mut line)
            .map_err(no_shim)?;
    }
    match weft_base::json::parse(&line) {
        Ok(ShimReport::Started(endpoints)) => Ok(endpoints),
        Ok(ShimReport::Failed(failure)) => {
            // The process cleans up before it exits.
            let _ = child.wait();
            Err(RunError::Reported(failure))
        }
        Err(_) => Err(ended_early(child.wait().map_err(no_shim)?)),
    }
}

fn print(endpoints: &[Endpoint], format: Format) -> Result<(), RunError> {
    let mut stdout = Printable(std::io::stdout().lock());
    match format {
        Format::Table => endpoints
            .iter()
            .try_for_each(|endpoint| writeln!(stdout, "{}", endpoint.id)),
        Format::Json => serde_json::to_string_pretty(endpoints)
            .map_err(std::io::Error::from)
            .and_then(|text| writeln!(stdout, "{text}")),
    }
    .and_then(|()| stdout.flush())
    .map_err(|error| RunError::Agent(CliError::from(error)))
}

/// Prints warnings about the published ports.
pub(super) fn warn(endpoints: &[Endpoint]) {
    let warnings = endpoints.iter().flat_map(|endpoint| &endpoint.warnings);
    warnings.for_each(|warning| weft_base::terminal::warn(&warning.to_string()));
}

/// Prints one line per port, including port numbers that the cluster has chosen. Prints nothing if the
/// command has already ended and its service was removed.
fn print_ports(agent: AgentLocation<'_>, endpoints: &[Endpoint]) -> Result<(), RunError> {
    let Some(service) = endpoints.iter().find_map(|one| one.service.as_ref()) else {
        return Ok(());
    };
    let client = Client::new(agent.socket);
    let Ok(service) = super::runtime()?.block_on(client.service(service)) else {
        return Ok(());
    };
    let mut stdout = Printable(std::io::stdout().lock());
    { service.ports.iter() }
        .try_for_each(|port| writeln!(stdout, "{}", format_port(port)))
        .map_err(|error| RunError::Agent(CliError::from(error)))
}

/// Formats a port as accepted by `--publish`.
pub(super) fn format_port(port: &Port) -> String {
    format!("{}:{}/{}", port.published, port.target, port.protocol)
}

/// Waits for the command and forwards signals from other processes. Signals from a terminal, such as Ctrl-C,
/// reach the command directly, because it is in the same process group; forwarding them would deliver them
/// twice.
fn wait_for_shim(mut shim: Command, agent: AgentLocation<'_>) -> Result<u8, RunError> {
    let failed = |error| RunError::system("cannot supervise the command", error);
    // Block signals before the start, so that the shim inherits the mask and no signal is lost.
    let signals = Signals::block().map_err(failed)?;
    let mut child = shim.spawn().map_err(failed)?;
    let shim_pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or(i32::MAX));
    let status = loop {
        let arrival = signals.wait().map_err(failed)?;
        if let Some(status) = ended(&mut child, arrival.signal).map_err(failed)? {
            break status;
        }
        let from_elsewhere = !arrival.by_kernel && arrival.sender != shim_pid;
        if arrival.signal != Signal::SIGCHLD && from_elsewhere {
            let _ = kill(shim_pid, arrival.signal);
        }
    };
    match status.code().and_then(|code| u8::try_from(code).ok()) {
        Some(code) => Ok(code),
        None => {
            clean_up_after(shim_pid, agent);
            Err(ended_early(status))
        }
    }
}

/// Cleans up after a killed shim. If anything fails here, the agent and the next `weft run` clean up.
fn clean_up_after(shim: Pid, agent: AgentLocation<'_>) {
    let _ = directory::sweep_run_dir(agent.run_dir);
    let Ok(runtime) = super::runtime() else {
        return;
    };
    let _ = runtime.block_on(async {
        let client = Client::new(agent.socket);
        let node = client.status().await?.node;
        let netns = super::netns_of(shim.as_raw());
        for endpoint in client.endpoints().await? {
            if node.as_ref() == Some(&endpoint.node_id) && Path::new(&endpoint.netns) == netns {
                client.detach(&endpoint.id, true).await?;
            }
        }
        Ok::<(), CliError>(())
    });
}

fn ended(child: &mut Child, signal: Signal) -> std::io::Result<Option<ExitStatus>> {
    if signal == Signal::SIGCHLD {
        child.try_wait()
    } else {
        Ok(None)
    }
}

fn ended_early(status: ExitStatus) -> RunError {
    let how = match status.signal() {
        Some(number) => format!("its supervisor process was killed by signal {number}"),
        None => format!("its supervisor process ended ({status})"),
    };
    RunError::system("the command was killed", std::io::Error::other(how))
}
