use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::pin::pin;
use std::time::Duration;

use nix::net::if_::if_nametoindex;
use tokio::time::{Instant, sleep, timeout_at};
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{ApiError, AttachRequest, Endpoint, ErrorCode, Kind};
use weft_base::backoff::Backoff;
use weft_base::terminal::tell;

use super::directory::Directory;
use super::error::RunError;
use super::files::HostsEntry;
use super::namespace::OWN_NETNS;
use super::run::format_port;
use super::signals::SignalStream;

/// Interval between checks for the interfaces; a check costs one system call per interface.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for detaching while a user or systemd waits. An agent that was not running removes endpoints without
/// a namespace when it starts.
const AWAITED_DETACH_LIMIT: Duration = Duration::from_secs(3);
const DETACH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// A container's endpoints, as returned by the agent.
#[derive(Debug)]
pub(super) struct Endpoints {
    client: Client,
    list: Vec<Endpoint>,
}

impl Endpoints {
    pub(super) fn new(client: Client) -> Self {
        Self {
            client,
            list: Vec::new(),
        }
    }

    pub(super) fn list(&self) -> &[Endpoint] {
        &self.list
    }

    pub(super) fn first_id(&self) -> Option<&str> {
        self.list.first().map(|endpoint| endpoint.id.as_str())
    }

    pub(super) fn hosts_entries(&self) -> Vec<HostsEntry> {
        hosts_entries(&self.list)
    }

    /// Attaches an endpoint. A first signal ends the wait only after the request has finished, so that the
    /// cleanup is complete; a second signal ends it at once.
    pub(super) async fn attach(
        &mut self,
        request: &AttachRequest,
        signals: &SignalStream,
    ) -> Result<(), RunError> {
        let mut interrupted = None;
        let client = self.client.clone();
        let mut reply = pin!(client.attach(request));
        let endpoint = loop {
            tokio::select! {
                reply = &mut reply => break reply?,
                arrival = signals.next() => {
                    let arrival = arrival
                        .map_err(|error| RunError::system("cannot read signals", error))?;
                    if arrival.ends() {
                        if interrupted.is_some() {
                            return Err(RunError::Interrupted(arrival.signal));
                        }
                        interrupted = Some(arrival.signal);
                    }
                }
            }
        };
        self.list.push(endpoint);
        match interrupted {
            Some(signal) => Err(RunError::Interrupted(signal)),
            None => Ok(()),
        }
    }

    /// Prints the host ports that the cluster chose for the service of these requests, if they left any
    /// choice.
    pub(super) async fn tell_chosen_ports(&self, requests: &[AttachRequest]) {
        let wanted = { requests.iter() }.filter_map(|request| request.publish.as_ref());
        let mut left_open = wanted
            .flat_map(|publish| &publish.ports)
            .filter(|port| port.published == 0)
            .map(|port| (port.target, port.protocol));
        let service = self.list.first().and_then(|first| first.service.as_ref());
        let (Some(_), Some(service)) = (left_open.next(), service) else {
            return;
        };
        // After an error, the user can still inspect the service.
        let Ok(service) = self.client.service(service).await else {
            return;
        };
        for port in &service.ports {
            tell(&format!("published {}", format_port(port)));
        }
    }

    /// Returns when all endpoints are gone, including those through which other containers joined this one's
    /// namespace.
    ///
    /// Asks the agent only while this process's namespace has no interface left, so the container survives
    /// while the agent is stopped or busy with a repair.
    pub(super) async fn until_detached(&self) {
        loop {
            sleep(WATCH_INTERVAL).await;
            let present = |endpoint: &Endpoint| if_nametoindex(endpoint.ifname.as_str()).is_ok();
            let detached = !self.list.iter().any(present) && self.all_gone().await;
            if detached && !self.has_guests().await {
                return;
            }
        }
    }

