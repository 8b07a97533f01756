//! `weft ui` and `weft lab ui`.

use std::io::Write;

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_lab::Host;
use weft_ui::Page;

use super::read::json_line;
use crate::args::{Format, UiArgs};

/// Serves from outside the lab, where the browser is.
pub(super) async fn of_lab(host: Host, args: UiArgs, out: &mut dyn Write) -> Result<(), CliError> {
    run(&Client::new(host.agent_socket()), args, out).await
}

pub(super) async fn run(
    client: &Client,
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
    page.serve(client.clone()).await;
    Ok(())
}
