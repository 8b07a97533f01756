use std::io::{IsTerminal, Write};

use futures_util::StreamExt;
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{
    ErrorCode, Event, EventAction, EventObject, EventType, HistoryQuery, Role, Service, WaitRequest,
};
use weft_base::terminal;

use super::read::json_line;
use crate::args::{EventsArgs, Format, WaitArgs};

pub(super) async fn wait(client: &Client, args: WaitArgs) -> Result<(), CliError> {
    let request = WaitRequest {
        revision: args.revision(),
        endpoint: args.endpoint().map(str::to_owned),
        service: args.service().map(str::to_owned),
        timeout_ms: Some(u64::try_from(args.timeout.as_millis()).unwrap_or(u64::MAX)),
    };
    client.wait(&request).await.map(|_| ())
}

/// Prints events until the agent ends or the output is closed.
pub(super) async fn events(
    client: &Client,
    args: EventsArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    if let Some(name) = &args.name
        && is_unknown(client, name).await
    {
        terminal::warn(&format!(
            "no node, network, service, endpoint or task is called `{}` now; only a former or future one can match",
            name.escape_debug()
        ));
    }
    let is_history = args.since.or(args.until).is_some();
    let mut events = if is_history {
        let query = HistoryQuery {
            since_ms: args.since.unwrap_or_default(),
            until_ms: args.until,
        };
        let events = client.history(query).await?;
        if client.status().await?.role == Some(Role::Worker) {
            terminal::warn(
                "a worker records no tasks and only its own endpoints; a manager has all events",
            );
        }
        events
    } else {
        client.events().await?
    };
    while let Some(event) = events.next().await.transpose()? {
        match args.output.format {
            _ if !is_selected(&args, &event) => {}
            Format::Json => json_line(&event, out)?,
            Format::Table if is_history => writeln!(out, "{}", terminal::line(&record(&event)))?,
            Format::Table => writeln!(out, "{}", terminal::line(&sentence(&event)))?,
        }
        out.flush()?;
    }
    if args
        .until
        .is_some_and(|until| until <= weft_host::facts::now_ms())
    {
        return Ok(());
    }
    Err(CliError::failed("the agent stopped"))
}

/// Whether the cluster certainly has no object of this name or ID.
async fn is_unknown(client: &Client, name: &str) -> bool {
    fn is_absent<T>(answer: Result<T, CliError>) -> bool {
        matches!(answer, Err(CliError::Api(error)) if error.code == ErrorCode::NotFound)
    }
    // A task without a container has no endpoint.
    let has_task = |service: Service| {
        let mut tasks = service.workload.iter().flat_map(|it| &it.tasks);
        tasks.any(|task| task.id == name || task.name.eq_ignore_ascii_case(name))
    };
    is_absent(client.service(name).await)
        && is_absent(client.node(name).await)
        && is_absent(client.network(name).await)
        && is_absent(client.endpoint(name).await)
        && (client.services().await).is_ok_and(|all| !all.into_iter().any(has_task))
}

/// Gaps concern every selection.
fn is_selected(args: &EventsArgs, event: &Event) -> bool {
    let on_network =
        |name: &Option<String>| Some(format!("{}.{}", name.as_ref()?, event.network.as_ref()?));
    let qualified = [on_network(&event.name), on_network(&event.task)];
    let mut names = [
        &event.name,
        &event.task,
        &event.node,
        &event.service,
        &event.network,
    ]
    .into_iter()
    .chain(&qualified)
    .flatten()
    .chain([&event.id]);
    let has_name = args
        .name
        .as_ref()
        .is_none_or(|wanted| names.any(|name| name.eq_ignore_ascii_case(wanted)));
    event.action == EventAction::Resync
        || (has_name && (args.types.is_empty() || args.types.contains(&event.object_type)))
}

/// Formats a recorded event, for example `2026-01-31T08:00:00.000Z node h2 changed: status ready -> down`.
fn record(event: &Event) -> String {
    let (time, details) = (
        event.time.as_deref().unwrap_or_default(),
        details(event, ""),
    );
    if event.action == EventAction::Resync {
        return format!("{time} gap: {details}");
    }
    let (kind, action) = words(event);
    let name = event.task.as_ref().or(event.name.as_ref());
    let mut name = name.unwrap_or(&event.id).clone();
    name.extend(event.network.iter().map(|network| format!(".{network}")));
    let mut text = format!("{time} {kind} {name} {action}");
    text.extend(
        event
            .node
            .iter()
            .filter(|_| event.object_type != EventType::Node)
            .map(|node| format!(" on {node}")),
    );
    if details.is_empty() {
        text
    } else {
        format!("{text}: {details}")
    }
}

