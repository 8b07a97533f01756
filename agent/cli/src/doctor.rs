//! `weft doctor`: lets the agent run its tests, and prints the resulting list of problems with their remedies.
//!
//! - [`read`] asks the agent, and examines a host whose agent does not respond.
//! - [`installation_checks`] turns the facts about the installation into findings.
//! - [`page`] prints the findings, and what they do not cover.
//! - [`HostReport`] contains both for `weft bootstrap` and `weft upgrade`, which examine hosts over `ssh`.

mod installation;
mod installation_checks;
mod next_start;
mod page;
mod read;
mod report;
mod survey;

use std::io::Write;

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::ExaminationQuery;
use weft_host::ports::DATA_PATH_PORT;

use crate::args::{DoctorArgs, Format};

pub(crate) use self::page::{print, print_unexamined};
pub(crate) use self::report::HostReport;
pub(crate) use self::survey::{PortSurvey, Survey};

/// Prints the findings.
pub(crate) async fn run(
    client: &Client,
    args: DoctorArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let query = ExaminationQuery { local: false };
    let examination = read::host(client, query, Some(DATA_PATH_PORT))
        .await
        .examination;
    match args.output.format {
        Format::Json => {
            let text = serde_json::to_string_pretty(&examination.findings)
                .map_err(|error| CliError::failed(error.to_string()))?;
            writeln!(out, "{text}")?;
        }
        Format::Table if args.verbose => page::verbose(&examination, out)?,
        Format::Table => page::brief(&examination, out)?,
    }
    Ok(())
}
