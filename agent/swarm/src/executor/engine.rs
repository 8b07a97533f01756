//! Follows this host's Docker: its description, and events about the containers of tasks.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use weft_engine::labels::TASK_ID;
use weft_engine::objects::Volumes;
use weft_engine::objects::items;
use weft_engine::{EngineError, TIMEOUT};
use weft_model::limits::ENGINE_BYTES;
use weft_model::workload::EngineInfo;
use weft_tasks::volumes::is_anonymous;

use super::Executor;
use super::transfers::remove_leftovers;
use crate::shared::now_ms;
use crate::storage::is_remote;

/// Time for a starting agent to connect to Docker, before Docker counts as down.
const FIRST_CONTACT: Duration = Duration::from_secs(5);
pub(super) const RETRY: Duration = Duration::from_millis(500);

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
            // It may return with another data directory.
            self.sightings.send_modify(BTreeMap::clear);
            self.wake_all();
            sleep(RETRY).await;
            let _ = plugin.wait_for(|report| report.revision.is_some()).await;
        }
    }

    /// Returns when Docker stops.
    async fn session(&self) -> Result<(), EngineError> {
        let filters = json!({
            "type": ["container", "volume", "plugin", "daemon", "image"],
            "event": [
                "create", "destroy", "start", "die", "health_status", "enable", "disable", "reload",
                "pause", "unpause",
                "tag", "load", "pull", "push",
            ],
        });
        let mut events = self.shared.engine.events_of(&filters).await?;
        let outdated = Notify::new();
        self.wake_all();
        self.sweep_due.notify_one();
        self.shared.image_names.begin_events(now_ms());
        self.shared.transfers.cleanup_due.notify_one();
        let dispatch = async {
            while let Some(event) = events.next().await {
                if event.of == "image" {
                    self.shared.image_names.note(&event, now_ms());
                    continue;
                }
                if matches!(event.action.as_str(), "start" | "die") {
                    self.container_changes.fetch_add(1, Ordering::Relaxed);
                }
                let task = event
                    .actor
                    .attributes
                    .get(TASK_ID)
                    .and_then(|id| id.parse().ok());
                match task {
                    Some(task) if !self.wake(task) => self.sweep_due.notify_one(),
                    None if event.of != "container"
                        && !(event.of == "volume" && self.is_temporary(&event.actor.id)) =>
                    {
                        outdated.notify_one();
                        self.shared.storage_changed.notify_one();
                    }
                    _ => {}
                }
            }
        };
        let describe = async {
            loop {
                match self.describe().await {
                    Ok((info, is_complete)) => {
                        self.engine.send_replace(Some(info));
                        if is_complete {
                            outdated.notified().await;
                        } else {
                            sleep(RETRY).await;
                        }
                    }
                    Err(_) => sleep(RETRY).await,
                }
            }
        };
        tokio::select! {
            () = dispatch => Ok(()),
            never = describe => never,
            never = remove_leftovers(&self.shared, self.assignment.subscribe()) => match never {},
            never = self.follow_storage() => match never {},
        }
    }

    /// Whether a volume is an anonymous one that holds no data of the cluster.
    fn is_temporary(&self, volume: &str) -> bool {
        let assignment = self.assignment();
        is_anonymous(volume)
            && assignment.is_none_or(|assignment| !assignment.watched.contains_key(volume))
    }

    /// Also returns whether Docker has listed its volumes and plugins.
    async fn describe(&self) -> Result<(EngineInfo, bool), EngineError> {
        let get = |path| self.shared.engine.get::<Value>(path, TIMEOUT);
        let volumes = self.shared.engine.get("/volumes", TIMEOUT);
        let (info, plugins, volumes) = tokio::join!(get("/info"), get("/plugins"), volumes);
        let has_plugins = !matches!(
            plugins,
            Err(EngineError::TimedOut(_) | EngineError::Unreachable(_))
        );
        let mut described = description(&info?, &plugins.unwrap_or_default());
        described.is_up = self.shared.config.docker.tasks;
        let known = self.assignment().and_then(|it| it.engine.clone());
        match (volumes, known.filter(|known| known.id == described.id)) {
            (Ok(volumes), _) => {
                add_volumes(&mut described, &volumes);
                Ok((described, has_plugins))
            }
            // Docker asks every volume plugin, and one may hang. An empty list would mean that all volumes were deleted.
            (Err(EngineError::TimedOut(_)), Some(known)) => {
                described.volumes.clone_from(&known.volumes);
                described.remote_volumes.clone_from(&known.remote_volumes);
                described.omits_volumes = true;
                Ok((described, false))
            }
            (Err(error), _) => Err(error),
        }
    }
}

/// Adds as many named volumes as a report can hold.
fn add_volumes(info: &mut EngineInfo, listed: &Volumes) {
    let mut named: Vec<_> = listed
        .volumes
        .iter()
        .filter(|it| !is_anonymous(&it.name))
        .collect();
    named.sort_by_key(|volume| (is_remote(volume), &volume.name));
    let mut bytes = 0;
    for volume in &named {
        let is_remote = is_remote(volume);
        bytes += (volume.name.len() + 1) * (1 + usize::from(is_remote));
        if bytes > ENGINE_BYTES / 2 {
            break;
        }
        info.volumes.insert(volume.name.clone());
        info.remote_volumes
            .extend(is_remote.then(|| volume.name.clone()));
    }
    let is_cut = info.volumes.len() < named.len();
    if is_cut {
        warn!(
            count = named.len(),
            reported = info.volumes.len(),
            "too many volumes; new services find only some of them on this node"
        );
    }
    info.omits_volumes = is_cut || !listed.warnings.is_empty();
}

fn description(info: &Value, plugins: &Value) -> EngineInfo {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let labels = items(&info["Labels"]).filter_map(|label| label.as_str()?.split_once('='));
    let drivers = [
        ("Volume", "volumedriver"),
        ("Log", "logdriver"),
        ("Network", "networkdriver"),
    ]
    .into_iter()
    .flat_map(|(kind, interface)| {
        let installed = items(plugins).filter(move |plugin| {
            plugin["Enabled"] == true
                && plugin["Config"]["Interface"]["Types"]
                    .to_string()
                    .contains(interface)
        });
        let names = items(&info["Plugins"][kind]).chain(installed.map(|plugin| &plugin["Name"]));
        names.map(move |name| (kind.to_owned(), text(name)))
    });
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
        id: text(&info["ID"]),
        ..EngineInfo::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(volumes: Value) -> EngineInfo {
        let mut info = EngineInfo::default();
        add_volumes(
            &mut info,
            &serde_json::from_value(json!({"Volumes": volumes})).unwrap(),
        );
        info
    }

    #[test]
    fn network_storage_is_marked() {
        let info = described(json!([
            {"Name": "disk", "Driver": "local", "Options": null},
            {"Name": "nas", "Driver": "local", "Options": {"type": "nfs4"}},
            {"Name": "bucket", "Driver": "rclone"},
            {"Name": "a".repeat(64), "Driver": "local"},
        ]));
        assert_eq!(Vec::from_iter(&info.volumes), ["bucket", "disk", "nas"]);
        assert_eq!(Vec::from_iter(&info.remote_volumes), ["bucket", "nas"]);
        assert!(!info.omits_volumes && !described(Value::Null).omits_volumes);
    }

    #[test]
    fn cut_list_is_marked() {
        let many = (0..5000).map(|n| json!({"Name": format!("volume-{n:08}"), "Driver": "local"}));
        assert!(described(many.collect()).omits_volumes);
    }
}
