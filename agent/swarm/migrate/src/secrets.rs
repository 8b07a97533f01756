//! Reads Swarm's secrets, which it reveals only to tasks.
//!
//! A temporary task runs this host's `sleep` in an empty image, so it needs no registry. The contents stay in memory.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use weft_base::http::segment;

use crate::cluster::{failure, id, name, tasks_of};
use crate::system::{POLL, System};

/// Start of the name of the service and its image, and the label that marks both as weft's.
const READER: &str = "weft-secret-reader";
const LABEL: &str = "weft.secret-reader";
const PATIENCE: Duration = Duration::from_secs(60);

/// Whether weft has created a service to read secrets.
pub(crate) fn is_reader(service: &Value) -> bool {
    service["Spec"]["Labels"][LABEL].is_string()
}

/// Returns the specs of secrets with their data. `node` is this host's ID.
pub(crate) async fn read(swarm: &System, node: &str, secrets: &[&Value]) -> Result<Vec<Value>> {
    // An interrupted command may have left it.
    clean(swarm).await?;
    if secrets.is_empty() {
        return Ok(Vec::new());
    }
    let read = through_task(swarm, node, secrets).await;
    let cleaned = clean(swarm).await;
    let specs = read.context("cannot read Swarm's secrets")?;
    cleaned.map(|()| specs)
}

/// Removes the services and images that have the label. A name proves nothing.
async fn clean(swarm: &System) -> Result<()> {
    let services: Vec<Value> = swarm.get("/services").await?;
    for service in services.iter().filter(|one| is_reader(one)) {
        swarm.remove("service", id(service)).await?;
    }
    let deadline = Instant::now() + PATIENCE;
    // Containers have the labels of their image.
    while !swarm
        .engine
        .containers("label", LABEL, PATIENCE)
        .await?
        .is_empty()
        && Instant::now() < deadline
    {
        sleep(POLL).await;
    }
    let filters = json!({"label": [LABEL]}).to_string();
    let images: Vec<Value> = swarm
        .get(&format!("/images/json?filters={}", segment(&filters)))
        .await?;
    for image in &images {
        swarm.remove("image", id(image)).await?;
    }
    Ok(())
}

async fn through_task(swarm: &System, node: &str, secrets: &[&Value]) -> Result<Vec<Value>> {
    // It must not take the name of a user's service or image.
    let called = format!("{READER}-{node:.12}-{}", std::process::id());
    swarm
        .engine
        .create_empty_image(&called, &format!("{LABEL}=true"))
        .await?;
    // Swarm pulls no image that is named by its ID.
    let image = swarm
        .engine
        .image(&called)
        .await?
        .context("Docker has not created an empty image")?;
    let service = swarm
        .create("service", &reader(&called, &image.id, node, secrets))
        .await?;
    let running = swarm.until(PATIENCE, |tasks| {
        let task = tasks_of(tasks, &service).find(|task| task.is_serving());
        let pid = task.and_then(|task| Some(task.status.container_status.as_ref()?.pid));
        pid.with_context(|| {
            format!(
                "service {called} does not start: {}",
                failure(tasks, &service)
            )
        })
    });
    let pid = running.await?;
    let with_data = |secret: &&Value| {
        let path = format!("/proc/{pid}/root/run/secrets/{}", id(secret));
        let data = std::fs::read(&path).with_context(|| format!("{path}, which needs root"))?;
        let mut spec = secret["Spec"].clone();
        spec["Data"] = BASE64_STANDARD.encode(data).into();
        Ok(spec)
    };
    secrets.iter().map(with_data).collect()
}

fn reader(called: &str, image: &str, node: &str, secrets: &[&Value]) -> Value {
    let programs = ["/bin", "/lib", "/lib64", "/usr"]
        .into_iter()
        .filter(|dir| Path::new(dir).exists());
    let mounts =
        programs.map(|dir| json!({"Type": "bind", "Source": dir, "Target": dir, "ReadOnly": true}));
    let files = secrets.iter().map(|secret| {
        let file = json!({"Name": id(secret), "UID": "0", "GID": "0", "Mode": 0o400});
        json!({"SecretID": id(secret), "SecretName": name(secret), "File": file})
    });
    json!({
        "Name": called,
        "Labels": {LABEL: "true"},
        "TaskTemplate": {
            "ContainerSpec": {
                "Image": image,
                // It ends by itself if this command is killed.
                "Command": ["sleep", (2 * PATIENCE).as_secs().to_string()],
                "StopSignal": "KILL",
                "Mounts": Value::from_iter(mounts),
                "Secrets": Value::from_iter(files),
            },
            "RestartPolicy": {"Condition": "none"},
            "Placement": {"Constraints": [format!("node.id=={node}")]},
        },
    })
}
