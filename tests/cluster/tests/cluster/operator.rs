//! The command line, the local API and the documentation.

mod api;
mod completions;
mod doctor;
pub(crate) mod doctor_remedies;
mod forms;
mod how_it_works;
mod invalid_input;
pub(crate) mod quickstart;
mod second_agent;
mod tasks;
mod underlay;

/// Test cases of this folder.
pub(crate) const CASES: &[&[crate::Case]] = &[
    api::CASES,
    completions::CASES,
    doctor::CASES,
    doctor_remedies::CASES,
    forms::CASES,
    how_it_works::CASES,
    invalid_input::CASES,
    quickstart::CASES,
    second_agent::CASES,
    tasks::CASES,
    underlay::CASES,
];
