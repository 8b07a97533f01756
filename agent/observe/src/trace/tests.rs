//! A cluster for the tests of plans and verdicts.

use std::sync::Arc;

use weft_api::types::TraceRequest;
use weft_model::samples::{PORT, endpoint, member, network, service, view};
use weft_model::{BackendState, Change, Endpoint, NodeId, Service};

use super::plan::{Stop, TracePlan};
use crate::Scope;

pub(super) fn host(number: u8) -> NodeId {
    NodeId::new([number; 10])
}

/// Three managers, as h1 sees them. Container eN has the address 10.0.NETWORK.N.
///
/// | network | containers | services |
/// |---|---|---|
/// | n1 | e2 on h1, e3 on h3 | s1 with port 8080: e4 on h2 is ready, e5 on h3 unhealthy; s2 is empty |
/// | n2 | e6 on h2 | |
pub(crate) fn scope() -> Scope {
    let mut scope = Scope {
        surveys: Default::default(),
        this: host(1),
        view: view(),
    };
    let unhealthy = Endpoint {
        backend: BackendState::Unhealthy,
        ..member(5, 1, 3, 1)
    };
    let published = Service {
        ports: vec![PORT],
        ..service(1, &[1])
    };
    let mut changes = vec![Change::Network(Arc::new(network(2)))];
    changes.extend([published, service(2, &[1])].map(|row| Change::Service(Arc::new(row))));
    changes.extend(
        [member(4, 1, 2, 1), unhealthy, endpoint(6, 2, 2)]
            .map(|row| Change::Endpoint(Arc::new(row))),
    );
    scope.view.apply(6, &changes);
    scope
}

/// Changes a row of the view.
pub(crate) fn edit<T: Clone>(row: Option<&mut Arc<T>>) -> &mut T {
    Arc::make_mut(row.unwrap())
}

/// Parses `SOURCE DESTINATION [--wait] [--ipv6]`.
pub(super) fn request(command: &str) -> TraceRequest {
    let words: Vec<&str> = command.split(' ').collect();
    TraceRequest {
        source: words[0].to_owned(),
        destination: words[1].to_owned(),
        ipv6: words.contains(&"--ipv6"),
        dry_run: false,
        wait_ms: words.contains(&"--wait").then_some(1000),
    }
}

#[track_caller]
pub(super) fn plan(scope: &Scope, command: &str) -> TracePlan {
    match TracePlan::new(scope, &request(command), None) {
        Ok(plan) => plan,
        Err(Stop::Refused(error)) => panic!("{command}: {error}"),
        Err(Stop::Verdict(verdict)) => panic!("{command}: {verdict:?}"),
        Err(Stop::External(name)) => panic!("{command}: {name} is external"),
    }
}
