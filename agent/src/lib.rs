//! The `weft` program, which links the command line (`weft-cli`) and the agent (`weft-daemon`) into one binary.
//!
//! Neither of these crates depends on the other. This crate passes the daemon's entry points to the command line.
//!
//! # Modules
//!
//! - `name_services` adapts glibc to the static program.
//!
//! The other modules contain only tests.
//!
//! - `manual` compares the reference pages in `docs/` with the code.
//! - `released` checks that the commands, settings, metrics and API of the previous release still work.

#[cfg(test)]
mod manual;
mod name_services;
#[cfg(test)]
mod released;

pub use name_services::use_built_in_name_services;

/// Runs the `weft` command.
pub fn main() -> std::process::ExitCode {
    weft_cli::main(weft_cli::Agent {
        run: weft_daemon::run,
        remove: weft_daemon::remove,
    })
}
