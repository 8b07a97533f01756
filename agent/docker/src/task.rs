//! Networks and endpoints for the containers of tasks.

use std::fmt;
use std::path::Path;
use std::str::FromStr;

use tokio::sync::Mutex;
use weft_api::name::{to_name, with_suffix};
use weft_api::plugin::{PluginBackend, new_labels};
use weft_api::types::AttachRequest;
use weft_engine::labels::{OWNER, TASK_ID, is_task};
use weft_engine::{Engine, EngineError, TIMEOUT};
use weft_model::{
    IdError, LABEL_DIGEST, LABEL_TASK, Labels, Network, NetworkId, ServiceId, TaskId, View,
};

use crate::call::MANAGED;
use crate::networks::{FOR_TASKS, Offer, weft_network};

const TASK_NETWORK_PREFIX: &str = "weft-";

/// Value of the driver option [`LABEL_TASK`], which makes an endpoint that of a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskOption {
    /// Its service.
    pub service: ServiceId,
    /// The task.
    pub task: TaskId,
    /// `SERVICE.SLOT.TASK`.
    pub name: String,
    /// Digest of its container's labels; `None` if an earlier release has created the container.
    pub digest: Option<String>,
}

impl fmt::Display for TaskOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.service, self.name)?;
        self.digest
            .iter()
            .try_for_each(|digest| write!(f, "/{digest}"))
    }
}

impl FromStr for TaskOption {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let (service, name) = text.split_once('/').ok_or(IdError)?;
        let (name, digest) = name.split_once('/').map_or((name, None), |(name, digest)| {
            (name, Some(digest.to_owned()))
        });
        let (_, task) = name.rsplit_once('.').ok_or(IdError)?;
        Ok(Self {
            service: service.parse()?,
            task: task.parse()?,
            name: name.to_owned(),
            digest,
        })
    }
}

impl TaskOption {
    /// Returns the request for its endpoint, so that one command assigns addresses, names and service.
    pub(crate) fn request(&self, view: &View, network: NetworkId) -> AttachRequest {
        let service = view
            .services
            .get(&self.service)
            .filter(|row| row.networks.iter().any(|on| on.network == network));
        AttachRequest {
            name: self
                .name
                .rsplit_once('.')
                .and_then(|(slot, task)| with_suffix(&to_name(slot)?, task)),
            aliases: vec![self.name.clone()],
            service: service.map(|row| row.id.to_string()),
            labels: new_labels(
                &Labels::new(),
                [
                    (LABEL_TASK, Some(&self.task.to_string())),
                    (LABEL_DIGEST, self.digest.as_ref()),
                ],
            ),
            ..AttachRequest::new(network.to_string())
        }
    }
}

/// Returns the name of a Docker network that connects tasks to a weft network. It creates one if the plugin offers none,
/// and beside a Swarm, which may need the name at any time.
pub async fn task_network(
    daemon: &dyn PluginBackend,
    engine: &Engine,
    row: &Network,
) -> Result<String, EngineError> {
    // Old versions of Docker would create the network twice.
    static TURN: Mutex<()> = Mutex::const_new(());
    let _turn = TURN.lock().await;
    let (own, internal) = (task_network_name(row.id), row.settings.internal);
    let has_swarm = daemon.with_view(|view| view.nodes.values().any(|node| !node.swarm.is_empty()));
    for name in [&row.name, &own].into_iter().skip(usize::from(has_swarm)) {
        match engine.network(name, TIMEOUT).await {
            Ok(found) if weft_network(&found) == Some(&row.name) && found.internal == internal => {
                return Ok(found.name);
            }
            Ok(_) | Err(EngineError::NotFound(_) | EngineError::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let mut request = Offer {
        name: row.name.clone(),
        internal,
    }
    .request();
    request["Name"] = own.as_str().into();
    request["Options"][MANAGED] = FOR_TASKS.into();
    engine.create_network(&request).await.map(|()| own)
}

/// Returns the name of the Docker network that [`task_network`] creates.
pub fn task_network_name(network: NetworkId) -> String {
    format!("{TASK_NETWORK_PREFIX}{network}")
}

/// The inverse of [`task_network_name`].
pub fn task_network_id(name: &str) -> Option<NetworkId> {
    name.strip_prefix(TASK_NETWORK_PREFIX)?.parse().ok()
}

/// Returns the task of a container that the agent with this run directory has created.
pub fn task_of(run_dir: &Path, name: &str, labels: &Labels) -> Option<TaskId> {
    let is_own = is_task(name, labels) && *labels.get(OWNER)? == run_dir.display().to_string();
    labels.get(TASK_ID)?.parse().ok().filter(|_| is_own)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::tests::labels;

    #[test]
    fn copy_of_a_task_is_no_task() {
        let id = TaskId::MIN.to_string();
        let labels = labels(&[(TASK_ID, &id), (OWNER, "/run/weft")]);
        let of = |dir, name: &str| task_of(Path::new(dir), name, &labels);
        assert_eq!(of("/run/weft", &format!("/web.1.{id}")), Some(TaskId::MIN));
        assert_eq!(of("/run/other", &format!("/web.1.{id}")), None);
        assert_eq!(of("/run/weft", &format!("/web.1.{id}-copy")), None);
        assert_eq!(of("/run/weft", "/copy"), None);
    }
}
