//! The agent's end of a capture's child process. All calls block.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedSemaphorePermit;
use tracing::info;
use weft_api::types::CaptureRequest;
use weft_model::EndpointId;
use weft_overlay::fast::FastPathWatch;

use super::child::{CaptureJob, CaptureSource, CaptureStart, PacketBatch};
use super::{SOURCES_MAX, too_many};
use crate::{Observer, place};

/// A request to a node.
#[derive(Serialize, Deserialize)]
pub(crate) enum CaptureStep {
    /// Starts a capture.
    Capture(CaptureOrder),
    /// Returns the next packets.
    Packets,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct CaptureOrder {
    pub(super) request: CaptureRequest,
    pub(super) duration: Duration,
    pub(super) sources: Vec<CaptureSource>,
}

pub(crate) struct CaptureProcess {
    child: Child,
    output: BufReader<ChildStdout>,
    endpoints: Vec<EndpointId>,
    _pauses: Vec<FastPathWatch>,
    _permit: OwnedSemaphorePermit,
}

impl CaptureProcess {
    pub(crate) fn start(observer: &Observer, order: CaptureOrder) -> Result<(Self, CaptureStart)> {
        let count = order.sources.len();
        ensure!(
            count <= SOURCES_MAX,
            "{count} containers exceed the limit of {SOURCES_MAX} per node; capture one service"
        );
        let permit = observer
            .state
            .captures
            .clone()
            .try_acquire_owned()
            .map_err(|_| anyhow!(too_many()))?;
        let endpoints: Vec<_> = order.sources.iter().map(|it| it.endpoint).collect();
        let networks: BTreeSet<_> = observer.plugin().with_view(|view| {
            let rows = endpoints.iter().filter_map(|id| view.endpoints.get(id));
            rows.map(|row| row.network).collect()
        });
        let pauses = networks.into_iter().map(|id| observer.pause_fast_path(id));
        let pauses = pauses.collect();
        let attachments = endpoints
            .iter()
            .map(|id| place::attachment(observer.plugin(), *id).ok());
        let sources = order.sources.into_iter().zip(attachments).collect();
        let job = CaptureJob {
            request: order.request,
            duration: order.duration,
            sources,
        };
        info!(containers = count, "capturing packets");
        let mut command = Command::new("/proc/self/exe");
        command
            .arg0("weft")
            .args(["internal", "capture"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = command
            .spawn()
            .context("cannot start the capture's process")?;
        let (input, output) = child
            .stdin
            .take()
            .zip(child.stdout.take())
            .context("the process has no pipes")?;
        let mut process = Self {
            child,
            output: BufReader::new(output),
            endpoints,
            _pauses: pauses,
            _permit: permit,
        };
        serde_json::to_writer(std::io::BufWriter::new(input), &job)?;
        let start = process.line()?;
        Ok((process, start))
    }

    pub(crate) fn batch(&mut self, observer: &Observer) -> Result<PacketBatch> {
        let any_runs = observer.plugin().with_view(|view| {
            self.endpoints
                .iter()
                .any(|id| view.endpoints.contains_key(id))
        });
        let mut batch: PacketBatch = self.line()?;
        batch.is_last |= !any_runs && batch.packets.get() == "[]";
        Ok(batch)
    }

    fn line<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        serde_json::from_str(&line)
            .map_err(|_| anyhow!("the capture's process has failed; see the agent's log"))
    }
}

impl Drop for CaptureProcess {
    fn drop(&mut self) {
        // It may have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
