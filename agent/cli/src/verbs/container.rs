//! Arguments and output of `weft run`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::process::ExitCode;

use weft_api::client::{Client, block_on};
use weft_api::exit::CliError;
use weft_api::types::{AttachRequest, Endpoint, Kind, PublishRequest};
use weft_base::terminal::Printable;
use weft_runtimes::container::{self, conclude, format_port};

use super::read;
use crate::args::{Format, RunArgs};

/// Runs `weft run`. Returns the exit status of the command, or 128 plus the signal number. 127 means that the
/// command was not found, 126 that it cannot be executed.
///
/// # Errors
/// If the agent is unreachable or refuses. Nothing is left behind.
pub(crate) fn run(client: &Client, args: &RunArgs) -> Result<ExitCode, CliError> {
    let mut named = args.network.iter().enumerate();
    if let Some((_, twice)) = named.find(|(place, name)| args.network[..*place].contains(name)) {
        return Err(CliError::usage(format!(
            "--network {twice} is given twice; name each network once"
        )));
    }
    let requests = requests(client, args)?;
    if !args.detach {
        return conclude(container::run(client, &requests, &args.command));
    }
    let endpoints = match container::start(client, &requests, &args.command) {
        Ok(endpoints) => endpoints,
        Err(error) => return conclude(Err(error)),
    };
    print(&endpoints, args.format)?;
    container::warn(&endpoints);
    if args.format == Format::Table && !args.publish.is_empty() {
        print_ports(client, &endpoints)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the attach requests, still without the namespace, which does not exist yet.
fn requests(client: &Client, args: &RunArgs) -> Result<Vec<AttachRequest>, CliError> {
    let serving = serving(client, args)?;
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
fn serving(client: &Client, args: &RunArgs) -> Result<BTreeSet<usize>, CliError> {
    if !args.publish.is_empty() {
        return Ok((0..args.network.len()).collect());
    }
    let Some(wanted) = &args.service else {
        return Ok(BTreeSet::new());
    };
    if args.network.len() == 1 {
        return Ok(BTreeSet::from([0]));
    }
    block_on(async {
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
            return Err(CliError::failed(format!(
                "service `{}` is not on any of these networks; use one of its networks: {}",
                service.name,
                on.join(", ")
            )));
        }
        Ok(serving)
    })?
}

fn print(endpoints: &[Endpoint], format: Format) -> Result<(), CliError> {
    let mut stdout = Printable(std::io::stdout().lock());
    match format {
        Format::Table => endpoints
            .iter()
            .try_for_each(|endpoint| writeln!(stdout, "{}", endpoint.id))?,
        Format::Json => read::json(endpoints, &mut stdout)?,
    }
    Ok(stdout.flush()?)
}

/// Prints one line per port, including port numbers that the cluster has chosen. Prints nothing if the
/// command has already ended and its service was removed.
fn print_ports(client: &Client, endpoints: &[Endpoint]) -> Result<(), CliError> {
    let Some(service) = endpoints.iter().find_map(|one| one.service.as_ref()) else {
        return Ok(());
    };
    let Ok(service) = block_on(client.service(service))? else {
        return Ok(());
    };
    let mut stdout = Printable(std::io::stdout().lock());
    { service.ports.iter() }
        .try_for_each(|port| writeln!(stdout, "{}", format_port(port)))
        .map_err(CliError::from)
}
