//! The `weft` program: joins the command line and the daemon.

#[cfg(test)]
mod manual;
#[cfg(test)]
mod released;

/// Runs the `weft` command.
pub fn main() -> std::process::ExitCode {
    weft_cli::main(weft_cli::Agent {
        run: weft_daemon::run,
        remove: weft_daemon::remove,
    })
}