    async fn all_gone(&self) -> bool {
        for endpoint in &self.list {
            match self.client.endpoint(&endpoint.id).await {
                Err(error) if is_gone(&error) => {}
                _ => return false,
            }
        }
        true
    }

    async fn has_guests(&self) -> bool {
        let place = |path: &str| fs::metadata(path).map(|found| (found.dev(), found.ino()));
        let (Some(first), Ok(own)) = (self.list.first(), place(OWN_NETNS)) else {
            return false;
        };
        let all = match self.client.endpoints().await {
            Ok(all) => all,
            // Without a cluster there are no endpoints.
            Err(error) => return !is_gone(&error),
        };
        // The path of a host's namespace resolves to that of the process that opens it.
        let mut here =
            { all.iter() }.filter(|one| one.node_id == first.node_id && one.kind != Kind::Host);
        here.any(|one| place(&one.netns).is_ok_and(|place| place == own))
    }

    /// Detaches the remaining endpoints. Retries while the agent does not answer and the container's directory
    /// exists. `awaited` limits the retries to [`AWAITED_DETACH_LIMIT`], and a signal ends them.
    pub(super) async fn detach_all(
        &mut self,
        signals: &SignalStream,
        awaited: bool,
        directory: &Directory,
    ) {
        let mut left: Vec<String> = self
            .list
            .iter()
            .map(|endpoint| endpoint.id.clone())
            .collect();
        let mut detaching = pin!(self.detach(&mut left, awaited, directory));
        loop {
            tokio::select! {
                () = &mut detaching => break,
                arrival = signals.next() => {
                    if arrival.map_or(true, |arrival| arrival.ends()) {
                        break;
                    }
                }
            }
        }
    }

    async fn detach(&self, left: &mut Vec<String>, awaited: bool, directory: &Directory) {
        let deadline = Instant::now() + AWAITED_DETACH_LIMIT;
        let mut backoff = DETACH_BACKOFF.first;
        loop {
            let attempt = self.detach_once(left);
            let last = if awaited {
                timeout_at(deadline, attempt).await.unwrap_or_default()
            } else {
                attempt.await
            };
            if left.is_empty() || !directory.exists() {
                return;
            }
            if awaited && Instant::now() + backoff >= deadline {
                let reason = last.map_or_else(|| "no response".to_owned(), |e| e.to_string());
                tell(&format!(
                    "cannot remove the endpoint, leaving it to the agent: {reason}"
                ));
                return;
            }
            sleep(backoff).await;
            backoff = DETACH_BACKOFF.after(backoff);
        }
    }

    /// Detaches endpoints and removes them from `left`. Returns the last error, if any endpoint remains.
    async fn detach_once(&self, left: &mut Vec<String>) -> Option<CliError> {
        let mut failure = None;
        let mut kept = 0;
        while let Some(id) = left.get(kept) {
            // No draining: the processes that used the flows have ended.
            match self.client.detach(id, true).await {
                Err(error) if !is_gone(&error) => {
                    failure = Some(error);
                    kept += 1;
                }
                _ => {
                    left.remove(kept);
                }
            }
        }
        failure
    }
}

/// Returns the lines of `/etc/hosts` for these endpoints.
pub(super) fn hosts_entries(endpoints: &[Endpoint]) -> Vec<HostsEntry> {
    endpoints
        .iter()
        .flat_map(|endpoint| {
            let mut names = vec![
                endpoint.name.clone(),
                format!("{}.{}", endpoint.name, endpoint.network),
            ];
            names.extend(endpoint.aliases.iter().cloned());
            endpoint.addresses().map(move |address| HostsEntry {
                address,
                names: names.clone(),
            })
        })
        .collect()
}

/// Whether the error means that the endpoint does not exist, rather than that its state is unknown.
fn is_gone(error: &CliError) -> bool {
    let gone = [ErrorCode::NotFound, ErrorCode::NotMember];
    matches!(error, CliError::Api(ApiError { code, .. }) if gone.contains(code))
}