/// Formats an event, for example `4711 endpoint api.web changed: ready at 10.0.1.2 on h2`. Scripts read these
/// lines, so only a terminal also gets the time and the changes.
fn sentence(event: &Event) -> String {
    let ((kind, action), (name, state)) = (words(event), describe(event));
    let mut text = format!("{} {kind} {name} {action}{state}", event.revision);
    if let Some(time) = &event.time
        && std::io::stdout().is_terminal()
    {
        let details = if event.action == EventAction::Created {
            String::new()
        } else {
            details(event, &state)
        };
        text += &format!(" [{}]", format!("{time} {details}").trim_end());
    }
    text
}

/// Lists the changed fields, and the reason unless `shown` contains it.
fn details(event: &Event, shown: &str) -> String {
    let changes = event.changes.iter().map(|change| {
        let [old, new] = [&change.old, &change.new].map(|value| value.as_deref().unwrap_or("none"));
        match event.action {
            EventAction::Created => format!("{} {new}", change.field),
            EventAction::Removed => format!("{} {old}", change.field),
            _ => format!("{} {old} -> {new}", change.field),
        }
    });
    let reason = event
        .reason
        .clone()
        .filter(|reason| !shown.contains(reason));
    changes.chain(reason).collect::<Vec<_>>().join("; ")
}

fn words(event: &Event) -> (&'static str, &'static str) {
    let kind = match event.object_type {
        EventType::Cluster => "cluster",
        EventType::Node => "node",
        EventType::Network => "network",
        EventType::Endpoint => "endpoint",
        EventType::Service => "service",
        EventType::Task => "task",
    };
    let action = match event.action {
        EventAction::Created => "created",
        EventAction::Changed => "changed",
        EventAction::Removed => "removed",
        EventAction::Warning => "warning",
        EventAction::Cleared => "warning cleared",
        EventAction::Repaired => "repaired",
        EventAction::Resync => "needs a full read: events were lost",
    };
    (kind, action)
}

/// Returns the name of an event's object, and the end of its sentence.
fn describe(event: &Event) -> (String, String) {
    match &event.object {
        Some(EventObject::Node(node)) => (
            node.name.clone(),
            format!(": {} {} at {}", node.status, node.role, node.addr),
        ),
        Some(EventObject::Network(network)) => {
            let subnets: Vec<_> = network.subnets.iter().map(|s| s.cidr.to_string()).collect();
            let kind = match network.vni {
                Some(vni) => format!("VNI {vni}"),
                None => network.driver.clone(),
            };
            let detail = format!(": {kind}, {}", subnets.join(", "));
            (network.name.clone(), detail)
        }
        Some(EventObject::Endpoint(endpoint)) => {
            let member = match (&endpoint.service, endpoint.backend) {
                (Some(service), Some(state)) => {
                    let why = endpoint.backend_error.as_ref();
                    let why = why.map_or_else(String::new, |why| format!(" ({why})"));
                    format!(", {state} for service {service}{why}")
                }
                _ => String::new(),
            };
            let notice = endpoint.notice.as_ref();
            let notice = notice.map_or_else(String::new, |notice| format!("; {notice}"));
            let detail = format!(
                ": {} at {} on {}{member}{notice}",
                endpoint.state,
                endpoint.address_text(),
                endpoint.node
            );
            (format!("{}.{}", endpoint.name, endpoint.network), detail)
        }
        Some(EventObject::Service(service)) => {
            let (ready, all) = (service.ready(), service.endpoints.len());
            let detail = format!(
                ": {} {}, {ready} of {all} endpoints ready",
                service.mode, service.scheduler
            );
            (service.name.clone(), detail)
        }
        Some(EventObject::Task(task)) => {
            let mut detail = format!(": {} is {}", task.id, task.state);
            detail.extend(task.node.iter().map(|node| format!(" on {node}")));
            detail += &format!(", desired {}", task.desired);
            detail.extend(task.reason.iter().map(|reason| format!("; {reason}")));
            (task.name.clone(), detail)
        }
        Some(EventObject::Warning(warning)) => (
            event.name.clone().unwrap_or_else(|| event.id.clone()),
            format!(": {}", warning.message),
        ),
        None => (
            event.name.clone().unwrap_or_else(|| event.id.clone()),
            String::new(),
        ),
    }
}
