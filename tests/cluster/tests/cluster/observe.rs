//! Traces, flows, captures, the history of events, the web page and the monitoring examples.

mod capture;
pub(crate) mod flows;
mod history;
mod idle;
pub(crate) mod mesh;
mod outages;
mod requests;
mod scripts;
mod trace;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    trace::CASES,
    scripts::CASES,
    flows::CASES,
    capture::CASES,
    history::CASES,
    idle::CASES,
    outages::CASES,
    requests::CASES,
];
