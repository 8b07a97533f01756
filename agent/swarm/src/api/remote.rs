//! Carries one request about a task's container to its node, as the bytes of an HTTP connection.

use std::sync::Arc;

use hyper::StatusCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::sleep;
use weft_base::files;
use weft_base::session::{Marker, hung_up};
use weft_model::NodeId;
use weft_model::topic::Topic;
use weft_tasks::plan::LOST_AFTER;

use super::call::{Answer, Failure};
use crate::execs::Remote;
use crate::feed;
use crate::pipe::Pipe;
use crate::shared::{REMOTE_REQUESTS, Shared};

/// Largest window in each direction: 140 Mbit/s with a round trip of 30 ms.
pub(super) const WINDOW: usize = 512 << 10;
const READ_BYTES: usize = 64 << 10;

/// Returns a connection to the API of a task's node. `mark` is called once the node has accepted it; its marker remains if
/// the connection is cut.
pub(super) async fn connect(
    shared: &Arc<Shared>,
    remote: &Remote,
    mark: impl FnOnce() -> Answer<Option<Marker>>,
) -> Answer<UnixStream> {
    let place = shared.remote_requests.clone().try_acquire_owned().map_err(|_| {
        let message = format!("this manager has {REMOTE_REQUESTS} of {REMOTE_REQUESTS} open requests to other nodes; end some, or use another manager");
        Failure::new(StatusCode::TOO_MANY_REQUESTS, message)
    })?;
    let request = (Topic::Container, feed::encode(&remote.task)?);
    let opened = Pipe::open(shared, remote.node, request, WINDOW).await;
    let pipe = opened.map_err(|why| unreachable(shared, remote, why))?;
    let (near, far) = UnixStream::pair().map_err(|why| unreachable(shared, remote, why))?;
    let marker = mark()?;
    let loss = lost(shared.clone(), remote.node);
    weft_base::task::spawn(async move {
        bridge(pipe, far, marker, loss).await;
        drop(place);
    });
    Ok(near)
}

/// Returns when a node has been down for so long that its tasks move.
async fn lost(shared: Arc<Shared>, node: NodeId) {
    // It has just answered, even if it still counts as lost.
    sleep(LOST_AFTER).await;
    let mut changed = shared.changed.subscribe();
    let is_lost = || shared.check_up(node).is_err() && shared.is_lost(node);
    while !is_lost() && changed.changed().await.is_ok() {}
}

pub(super) fn unreachable(
    shared: &Shared,
    remote: &Remote,
    why: impl std::fmt::Display,
) -> Failure {
    let (task, node) = (&remote.name, shared.name_of(remote.node));
    let message = format!("cannot reach task {task} on node {node}: {why}");
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, message)
}

/// Copies between a pipe and a local connection, until both directions have ended or either side is gone.
pub(super) async fn bridge(
    mut pipe: Pipe,
    mut stream: UnixStream,
    marker: Option<Marker>,
    loss: impl Future<Output = ()>,
) {
    let unmark = || {
        if let Some(marker) = &marker {
            let _ = files::remove(&marker.path);
        }
    };
    let (mut input, mut output) = stream.split();
    let sending = async {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(length @ 1..) = input.read(&mut buffer).await {
            if pipe.writer.write(&buffer[..length]).await.is_err() {
                // The peer's last output may be queued. The reader detects a cut.
                return std::future::pending().await;
            }
        }
        pipe.writer.finish().await;
        hung_up(input.as_ref()).await;
        // The local side has left by itself, which is no cut.
        unmark();
    };
    let receiving = async {
        while let Some(part) = pipe.reader.read().await? {
            // A program may end without reading its input. Its output must still arrive.
            let _ = output.write_all(&part).await;
        }
        // Before the client sees the end and asks for the result.
        unmark();
        let _ = output.shutdown().await;
        pipe.reader.read().await
    };
    tokio::select! {
        () = sending => {}
        _ = receiving => {}
        () = loss => {}
    }
    // Unlocks a remaining marker, again before the client sees the end.
    drop(marker);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipe::tests::pair;

    #[tokio::test]
    async fn only_a_lost_peer_counts_as_a_cut() {
        for is_finished in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("exec");
            let ((near, mut node), (mut client, far)) = (pair(), UnixStream::pair().unwrap());
            tokio::spawn(bridge(
                near,
                far,
                Marker::create(path.clone()).unwrap(),
                std::future::pending(),
            ));
            client.write_all(b"in").await.unwrap();
            client.shutdown().await.unwrap();
            assert_eq!(node.reader.read().await, Ok(Some("in".into())));
            assert_eq!(node.reader.read().await, Ok(None));
            node.writer.write(b"out").await.unwrap();
            if is_finished {
                node.writer.finish().await;
            }
            drop(node);
            let mut output = String::new();
            client.read_to_string(&mut output).await.unwrap();
            assert_eq!(
                (output.as_str(), Marker::is_cut(&path)),
                ("out", !is_finished)
            );
        }
    }
}
