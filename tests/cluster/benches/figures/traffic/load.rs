//! The load generator: this program, started in the lab. It holds both ends of every path, so its processor time
//! includes the forwarding, which the kernel does in the sender's time, and excludes other work on the machine.

use std::net::Ipv4Addr;
use std::process::{self, ExitCode};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{env, thread};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use weft_cluster_tests::cluster::{Cluster, OUTSIDE};

use super::work::{Cores, Ends, Work};
use crate::hosts::Place;

/// First argument of the generator.
const ARGUMENT: &str = "--generate-load";
/// Time limit of a turn. Timeouts of sockets would add a timer to every request.
const STUCK: Duration = Duration::from_secs(20);

/// A way from a client to a server.
#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) struct Path {
    /// Processes in the namespaces of the two ends.
    pub(super) client: i32,
    pub(super) server: i32,
    /// Destination of the client.
    pub(super) address: Ipv4Addr,
    /// Port of both the destination and the server.
    pub(super) port: u16,
    /// A process on the way, whose processor time counts too.
    pub(super) proxy: Option<i32>,
}

impl Path {
    /// Returns the direct path.
    pub(super) fn new(client: Place, server: Place) -> Self {
        Self {
            client: client.pid,
            server: server.pid,
            address: server.address,
            port: 7000,
            proxy: None,
        }
    }
}

/// Measures the named paths in turn. Returns, for each path, its work per processor second in each round.
pub(super) fn measure(lab: &Cluster, work: Work, paths: &[(&str, Path)]) -> Result<Vec<Vec<f64>>> {
    let program = env::current_exe()?;
    let program = program.to_str().context("a path that is not UTF-8")?;
    let order = serde_json::to_string(&(work, paths))?;
    let rates = lab.sh(OUTSIDE, &[program, ARGUMENT, &order])?;
    Ok(serde_json::from_str(&rates)?)
}

/// Runs the generator if [`measure`] has started this process.
pub(crate) fn act() -> Option<ExitCode> {
    let mut arguments = env::args().skip(1);
    arguments.next().filter(|first| first == ARGUMENT)?;
    if let Err(error) = generate(&arguments.next()?) {
        eprintln!("{error:#}");
        return Some(ExitCode::FAILURE);
    }
    Some(ExitCode::SUCCESS)
}

fn generate(order: &str) -> Result<()> {
    let (work, paths): (Work, Vec<(String, Path)>) = serde_json::from_str(order)?;
    let watchdog = watchdog();
    let cores = Cores::find()?;
    let ends = paths.iter().map(|(_, path)| Ends::open(*path, cores));
    let ends = ends.collect::<Result<Vec<_>>>()?;
    let mut rates = vec![Vec::new(); paths.len()];
    // The first round warms up.
    for round in 0..=work.rounds() {
        // No path always follows the same one.
        let mut turns: Vec<usize> = (0..paths.len()).collect();
        turns.rotate_left(round / 2 % paths.len());
        if round % 2 == 1 {
            turns.reverse();
        }
        for index in turns {
            let turn = format!("{} through {}", work.name(), paths[index].0);
            watchdog.send(turn.clone())?;
            let rate = ends[index].turn(work).context(turn)?;
            rates[index].extend((round > 0).then_some(rate));
        }
    }
    println!("{}", serde_json::to_string(&rates)?);
    Ok(())
}

/// Ends the process when the next turn is not announced in time.
fn watchdog() -> Sender<String> {
    let (sender, turns) = mpsc::channel();
    thread::spawn(move || {
        let mut turn = String::new();
        loop {
            match turns.recv_timeout(STUCK) {
                Ok(next) => turn = next,
                Err(RecvTimeoutError::Disconnected) => return,
                Err(RecvTimeoutError::Timeout) => {
                    eprintln!("{turn}: no answer for {STUCK:?}");
                    process::exit(1);
                }
            }
        }
    });
    sender
}
