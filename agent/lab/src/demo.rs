//! `weft lab demo`: demonstrates the main features of weft and checks each step.

mod interrupt;
mod names;
mod page;
mod policy;
mod service;
mod steps;
mod wire;

use std::process::ExitCode;

use self::interrupt::Interrupt;
use self::page::DemoOutput;
use self::steps::Steps;
use crate::{Lab, LabError, LabOptions};

/// Number of lines shown from each agent's log when a step fails.
const LOG_LINES: usize = 8;

/// Runs the demo, prints its steps and removes the lab. The exit status reports whether every check passed.
/// Without `must_encrypt`, a user who may not encrypt gets a plain network.
///
/// # Errors
/// An option is out of range.
pub fn run(options: LabOptions, must_encrypt: bool) -> Result<ExitCode, LabError> {
    let name = format!("demo-{}", std::process::id());
    let mut options = options.named(name).without_cluster();
    options.check()?;
    options
        .agent_args
        .insert(0, format!("--rekey={}", wire::REKEY));
    let hosts = options.hosts;
    let mut page = DemoOutput::new(Interrupt::watch(&options.name));
    page.title(&format!(
        "weft on {hosts} simulated hosts; nothing is installed or left behind"
    ));
    let passed = match page.step("hosts", || start(&options)) {
        None => false,
        Some(lab) => {
            let passed = Steps::new(&lab, &mut page, must_encrypt).run();
            if !passed {
                show_logs(&lab, &mut page);
            }
            let ended = page.step("clean", || {
                lab.down()?;
                Ok((
                    (),
                    "all processes, namespaces, links and files removed".to_owned(),
                ))
            });
            passed && ended.is_some()
        }
    };
    page.end(passed);
    Ok(match passed {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    })
}

fn start(options: &LabOptions) -> steps::Checked<Lab> {
    let lab = Lab::up(options)?;
    let names: Vec<String> = lab
        .hosts()?
        .iter()
        .map(|host| host.name().to_owned())
        .collect();
    let text = format!(
        "{} on one segment, each with an agent",
        page::listed(&names)
    );
    Ok((lab, text))
}

/// Prints warnings and errors from the agents' logs, which are removed with the lab.
fn show_logs(lab: &Lab, page: &mut DemoOutput) {
    for host in lab.hosts().unwrap_or_default() {
        let lines = host.log_tail(usize::MAX);
        let grave = |line: &&String| !line.contains(" INFO ") && !line.contains(" DEBUG ");
        let complaints: Vec<&String> = lines.iter().filter(grave).collect();
        let first = complaints.len().saturating_sub(LOG_LINES);
        for line in complaints.into_iter().skip(first) {
            page.note(&format!("{}: {line}", host.name()));
        }
    }
}
