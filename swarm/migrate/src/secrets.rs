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
use weft_tasks::container::SERVICE_NAME;

use crate::cluster::{failure, id, is_serving, name, tasks_of};
use crate::system::{POLL, System};

/// Name of the service and its image.
pub(crate) const READER: &str = "weft-secret-reader";
const PATIENCE: Duration = Duration::from_secs(60);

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

async fn clean(swarm: &System) -> Result<()> {
    swarm.remove("service", READER).await?;
    let (label, deadline) = (
        format!("{}={READER}", SERVICE_NAME),
        Instant::now() + PATIENCE,
    );
    while !swarm
        .engine
        .containers("label", &label, PATIENCE)
        .await?
        .is_empty()
        && Instant::now() < deadline
    {
        sleep(POLL).await;
    }
    swarm.remove("image", READER).await
}

async fn through_task(swarm: &System, node: &str, secrets: &[&Value]) -> Result<Vec<Value>> {
    swarm.engine.create_empty_image(READER).await?;
    // Swarm pulls no image that is named by its ID.
    let image = swarm
        .engine
        .image_id(READER)
        .await?
        .context("Docker has not created an empty image")?;
    let service = swarm
        .create("service", &reader(&image, node, secrets))
        .await?;
    let running = swarm.until(PATIENCE, |tasks| {
        let task = tasks_of(tasks, &service).find(|task| is_serving(task));
        let pid = task.and_then(|task| task["Status"]["ContainerStatus"]["PID"].as_u64());
        pid.with_context(|| {
            format!(
                "service {READER} does not start: {}",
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

fn reader(image: &str, node: &str, secrets: &[&Value]) -> Value {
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
        "Name": READER,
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
