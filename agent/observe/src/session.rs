//! One node's part of a trace, a recording or a capture.

use anyhow::{Context, Result};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use crate::capture::{CaptureProcess, CaptureStep};
use crate::flows::{FlowQuery, Watcher};
use crate::requests::RequestStep;
use crate::survey::SurveyStep;
use crate::trace::{ArmedTrace, SendResult, TraceStep};
use crate::{Channel, Observer, PolicyQuery};

/// A request in JSON, which lets later versions add fields. Each response is a `Result` with a message as its error.
#[derive(Deserialize)]
#[serde(untagged)]
enum SessionRequest {
    Trace(TraceStep),
    Capture(CaptureStep),
    Policy(PolicyQuery),
    Requests(RequestStep),
    Survey(SurveyStep),
    /// Records flows until the session ends, and returns their totals.
    Flows(FlowQuery),
}

/// Answers the requests of one client, and owns its kernel objects.
pub struct Session {
    observer: Observer,
    resources: Resources,
}

#[derive(Default)]
struct Resources {
    trace: Option<ArmedTrace>,
    watcher: Option<Watcher>,
    capture: Option<CaptureProcess>,
}

impl Session {
    /// Opens a session for an authorised client.
    pub fn new(observer: Observer) -> Self {
        Self {
            observer,
            resources: Resources::default(),
        }
    }
}

impl Channel for Session {
    fn exchange(&mut self, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        let (observer, mut resources) =
            (self.observer.clone(), std::mem::take(&mut self.resources));
        let work = move || (resources.answer(&observer, &request), resources);
        Box::pin(async {
            let response;
            (response, self.resources) = tokio::task::spawn_blocking(work).await?;
            response.or_else(|error| Ok(serde_json::to_vec(&Err::<(), _>(format!("{error:#}")))?))
        })
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let resources = std::mem::take(&mut self.resources);
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn_blocking(|| drop(resources));
        }
    }
}

impl Resources {
    fn answer(&mut self, observer: &Observer, request: &[u8]) -> Result<Vec<u8>> {
        const UNARMED: &str = "no trace has been started";
        match serde_json::from_slice(request)
            .context("its version of weft does not support this request")?
        {
            SessionRequest::Trace(TraceStep::Arm(spec, places)) => {
                let (trace, warnings) = ArmedTrace::new(observer, spec, &places)?;
                self.trace = Some(trace);
                success(warnings)
            }
            SessionRequest::Trace(TraceStep::Send(from, to, limit)) => success(
                self.trace
                    .as_mut()
                    .context(UNARMED)?
                    .send(from, to, limit)?,
            ),
            SessionRequest::Trace(TraceStep::Await) => {
                success(self.trace.as_mut().context(UNARMED)?.await_client()?)
            }
            SessionRequest::Trace(TraceStep::Collect(sequence)) => {
                success(self.trace.take().context(UNARMED)?.collect(sequence)?)
            }
            SessionRequest::Trace(TraceStep::Attempt(attempt, slot, limit)) => {
                success(SendResult::of_attempt(observer, *attempt, slot, limit)?)
            }
            SessionRequest::Requests(RequestStep::Greet) => success(()),
            SessionRequest::Requests(RequestStep::TestRequests) => {
                success(Handle::current().block_on(observer.test_own_requests()))
            }
            SessionRequest::Survey(SurveyStep::Survey) => success(observer.own_survey()?),
            SessionRequest::Policy(query) => success(observer.own_policy_effects(&query)?),
            SessionRequest::Flows(query) => {
                let watcher = self
                    .watcher
                    .get_or_insert_with(|| Watcher::new(observer, query.network));
                success(watcher.read(&query))
            }
            SessionRequest::Capture(CaptureStep::Capture(order)) => {
                let (process, opened) = CaptureProcess::start(observer, order)?;
                self.capture = Some(process);
                success(opened)
            }
            SessionRequest::Capture(CaptureStep::Packets) => success(
                self.capture
                    .as_mut()
                    .context("no capture has been started")?
                    .batch(observer)?,
            ),
        }
    }
}

fn success(value: impl Serialize) -> Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Ok::<_, ()>(value))?)
}
