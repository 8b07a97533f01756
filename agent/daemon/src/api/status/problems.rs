//! Lists the problems of this node.

use weft_api::types::{Fault, Problem, Subject};
use weft_model::{MISSING_NAMES, View, Vni};
use weft_raft::control::ControlStatus;

use super::LocalState;

/// Collects the faults of all components.
pub(super) fn problems(known: &LocalState<'_>, view: &View) -> Vec<Problem> {
    let mut faults = known.control.problems.clone();
    faults.extend(known.kernel.faults(view));
    // The process's first error is also that of the published ports.
    if known.dataplane.error != known.kernel.ports_error {
        faults.extend(
            known
                .dataplane
                .error
                .iter()
                .map(|why| Subject::Dataplane.not_programmed(why)),
        );
    }
    faults.extend(
        known
            .encryption
            .trouble()
            .map(|why| Subject::Encryption.not_programmed(why)),
    );
    faults.extend(
        known
            .names
            .error
            .iter()
            .map(|why| Subject::Names.not_programmed(why)),
    );
    faults.extend(known.encryption.ports.iter().filter_map(|(vni, port)| {
        let row = view
            .networks
            .values()
            .find(|row| row.vni.map(Vni::get) == Some(*vni))?;
        let reason = format!("no traffic leaves this node: {}", port.error.as_ref()?);
        Some(Subject::Network(row.name.clone()).not_programmed(reason))
    }));
    faults.extend(known.docker.faults());
    faults.extend(missing_names(known.control, view));
    faults.into_iter().map(Problem::from).collect()
}

fn missing_names(control: &ControlStatus, view: &View) -> impl Iterator<Item = Fault> {
    let this = control.member.map(|member| member.node);
    let local = view
        .endpoints
        .values()
        .filter(move |row| Some(row.node) == this);
    local.filter_map(|row| {
        let names = row.labels.get(MISSING_NAMES)?.replace(' ', ", ");
        Some(Subject::Endpoint(row.name.clone()).not_programmed(format!(
                "lacks the name {names} while a container of another node has it, because this node is a worker; \
                 choose another name, or let both join a service"
            )))
    })
}
