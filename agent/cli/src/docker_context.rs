//! Tells operators how Docker's command line reaches weft.

use std::io::{self, Write};
use std::path::Path;

use weft_base::terminal;
use weft_host::config::DEFAULT_FILE;

/// Prints the commands for a manager that serves Docker's API at `socket`.
pub(crate) fn explain(host: &str, socket: &Path, out: &mut dyn Write) -> io::Result<()> {
    let socket = socket.to_string_lossy();
    let socket = terminal::line(&socket);
    writeln!(
        out,
        "\nTo use 'docker service' and 'docker stack', run on {host}:\n\n    \
         docker context create weft --docker host=unix://{socket} && docker context use weft\n\n\
         To admit users other than root, set socket-group = \"GROUP\" at the top of {DEFAULT_FILE} and\n\
         run 'systemctl restart weft'. The group's members get root access to every host of the cluster."
    )
}

/// Prints the command for services that have returned to Swarm.
pub(crate) fn explain_return(out: &mut dyn Write) -> io::Result<()> {
    writeln!(
        out,
        "\nDeploy them only to Swarm from now on, also in pipelines. If 'docker' points at weft, run:\n\n    \
         docker context use default"
    )
}
