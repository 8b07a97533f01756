//! Runs a complete round on each node, for `weft doctor`.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use weft_api::types::{Finding, RequestTests};
use weft_model::{Node, NodeId};

use super::explain::{self, Blame, Failure};
use super::plan::Untested;
use super::round::{Focus, TRACES_MAX};
use crate::peer::Peer;
use crate::{Observer, Scope};

/// Nodes that take part. Each probes all ports, so a backend's load grows with this number.
const NODES_MAX: usize = 32;
/// Time limits for a node's first answer, and for its round.
const GREETING: Duration = Duration::from_secs(2);
const ROUND: Duration = Duration::from_secs(15);

/// A request to a node.
#[derive(Serialize, Deserialize)]
pub(crate) enum RequestStep {
    /// Shows quickly whether the node responds.
    Greet,
    TestRequests,
}

/// The answer to [`RequestStep::TestRequests`].
#[derive(Serialize, Deserialize)]
pub(crate) struct NodeRequests {
    failures: Vec<Failure>,
    /// Those that need no probes.
    findings: Vec<Finding>,
    untested: Untested,
}

impl Observer {
    /// Tests requests on this node, and from a manager also on the others.
    pub async fn test_requests(&self) -> RequestTests {
        let Some(scope) = self.own_scope() else {
            return RequestTests::default();
        };
        let mut untested = Untested::default();
        let nodes = participants(&scope, &mut untested);
        let answers = join_all(nodes.iter().map(async |node| {
            let mut peer = Peer::new(self, &scope, *node);
            peer.ask::<()>(&RequestStep::Greet, GREETING).await?;
            peer.ask::<NodeRequests>(&RequestStep::TestRequests, ROUND)
                .await
        }))
        .await;
        let mut reports = Vec::new();
        for (node, answer) in nodes.into_iter().zip(answers) {
            match answer {
                Ok(report) => reports.push((node, report)),
                Err(warning) => untested.add(
                    &warning.message,
                    format!("requests of {}", scope.name(node)),
                ),
            }
        }
        self.complete_traces(&scope, &mut reports).await;
        let mut tests = RequestTests::default();
        for (node, report) in reports {
            let name = scope.name(node);
            tests
                .findings
                .extend(report.findings.into_iter().map(|it| it.of(&name)));
            tests
                .findings
                .extend(explain::findings(&scope.view, node, &report.failures));
            tests.nodes.push(name);
            for (reason, requests) in report.untested.0 {
                untested.0.entry(reason).or_default().extend(requests);
            }
            for failure in report.failures {
                match failure.blame {
                    Blame::Excused(reason) => untested.add(&reason, failure.attempt.destination),
                    Blame::Doubted(_) => untested.add(
                        "no known port, and no answer at another",
                        failure.attempt.destination,
                    ),
                    Blame::Fault(_) | Blame::Unknown => {}
                }
            }
        }
        if scope
            .view
            .services
            .values()
            .any(|row| !row.ports.is_empty())
            || scope
                .view
                .nodes
                .values()
                .any(|row| !row.task_ports.is_empty())
        {
            untested.add(
                "probes stay on the hosts",
                "firewalls and routers in front of the hosts",
            );
        }
        let lines = untested.0.iter().map(|(reason, requests)| {
            format!(
                "{} ({reason})",
                explain::list(requests.iter().map(String::as_str))
            )
        });
        RequestTests {
            untested: lines.collect(),
            ..tests
        }
    }

    pub(crate) async fn test_own_requests(&self) -> NodeRequests {
        self.check_routers();
        let round = self
            .round(&Focus {
                is_complete: true,
                ..Focus::default()
            })
            .await;
        NodeRequests {
            failures: round.results.failures,
            findings: self.findings_without_probes(),
            untested: round.untested,
        }
    }

    /// A worker observes only itself. Follows its failures onto the nodes that have found no such fault themselves.
    async fn complete_traces(&self, scope: &Scope, reports: &mut [(NodeId, NodeRequests)]) {
        let own = reports.iter().flat_map(|(node, report)| {
            let places = report.failures.iter().filter_map(|it| it.place(false));
            places.filter(move |(_, end)| end == node)
        });
        let mut explained = BTreeSet::from_iter(own);
        let mut traces = Vec::new();
        for (node, report) in reports.iter_mut() {
            for failure in &mut report.failures {
                if let Some(place @ (_, next)) = failure.place(true)
                    && scope.includes(next)
                    && traces.len() < TRACES_MAX
                    && explained.insert(place)
                {
                    traces.push(self.locate(scope, *node, failure));
                }
            }
        }
        join_all(traces).await;
    }
}

/// Selects this node, the holders of floating IPs, and then any others.
fn participants(scope: &Scope, untested: &mut Untested) -> Vec<NodeId> {
    let mut nodes: Vec<&Node> = scope.view.nodes.values().map(AsRef::as_ref).collect();
    // The list of unexamined nodes names the rest.
    nodes.retain(|row| {
        row.id == scope.this || (scope.includes(row.id) && !scope.view.is_down(row.id))
    });
    fastrand::shuffle(&mut nodes);
    nodes.sort_by_key(|row| (row.id != scope.this, row.links.floating.is_empty()));
    for omitted in nodes.drain(nodes.len().min(NODES_MAX)..) {
        untested.add("sampled", format!("requests of {}", omitted.name));
    }
    nodes.sort_by_key(|row| &row.name);
    nodes.iter().map(|row| row.id).collect()
}
