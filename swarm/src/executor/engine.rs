//! Follows this host's Docker: its description, and events about the containers of tasks.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use weft_engine::{EngineError, TIMEOUT};
use weft_model::limits::ENGINE_BYTES;
use weft_model::workload::EngineInfo;
use weft_tasks::container::TASK_ID;

use super::Executor;

/// Time for a starting agent to connect to Docker, before Docker counts as down.
const FIRST_CONTACT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(500);

impl Executor {
    pub(super) async fn follow_engine(&self) {
        // The plugin looks for Docker already, and tasks cannot use networks without it.
        let mut plugin = self.shared.backend.docker_report().subscribe();
        loop {
            self.shared.backend.state_received().await.ok();
            let is_connected = timeout(
                FIRST_CONTACT,
                plugin.wait_for(|report| report.revision.is_some()),
            )
            .await
            .is_ok();
            if is_connected && let Err(error) = self.session().await {
                debug!(%error, "cannot follow Docker for tasks");
            }
            self.engine.send_replace(Some(EngineInfo::default()));
            self.wake_all();
            sleep(RETRY).await;
            let _ = plugin.wait_for(|report| report.revision.is_some()).await;
        }
    }

    /// Returns when Docker stops.
    async fn session(&self) -> Result<(), EngineError> {
        let filters = json!({
            "type": ["container", "volume", "plugin", "daemon"],
            "event": ["create", "destroy", "start", "die", "health_status", "enable", "disable", "reload"],
        });
        let mut events = self.shared.engine.events_of(&filters).await?;
        let outdated = Notify::new();
        self.wake_all();
        self.untidy.notify_one();
        let dispatch = async {
            while let Some(event) = events.next().await {
                let task = event
                    .actor
                    .attributes
                    .get(TASK_ID)
                    .and_then(|id| id.parse().ok());
                match task {
                    Some(task) if !self.wake(task) => self.untidy.notify_one(),
                    None if event.of != "container"
                        && !is_anonymous(&event.actor.id, &event.of) =>
                    {
                        outdated.notify_one()
                    }
                    _ => {}
                }
            }
        };
        let describe = async {
            loop {
                match self.describe().await {
                    Ok(info) => {
                        self.engine.send_replace(Some(info));
                        outdated.notified().await;
                    }
                    Err(_) => sleep(RETRY).await,
                }
            }
        };
        tokio::select! {
            () = dispatch => Ok(()),
            never = describe => never,
        }
    }

    async fn describe(&self) -> Result<EngineInfo, EngineError> {
        let get = |path| self.shared.engine.get::<Value>(path, TIMEOUT);
        let (info, plugins, volumes) = tokio::join!(get("/info"), get("/plugins"), get("/volumes"));
        let described = description(
            &info?,
            &plugins.unwrap_or_default(),
            &volumes.unwrap_or_default(),
        );
        Ok(EngineInfo {
            is_up: self.shared.config.docker.tasks,
            ..described
        })
    }
}

fn is_anonymous(name: &str, kind: &str) -> bool {
    kind == "volume" && name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn description(info: &Value, plugins: &Value, volumes: &Value) -> EngineInfo {
    fn items(list: &Value) -> impl Iterator<Item = &Value> {
        list.as_array().into_iter().flatten()
    }
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let labels = items(&info["Labels"]).filter_map(|label| label.as_str()?.split_once('='));
    let drivers = [("Volume", "volumedriver"), ("Log", "logdriver")]
        .into_iter()
        .flat_map(|(kind, interface)| {
            let installed = items(plugins).filter(move |plugin| {
                plugin["Enabled"] == true
                    && plugin["Config"]["Interface"]["Types"]
                        .to_string()
                        .contains(interface)
            });
            let names =
                items(&info["Plugins"][kind]).chain(installed.map(|plugin| &plugin["Name"]));
            names.map(move |name| (kind.to_owned(), text(name)))
        });
    let local = items(&volumes["Volumes"]).filter(|volume| volume["Driver"] == "local");
    let mut volumes: std::collections::BTreeSet<_> = local
        .map(|volume| text(&volume["Name"]))
        .filter(|name| !is_anonymous(name, "volume"))
        .collect();
    let (count, mut bytes) = (volumes.len(), 0);
    volumes.retain(|name| {
        bytes += name.len() + 1;
        bytes <= ENGINE_BYTES / 2
    });
    if volumes.len() < count {
        warn!(
            count,
            reported = volumes.len(),
            "too many volumes; new services prefer this node only for some"
        );
    }
    EngineInfo {
        is_up: true,
        version: text(&info["ServerVersion"]),
        architecture: text(&info["Architecture"]),
        nano_cpus: info["NCPU"]
            .as_u64()
            .unwrap_or_default()
            .saturating_mul(1_000_000_000),
        memory: info["MemTotal"].as_u64().unwrap_or_default(),
        labels: labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
        plugins: drivers.collect(),
        volumes,
    }
}
