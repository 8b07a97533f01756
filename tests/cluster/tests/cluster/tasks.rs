//! Swarm's services and stacks, through the unmodified docker CLI.

mod access;
mod api;
mod chaos;
mod clients;
mod commands;
mod copies;
mod damage;
mod data;
mod differential;
mod endings;
mod images;
mod imports;
mod manual;
mod membership;
mod mounts;
mod multicast;
mod placement;
mod policy;
mod programs;
mod reach;
mod readiness;
mod recovery;
mod releases;
mod restore;
mod rollout;
mod secrets;
mod sessions;
mod slow_link;
mod storage;
mod swarm;
mod traffic;
mod upkeep;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    chaos::CASES,
    images::CASES,
    releases::CASES,
    copies::CASES,
    traffic::CASES,
    programs::CASES,
    readiness::CASES,
    mounts::CASES,
    multicast::CASES,
    placement::CASES,
    policy::CASES,
    damage::CASES,
    data::CASES,
    storage::CASES,
    upkeep::CASES,
    imports::CASES,
    commands::CASES,
    manual::CASES,
    secrets::CASES,
    recovery::CASES,
    restore::CASES,
    endings::CASES,
    access::CASES,
    api::CASES,
    clients::CASES,
    sessions::CASES,
    reach::CASES,
    differential::CASES,
    slow_link::CASES,
];
