//! The part of `weft bootstrap --migrate` that moves Swarm's services.

use std::io::{self, Write};

use futures_util::future::join_all;
use weft_api::exit::CliError;
use weft_base::terminal;

use super::host::{Host, HostState};
use super::step::Step;

/// The plan of the move, made before any host changes.
#[derive(Default)]
pub(super) struct Preview {
    output: String,
    /// Why the move would be refused.
    error: Option<String>,
}

impl Preview {
    pub(super) async fn print(hosts: &[Host<'_>], out: &mut dyn Write) -> io::Result<Self> {
        let Some(first) = hosts.first() else {
            return Ok(Self::default());
        };
        let surveys = join_all(
            hosts
                .iter()
                .map(|host| host.perform::<Option<_>>(&Step::SurveyTasks)),
        )
        .await;
        // The plan reports the tasks of hosts that have not answered.
        let step = Step::PreviewMigration(surveys.into_iter().flatten().flatten().collect());
        let (output, error) = run(first, &step).await;
        writeln!(out, "Plan for Swarm's services:")?;
        for line in output.lines().chain(error.as_deref()) {
            writeln!(out, "  {}", terminal::line(line))?;
        }
        writeln!(out)?;
        Ok(Self { output, error })
    }

    /// Fails if the move would be refused. A real run installs weft all the same, because most remedies need it.
    pub(super) fn verdict(&self) -> Result<(), CliError> {
        if self.error.is_none() {
            return Ok(());
        }
        Err(CliError::failed(
            "Swarm's services would not move; see the plan above",
        ))
    }

    pub(super) async fn migrate(
        &self,
        host: &Host<'_>,
        out: &mut dyn Write,
    ) -> Result<(), CliError> {
        out.flush()?;
        host.progress("moves Swarm's services");
        // Shown if this command is interrupted.
        let during = "completes the move of Swarm's services by itself; 'weft doctor' there shows the result";
        let before = host.state.replace(HostState::Other(during.to_owned()));
        let (output, error) = run(host, &Step::Migrate).await;
        host.state.replace(before);
        let is_new =
            |line: &&str| error.is_some() || !self.output.lines().any(|shown| shown == *line);
        for line in output.lines().filter(is_new) {
            writeln!(out, "{}", terminal::line(line))?;
        }
        error.map_or(Ok(()), |error| {
            Err(CliError::failed(format!("{}: {error}", host.name)))
        })
    }
}

/// Returns the output and the error of a step.
async fn run(host: &Host<'_>, step: &Step) -> (String, Option<String>) {
    let answer = host.perform(step).await;
    answer.unwrap_or_else(|lost| (String::new(), Some(lost)))
}
