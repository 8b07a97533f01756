//! Which steps of a plan still run after one has failed.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use weft_netns::Netns;
use weft_netns::engine::{self, ApplyError, Change, Op, Outcome, Place, Reconciler, Session, Step};
use weft_overlay::Mac;

pub(crate) const CASES: &[(&str, fn())] = &[
    ("failed_link_stops_the_plan", failed_link_stops_the_plan),
    ("failed_entry_stops_nothing", failed_entry_stops_nothing),
    ("failed_endpoint_is_skipped", failed_endpoint_is_skipped),
];

/// A link that does not exist, so that every change of it fails.
const ABSENT: &str = "absent0";

struct FixedPlan(Vec<Op>);

impl Reconciler for FixedPlan {
    type Custom = Infallible;
    const ROUNDS: usize = 1;

    fn plan(&mut self, _: &mut Session) -> Result<Vec<Step<Infallible>>, ApplyError> {
        Ok(self.0.iter().cloned().map(Step::Engine).collect())
    }
}

/// Applies a change, then one that cannot fail for each of the endpoints `one` and `two`.
fn apply(endpoint: Option<&str>, change: Change) -> Outcome {
    let op = |endpoint: Option<&str>, change| Op {
        place: Place::Host,
        endpoint: endpoint.map(str::to_owned),
        change,
    };
    let mut ops = vec![op(endpoint, change)];
    ops.extend(["one", "two"].map(|id| op(Some(id), Change::SetSysctls(BTreeMap::new()))));
    let mut session = Session::new(Arc::new(Netns::current().unwrap())).unwrap();
    engine::reconcile(&mut session, &mut FixedPlan(ops), usize::MAX)
}

fn failed_link_stops_the_plan() {
    let name = ABSENT.to_owned();
    let outcome = apply(None, Change::DeleteLink { name });
    assert_eq!((outcome.done, outcome.failed.is_some()), (0, true));
}

fn failed_entry_stops_nothing() {
    let (port, mac) = (ABSENT.to_owned(), Mac([2, 0, 0, 0, 0, 1]));
    let outcome = apply(None, Change::SetStation { port, mac });
    assert_eq!((outcome.done, outcome.failed.is_some()), (2, true));
}

fn failed_endpoint_is_skipped() {
    let name = ABSENT.to_owned();
    let outcome = apply(Some("one"), Change::DeleteLink { name });
    assert_eq!((outcome.done, outcome.failed), (1, None));
    assert_eq!(Vec::from_iter(outcome.endpoints.keys()), ["one"]);
}
