//! `weft ui` and `weft lab ui`.

use std::io::Write;
use std::sync::Arc;

use futures_util::FutureExt;
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_host::finding::{Finding, Severity};
use weft_lab::Host;
use weft_ui::{Examine, Page};

use super::read::json_line;
use crate::args::{Format, UiArgs};

pub(super) async fn run(
    client: &Client,
    args: UiArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let own = client.clone();
    let examine = move || {
        let client = own.clone();
        async move { crate::doctor::findings(&client).await }.boxed()
    };
    serve(client.clone(), Arc::new(examine), args, out).await
}

/// Serves from outside the lab, where the browser is.
pub(super) async fn of_lab(host: Host, args: UiArgs, out: &mut dyn Write) -> Result<(), CliError> {
    let client = Client::new(host.agent_socket());
    let examine = move || {
        let mut doctor = tokio::process::Command::from(host.command("weft"));
        let output = doctor.args(["doctor", "--format", "json"]).output();
        let ended = || {
            vec![Finding::new(
                Severity::Error,
                "lab",
                "the lab does not respond",
                "see 'weft lab status'",
            )]
        };
        output
            .map(move |output| {
                output
                    .ok()
                    .and_then(|it| serde_json::from_slice(&it.stdout).ok())
                    .unwrap_or_else(ended)
            })
            .boxed()
    };
    serve(client, Arc::new(examine), args, out).await
}

async fn serve(
    client: Client,
    examine: Examine,
    args: UiArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    client.status().await?;
    let page = Page::bind(args.listen).await.map_err(|error| {
        CliError::failed(format!(
            "cannot listen on {}: {error}; choose another port with --listen",
            args.listen
        ))
    })?;
    match args.output.format {
        Format::Json => json_line(&serde_json::json!({"url": page.url()}), out)?,
        Format::Table => {
            let (address, host) = (
                page.address(),
                nix::unistd::gethostname().unwrap_or_default(),
            );
            writeln!(out, "Open {}", page.url())?;
            writeln!(
                out,
                "On another machine, first run: ssh -N -L {address}:{address} {}",
                host.display()
            )?;
            writeln!(out, "Ctrl-C stops the page.")?;
        }
    }
    out.flush()?;
    page.serve(client, examine).await;
    Ok(())
}
