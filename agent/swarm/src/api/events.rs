//! `/events`: the engine's, and on managers the cluster's.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use axum::response::IntoResponse;
use bytes::Bytes;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use weft_base::http::Lines;
use weft_docker::DRIVER;
use weft_engine::EngineError;
use weft_model::View;
use weft_tasks::filter::Filters;

use super::call::{Answer, Call, Chunks, streamed, unix_time};
use super::{identity, proxy};
use crate::shared::{ClusterEvents, Shared, now_ms};

const LONGEST_EVENT: usize = 1 << 20;
/// Silence after which the engine has sent all its past events.
const REPLAY_PAUSE: Duration = Duration::from_millis(100);

/// One client's stream.
struct Reader<'a> {
    shared: &'a Shared,
    filters: Filters,
    until: Option<Duration>,
    /// `None` while Docker is away.
    engine: Option<Lines>,
    cluster: watch::Receiver<ClusterEvents>,
    chunks: Chunks,
}

pub(super) async fn stream(call: &Call) -> Answer {
    let (shared, filters) = (
        call.shared.clone(),
        Filters::parse(call.parameter("filters"))?,
    );
    let [since, until] = ["since", "until"].map(|key| unix_time(call.parameter(key)));
    let cluster = shared.events.subscribe();
    // As in Docker, either limit asks for past events.
    let since = since.or(until.map(|_| Duration::ZERO));
    let (past, next) = {
        let kept = cluster.borrow();
        let events = kept.iter().map(|(_, line)| parse(line.as_bytes()));
        let past = events.filter(|event| since.is_some_and(|since| time_of(event) >= since));
        (
            past.collect(),
            kept.back().map_or(0, |(number, _)| number + 1),
        )
    };
    // The engine does not know the cluster's IDs.
    let mut of_engine = Filters(filters.0.clone());
    of_engine.0.remove("network");
    let target = call.short_target(&of_engine.to_json())?;
    let engine = match shared.unless_hung(shared.engine.stream(&target)).await {
        Err(EngineError::Refused { message }) => return Err(message.into()),
        Err(_) if shared.backend.workloads().is_none() => {
            // This node has only the engine's events. Unlike weft's own requests, a client's may start Docker.
            proxy::pass_to(call, "/_ping".to_owned(), Bytes::new()).await?;
            Some(shared.engine.stream(&target).await?)
        }
        opened => opened.ok(),
    };
    let body = streamed(&call.shared.readers, |chunks| async move {
        let mut reader = Reader {
            shared: &shared,
            filters,
            until,
            engine: engine.map(|body| Lines::new(body, LONGEST_EVENT)),
            cluster,
            chunks,
        };
        reader.replay(past).await;
        reader.follow(next).await
    })?;
    Ok(([("content-type", "application/json")], body).into_response())
}

impl Reader<'_> {
    /// Sends the cluster's past events in order with the engine's.
    async fn replay(&mut self, mut past: VecDeque<Value>) {
        while !past.is_empty() {
            let line = match &mut self.engine {
                Some(lines) => timeout(REPLAY_PAUSE, lines.next()).await.ok().flatten(),
                None => None,
            };
            let line = line.and_then(Result::ok);
            let limit = line
                .as_ref()
                .map_or(Duration::MAX, |it| time_of(&parse(it)));
            while let Some(event) = past.front().filter(|event| time_of(event) <= limit) {
                self.send_of_cluster(event).await;
                past.pop_front();
            }
            if let Some(line) = line {
                self.send_of_engine(line).await;
            }
        }
    }

    /// Sends events until the stream must end. `next` is the number of the cluster's next one.
    async fn follow(&mut self, mut next: u64) -> io::Result<()> {
        loop {
            tokio::select! {
                line = next_line(&mut self.engine, self.until) => match line? {
                    Some(line) => self.send_of_engine(line).await,
                    None => return Ok(()),
                },
                Ok(()) = self.cluster.changed() => {
                    let new = {
                        let kept = self.cluster.borrow_and_update();
                        Vec::from_iter(kept.iter().filter(|(number, _)| *number >= next).cloned())
                    };
                    for (number, line) in new {
                        if number != next {
                            return Err(io::Error::other("the client reads events too slowly"));
                        }
                        self.send_of_cluster(&parse(line.as_bytes())).await;
                        next += 1;
                    }
                }
            }
        }
    }

    async fn send_of_cluster(&mut self, event: &Value) {
        if passes(event, &self.filters) && self.until.is_none_or(|until| time_of(event) <= until) {
            let _ = self.chunks.send(format!("{event}\n").into_bytes()).await;
        }
    }

    async fn send_of_engine(&mut self, mut line: Vec<u8>) {
        let mut event = parse(&line);
        // Those of a real Swarm on this host name objects that this socket does not have.
        if event["scope"] == "swarm" {
            return;
        }
        if event["Type"] == "network" && event["Actor"]["Attributes"]["type"] == DRIVER {
            if !self
                .shared
                .plugin()
                .with_view(|view| translate(view, &mut event))
            {
                return;
            }
            line = format!("{event}\n").into_bytes();
        }
        if names_actor(&event, &self.filters, "network") {
            let _ = self.chunks.send(line).await;
        }
    }
}

/// Returns `None` when the stream must end.
async fn next_line(
    engine: &mut Option<Lines>,
    until: Option<Duration>,
) -> io::Result<Option<Vec<u8>>> {
    let Some(lines) = engine else {
        let now = Duration::from_millis(now_ms());
        sleep(until.unwrap_or(Duration::MAX).saturating_sub(now)).await;
        return Ok(None);
    };
    match lines.next().await {
        Some(Ok(line)) => Ok(Some(line)),
        None if !lines.is_cut() => Ok(None),
        _ => Err(io::Error::other("the engine's events were cut")),
    }
}

/// Gives the event of a copy the cluster's ID and name. Returns whether clients get it: copies come and go on their
/// own.
fn translate(view: &View, event: &mut Value) -> bool {
    let actor = &mut event["Actor"];
    let name = actor["Attributes"]["name"].as_str().unwrap_or_default();
    if let Some(row) = identity::by_copy_name(view, name) {
        actor["ID"] = row.id.to_string().into();
        actor["Attributes"]["name"] = identity::name_of(row).into();
        actor["Attributes"]["type"] = row.driver.to_string().into();
    }
    event["Action"] != "create" && event["Action"] != "destroy"
}

/// Applies all filters to an event of the cluster.
fn passes(event: &Value, filters: &Filters) -> bool {
    let has = |key, field| filters.exact(key, event[field].as_str().unwrap_or_default());
    let attributes = serde_json::from_value(event["Actor"]["Attributes"].clone());
    let attributes = attributes.unwrap_or_default();
    filters.0.keys().all(|key| match key.as_str() {
        "type" => has(key, "Type"),
        "event" => has(key, "Action"),
        "scope" => has(key, "scope"),
        "label" => filters.labels(key, &attributes),
        _ => event["Type"] == **key && names_actor(event, filters, key),
    })
}

/// Whether a filter is absent, or has the start of the ID or name of an event's object.
fn names_actor(event: &Value, filters: &Filters, key: &str) -> bool {
    let actor = &event["Actor"];
    let mut names = [&actor["ID"], &actor["Attributes"]["name"]].into_iter();
    names.any(|name| filters.prefix(key, name.as_str().unwrap_or_default()))
}

fn parse(line: &[u8]) -> Value {
    serde_json::from_slice(line).unwrap_or_default()
}

fn time_of(event: &Value) -> Duration {
    Duration::from_nanos(event["timeNano"].as_u64().unwrap_or_default())
}
