//! `weft doctor`: examines this host and its paths to the other nodes, and prints a remedy for each
//! finding.
//!
//! - [`read`] collects [`Facts`] from the agent and the host.
//! - [`checks`] turns them into findings and does nothing else.
//! - [`HostReport`] contains both for `weft bootstrap` and `weft upgrade`, which examine hosts over `ssh`.

mod checks;
mod installation;
mod neighbours;
mod next_start;
mod read;
mod report;
mod saved;
mod survey;

use std::io::{self, Write};

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{Diagnosis, Network, Node, Service, Status};
use weft_base::terminal;
use weft_host::conntrack::ConntrackUsage;
use weft_host::finding::Finding;
use weft_host::ports::DATA_PATH_PORT;
use weft_overlay::host::HostFacts;

use self::installation::Installation;
use self::neighbours::FullTable;
use self::saved::SavedTables;
use crate::args::Format;

pub(crate) use self::checks::SYNCHRONISE;
pub(crate) use self::report::{HostReport, report};
pub(crate) use self::survey::{PortSurvey, Survey};

/// Input of all checks.
#[derive(Clone, Debug)]
struct Facts {
    /// The agent's status, or the error of the request.
    status: Result<Status, String>,
    /// Results of the agent's tests.
    diagnosis: Diagnosis,
    nodes: Vec<Node>,
    networks: Vec<Network>,
    services: Vec<Service>,
    host: HostFacts,
    /// Copies of weft's nftables tables in files that are loaded at boot.
    saved: Vec<SavedTables>,
    /// Neighbour tables of the kernel that were full.
    neighbours: Vec<FullTable>,
    conntrack: Option<ConntrackUsage>,
    /// Facts that matter before the agent starts.
    installation: Installation,
    /// Seconds since the Unix epoch.
    now_s: u64,
}

/// Runs all checks. The most severe findings come first.
pub(crate) async fn findings(client: &Client) -> Vec<Finding> {
    checks::examine(&read::facts(client, Some(DATA_PATH_PORT)).await)
}

/// Prints the findings.
pub(crate) async fn run(
    client: &Client,
    format: Format,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let findings = findings(client).await;
    match format {
        Format::Json => {
            let text = serde_json::to_string_pretty(&findings)
                .map_err(|error| CliError::failed(error.to_string()))?;
            writeln!(out, "{text}")?;
        }
        Format::Table => page(&findings, out)?,
    }
    Ok(())
}

fn page(findings: &[Finding], out: &mut dyn Write) -> io::Result<()> {
    if findings.is_empty() {
        return writeln!(out, "No problems found.");
    }
    for finding in findings {
        let place = finding.node.as_ref();
        let place = place.map_or_else(String::new, |node| format!("{node}: "));
        let message = terminal::line(&finding.message);
        writeln!(out, "{}: {place}{message}", finding.severity)?;
        writeln!(out, "  remedy: {}", terminal::line(&finding.remedy))?;
    }
    Ok(())
}
