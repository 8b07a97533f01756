//! Requests that stream for long, such as `exec`, `attach` and `logs`.
//!
//! The engine gets the head of such a request, and the data-plane process then copies all further bytes. So the
//! session outlives the agent, and the engine decides which HTTP it accepts. Only a session between two nodes needs their
//! agents.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use hyper::header::{CONNECTION, HeaderValue};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use weft_base::files;
use weft_base::session::{Marker, Session};
use weft_host::config::Config;

use super::call::{Answer, Call, Failure};
use super::{identity, proxy, remote};

/// Time for which a cut is remembered. Clients ask at once.
const CUT_MEMORY: Duration = Duration::from_hours(24);

/// A session whose request has reached the engine.
pub(super) struct Opened {
    engine: UnixStream,
    marker: Option<Marker>,
}

impl Opened {
    /// Returns when the session has ended, or the data-plane process has it.
    pub(super) async fn run(self, call: &Call, client: UnixStream) {
        let session = Session {
            client,
            engine: self.engine,
            marker: self.marker,
        };
        if call.remote.is_none() && call.manager.is_none() {
            return call.shared.backend.relay(session).await;
        }
        let _open = exec_of(call).map(|id| call.shared.execs.begin(id));
        session.run().await;
    }
}

pub(super) fn is_session(call: &Call) -> bool {
    matches!(
        call.route().1[..],
        ["exec", _, "start"]
            | [
                "containers",
                _,
                ..,
                "attach" | "ws" | "logs" | "wait" | "stats" | "export" | "archive"
            ]
            | ["images", .., "create" | "load" | "get" | "push"]
            | ["plugins", .., "create" | "pull" | "push" | "upgrade"]
            | ["build" | "session" | "grpc"]
    ) && call.route().0 != "DELETE"
}

/// Sends the head and the buffered input to the engine.
pub(super) async fn open(call: &Call, following: &[u8]) -> Answer<Opened> {
    let mut head = call.head.clone();
    // A further request on this connection would bypass weft.
    head.headers.insert(CONNECTION, last_request(call));
    if call.route().1 == ["build"]
        && let Some(copy) = identity::to_engine(&call.shared, call.parameter("networkmode")).await?
    {
        head.target = call.target_with("networkmode", &copy);
    }
    // The connection comes first, because a marker without a session would count as a cut.
    let (mut engine, marker) = match &call.remote {
        Some(task) => (
            remote::connect(&call.shared, task, || mark(call)).await?,
            None,
        ),
        None => (proxy::connect(call).await?, mark(call)?),
    };
    // An engine that refuses the request early still answers.
    let _ = engine
        .write_all(&[&head.encode(), following].concat())
        .await;
    Ok(Opened { engine, marker })
}

fn last_request(call: &Call) -> HeaderValue {
    let is_upgrade = call.head.headers.contains_key("upgrade");
    HeaderValue::from_static(if is_upgrade {
        "Upgrade, close"
    } else {
        "close"
    })
}

fn marker_path(config: &Config, id: &str) -> Option<PathBuf> {
    Marker::is_name(id).then(|| config.exec_markers().join(id))
}

fn exec_of(call: &Call) -> Option<&str> {
    match call.route().1[..] {
        ["exec", id, _] => Some(id),
        _ => None,
    }
}

/// Only the client's node keeps a marker.
fn mark(call: &Call) -> Answer<Option<Marker>> {
    let (config, id) = (
        &call.shared.config,
        exec_of(call).filter(|_| call.manager.is_none()),
    );
    let Some(path) = id.and_then(|id| marker_path(config, id)) else {
        return Ok(None);
    };
    let created = files::make_dir(&config.exec_markers()).and_then(|()| Marker::create(path));
    created.map_err(|error| {
        let dir = config.exec_markers();
        let message = format!("cannot record the session in {}: {error}", dir.display());
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    })
}

/// Reports a cut session as an error. Clients cannot detect the cut from the output or the engine's exit code.
pub(super) async fn inspect_exec(call: &Call, id: &str) -> Answer {
    if marker_path(&call.shared.config, id).is_some_and(|path| Marker::is_cut(&path)) {
        return Err(Failure::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the session was cut because a process of weft ended or the task's node was lost; its output is incomplete, and its command may still run",
        ));
    }
    proxy::pass(call, Bytes::new()).await
}

/// Removes the markers of old cuts.
pub(crate) fn forget_cuts(config: &Config) -> io::Result<()> {
    for path in Marker::list(&config.exec_markers()) {
        let age = path.metadata()?.modified()?.elapsed().unwrap_or_default();
        if age > CUT_MEMORY && Marker::is_cut(&path) {
            files::remove(&path)?;
        }
    }
    Ok(())
}
