//! The labels by which Swarm, weft and Docker mark containers and volumes.

use weft_model::Labels;

/// Label of a container: the ID of its task.
pub const TASK_ID: &str = "com.docker.swarm.task.id";
/// Label of a container: the ID of its node.
pub const NODE_ID: &str = "com.docker.swarm.node.id";
/// Label of a container: the ID of its service.
pub const SERVICE_ID: &str = "com.docker.swarm.service.id";
/// Label of a container: the name of its service.
pub const SERVICE_NAME: &str = "com.docker.swarm.service.name";
/// Label of a task's container: the run directory of the agent that has created it.
pub const OWNER: &str = "weft.owner";

/// Label of a service, network, secret or config: the name of its stack.
pub const STACK: &str = weft_model::LABEL_STACK;

/// Label of a volume whose name Docker has chosen, from Docker 23 on.
pub const ANONYMOUS: &str = "com.docker.volume.anonymous";

/// Whether a container is a task of weft or Swarm. Labels alone are no proof, because `docker commit` copies them into
/// images.
pub fn is_task(name: &str, labels: &Labels) -> bool {
    let id = name.rsplit_once('.').map(|(_, id)| id);
    id.is_some() && labels.get(TASK_ID).map(String::as_str) == id
}
