//! Gives a workload's service the labels that make its policy, and those that describe it to selectors.

use weft_model::command::ServiceSpec;
use weft_model::{PublishMode, View};
use weft_policy::{Policy, Port, labels, review};
use weft_tasks::spec::Spec;

/// Adds the labels, and returns warnings. `service` has its networks.
pub(super) fn add_labels(
    view: &View,
    spec: &Spec,
    service: &mut ServiceSpec,
) -> Result<Vec<String>, String> {
    let mut of_container = spec.container().labels.keys();
    if let Some(key) = of_container.find(|key| labels::is_policy_key(key)) {
        return Err(format!(
            "TaskTemplate.ContainerSpec.Labels: {} has no effect on containers; move it to the service's labels \
             (deploy.labels)",
            key.escape_debug()
        ));
    }
    let refused = |why| format!("Labels: {why}");
    service.labels.extend(labels::descriptions(&spec.labels));
    service
        .labels
        .extend(Policy::checked_labels(&spec.labels).map_err(refused)?);
    let policy = review::admit_labels(view, &service.name, &service.labels, &service.ports);
    let Some(policy) = policy.map_err(refused)? else {
        return Ok(Vec::new());
    };
    let targets = spec.task_template.networks.iter();
    let rows = targets.map(|one| {
        (
            one,
            one.target
                .parse()
                .ok()
                .and_then(|id| view.networks.get(&id)),
        )
    });
    let mut unfiltered = rows.filter(|(_, row)| row.is_none_or(|row| row.driver.is_shared()));
    let unfiltered = unfiltered
        .next()
        .map(|(one, row)| row.map_or(&one.target, |row| &row.name));
    let has_no_network = spec.task_template.networks.is_empty() && service.ports.is_empty();
    if let Some(name) = unfiltered
        .map(String::as_str)
        .or(has_no_network.then_some("bridge"))
    {
        return Err(refused(format!(
            "weft cannot enforce a policy on network {name}; use only overlay networks, or remove the labels"
        )));
    }
    let ports = [PublishMode::Ingress, PublishMode::Host]
        .into_iter()
        .flat_map(|mode| spec.ports(mode));
    let ports = ports.map(|port| Port::new(port.protocol.unwrap_or_default(), port.target_port));
    Ok(review::ports_closed_by(policy, &service.name, ports))
}
