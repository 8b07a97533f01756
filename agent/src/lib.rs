//! The weft agent and the `weft` command.

pub mod cli;
mod cni;
pub mod config;
pub mod container;
pub mod daemon;
pub mod dataplane;
mod docker;
mod doctor;
mod fleet;
pub mod health;
mod install;
pub mod lab;
#[cfg(test)]
mod manual;
pub mod metrics;
mod netavark;
#[cfg(test)]
mod released;
mod runtime;
mod translate;
mod version;

/// Runs the `weft` command.
pub fn main() -> std::process::ExitCode {
    cli::main(cli::Agent {
        run: daemon::run,
        remove: daemon::remove,
    })
}
