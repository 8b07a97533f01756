//! Selects the further probes of a trace: one for each pair of a source's host and a backend's host.

#![deny(clippy::disallowed_methods, reason = "a pure module")]

use std::collections::BTreeMap;
use std::net::SocketAddr;

use weft_api::types::TraceRequest;
use weft_model::{Endpoint, NodeId};

use super::origin::Origin;
use super::plan::TracePlan;
use crate::{Scope, containers};

/// A probe to the address of one backend, which a broken tunnel does not divert.
pub(super) struct HostPair {
    pub(super) from: NodeId,
    pub(super) to: NodeId,
    /// Name of the backend.
    pub(super) backend: String,
    pub(super) request: TraceRequest,
}

/// Returns the first `limit` pairs, and the number of all. Each host appears before any appears again. A single pair
/// needs no further probe.
pub(super) fn select(
    scope: &Scope,
    request: &TraceRequest,
    plan: &TracePlan,
    limit: usize,
) -> (Vec<HostPair>, usize) {
    let Origin::Inside(first, _) = plan.origin else {
        return (Vec::new(), 0);
    };
    let is_up = |row: &Endpoint| !scope.view.is_down(row.node);
    let replicas = containers::find(&scope.view, &request.source).unwrap_or_default();
    let replicas = replicas
        .iter()
        .filter(|row| is_up(row) && scope.includes(row.node));
    let mut sources: BTreeMap<_, _> = replicas.map(|row| (row.node, row.id.to_string())).collect();
    sources
        .entry(first)
        .or_insert_with(|| request.source.clone());
    let backends = plan
        .backends
        .iter()
        .filter(|row| is_up(row))
        .filter_map(|row| {
            let address = row
                .addresses()
                .find(|ip| ip.is_ipv4() == plan.target.is_ipv4())?;
            Some(((row.node, row.service), (row, address)))
        });
    let (sources, backends) = (
        Vec::from_iter(sources),
        Vec::from_iter(BTreeMap::from_iter(backends).into_values()),
    );
    let total = sources.len() * backends.len();
    let (longer, shorter) = (
        sources.len().max(backends.len()),
        sources.len().min(backends.len()),
    );
    let pairs = (0..total).map(|number| {
        // Walks the diagonals of the table of pairs.
        let along = number % longer;
        let across = (along + number / longer) % shorter;
        let (source, backend) = if sources.len() == longer {
            (along, across)
        } else {
            (across, along)
        };
        let ((from, source), (row, address)) = (&sources[source], backends[backend]);
        HostPair {
            from: *from,
            to: row.node,
            backend: row.display_name().to_owned(),
            request: TraceRequest {
                source: source.clone(),
                destination: format!(
                    "{}/{}",
                    SocketAddr::new(address, plan.target.port()),
                    plan.protocol
                ),
                ..request.clone()
            },
        }
    });
    (
        pairs.take(if total > 1 { limit } else { 0 }).collect(),
        total,
    )
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_model::samples::member;
    use weft_model::{Change, EndpointId};

    use super::*;
    use crate::trace::tests::{edit, plan, request, scope};

    fn pairs(scope: &Scope, command: &str, limit: usize) -> (Vec<String>, usize) {
        let (pairs, total) = select(scope, &request(command), &plan(scope, command), limit);
        let pairs = pairs
            .iter()
            .map(|it| format!("{} {}", scope.name(it.from), it.request.destination));
        (pairs.collect(), total)
    }

    #[test]
    fn every_host_is_probed_before_the_limit() {
        let mut scope = scope();
        assert_eq!(pairs(&scope, "e2 s1:80", 9), (Vec::new(), 1));
        let rows = [member(7, 1, 1, 1), member(8, 1, 3, 1), member(9, 1, 3, 1)];
        scope
            .view
            .apply(7, &rows.map(|row| Change::Endpoint(Arc::new(row))));
        let (mut all, total) = pairs(&scope, "s1 s1:80", 99);
        assert_eq!(
            pairs(&scope, "s1 s1:80", 3).0,
            [
                "h1 10.0.1.7:80/tcp",
                "h2 10.0.1.4:80/tcp",
                "h3 10.0.1.9:80/tcp"
            ]
        );
        all.sort();
        all.dedup();
        assert_eq!((all.len(), total), (9, 9));
    }

    #[test]
    fn every_meaning_is_named_and_probed() {
        let mut scope = scope();
        edit(scope.view.endpoints.get_mut(&EndpointId::new([3; 10]))).aliases =
            vec!["s1".to_owned()];
        let explanation = plan(&scope, "e2 s1:80").explanation.join(" ");
        assert!(
            explanation.contains("s1 is also container e3 on network n1"),
            "{explanation}"
        );
        assert_eq!(
            pairs(&scope, "e2 s1:80", 9).0,
            ["h1 10.0.1.4:80/tcp", "h1 10.0.1.3:80/tcp"]
        );
    }
}
