//! Warns about the effect of protected data on a definition.

use weft_tasks::spec::Spec;
use weft_tasks::volumes;

use crate::api::cluster::Cluster;

/// Warns if a service waits for lost nodes where Swarm would fail over. Updates repeat it, because `docker stack deploy`
/// hides the warnings of new services.
pub(super) fn failover_warning(cluster: &Cluster, spec: &Spec) -> Option<String> {
    let engines = &cluster.workloads.engines;
    volumes::failover_warning(spec, |name| {
        engines.values().any(|it| it.remote_volumes.contains(name))
    })
}
