//! `weft policy suggest`.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use futures_util::stream::{StreamExt, select_all};
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::name::to_name;
use weft_api::types::{FlowsRequest, Service};
use weft_base::{duration, terminal};
use weft_model::LABEL_STACK;
use weft_policy::labels::ports_of_docker;
use weft_policy::suggest::{Suggestion, Suggestions};

use crate::args::PolicySuggestArgs;

pub(super) async fn run(
    client: &Client,
    args: PolicySuggestArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let mut services = client.services().await?;
    let mut networks = BTreeSet::from([None]);
    if let Some(stack) = &args.stack {
        services.retain(|it| it.labels.get(LABEL_STACK) == Some(stack));
        // A recording slows its network down, so other networks stay untouched.
        networks = services
            .iter()
            .flat_map(|it| &it.networks)
            .map(|it| Some(it.id.clone()))
            .collect();
        if networks.is_empty() {
            return Err(CliError::failed(format!(
                "no stack `{}` with an overlay network; 'docker stack ls' lists all stacks",
                stack.escape_debug()
            )));
        }
    }
    let (mut suggestions, endpoints) = (Suggestions::default(), client.endpoints().await?);
    services.retain(|it| !it.networks.is_empty());
    for service in &services {
        let members = endpoints
            .iter()
            .filter(|it| it.service.as_ref() == Some(&service.name));
        let ports = service
            .ports
            .iter()
            .map(|port| (port.protocol, port.target));
        suggestions.add_service(
            &service.name,
            ports.chain(members.flat_map(|it| ports_of_docker(&it.labels))),
        );
    }
    let (recorded, warnings) = record(client, networks, args.duration, &mut suggestions).await?;
    let recorded = duration::text(Duration::from_secs(recorded.as_secs()));
    writeln!(
        out,
        "# Recorded for {recorded}. These lists deny all connections that did not occur in that time."
    )?;
    for warning in warnings {
        writeln!(out, "# Warning: {}", terminal::line(&warning))?;
    }
    match &args.stack {
        Some(stack) => Ok(print_labels(stack, &services, &suggestions, out)?),
        None => Ok(print_commands(&suggestions.finish(str::to_owned), out)?),
    }
}

/// Adds flows until every network has been recorded for `wanted`. Returns that time, and all warnings.
async fn record(
    client: &Client,
    networks: BTreeSet<Option<String>>,
    wanted: Duration,
    suggestions: &mut Suggestions,
) -> Result<(Duration, BTreeSet<String>), CliError> {
    let mut streams = Vec::new();
    for (index, network) in networks.into_iter().enumerate() {
        let request = FlowsRequest {
            network,
            ..FlowsRequest::default()
        };
        let reports = client.flows(&request).await?.map(Some);
        streams.push(
            reports
                .chain(futures_util::stream::iter([None]))
                .map(move |report| (index, report))
                .boxed(),
        );
    }
    if io::stderr().is_terminal() {
        terminal::tell(&format!(
            "recording for {}; use the application meanwhile",
            duration::text(wanted)
        ));
    }
    let (started, mut warnings) = (Instant::now(), BTreeSet::new());
    let mut times = vec![Duration::ZERO; streams.len()];
    let mut reports = select_all(streams).take_until(Box::pin(tokio::signal::ctrl_c()));
    while let Some((index, report)) = reports.next().await {
        let report = report
            .ok_or_else(|| CliError::failed("the agent has stopped or left its cluster"))??;
        suggestions.add_flows(&report.flows, &report.denials);
        warnings.extend(report.warnings.iter().map(ToString::to_string));
        times[index] = started
            .elapsed()
            .max(Duration::from_millis(report.recorded_ms));
        if times.iter().all(|time| *time >= wanted) {
            break;
        }
    }
    Ok((times.into_iter().min().unwrap_or_default(), warnings))
}

/// Prints the labels as part of a stack file.
fn print_labels(
    stack: &str,
    services: &[Service],
    suggestions: &Suggestions,
    out: &mut dyn Write,
) -> io::Result<()> {
    let short = |name: &str| {
        let rest = name.strip_prefix(stack)?.strip_prefix('_')?;
        services
            .iter()
            .any(|it| it.name == name)
            .then(|| rest.to_owned())
    };
    // JSON's strings are valid in YAML. Compose expands `$`.
    let quoted = |entries: &[String]| serde_json::Value::from(entries.join(" ").replace('$', "$$"));
    writeln!(out, "services:")?;
    for suggestion in suggestions.finish(|name| short(name).unwrap_or_else(|| name.to_owned())) {
        if let Some(name) = short(&suggestion.name) {
            writeln!(out, "  {name}:\n    deploy:\n      labels:")?;
            writeln!(
                out,
                "        weft.allow-from: {}",
                quoted(&suggestion.allow_from)
            )?;
            writeln!(
                out,
                "        weft.allow-to: {}",
                quoted(&suggestion.allow_to)
            )?;
        }
    }
    Ok(())
}

/// Names, addresses and ports need no quotes in a shell.
fn print_commands(suggestions: &[Suggestion], out: &mut dyn Write) -> io::Result<()> {
    for suggestion in suggestions {
        let name = to_name(&suggestion.name).unwrap_or_default();
        write!(
            out,
            "weft policy create {name} --for {}",
            suggestion.selector
        )?;
        for (flag, entries) in [
            ("allow-from", &suggestion.allow_from),
            ("allow-to", &suggestion.allow_to),
        ] {
            entries
                .iter()
                .try_for_each(|entry| write!(out, " --{flag} {entry}"))?;
        }
        writeln!(out)?;
    }
    Ok(())
}
