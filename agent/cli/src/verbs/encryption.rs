//! `weft encryption`.

use std::io::Write;

use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{ApiError, ClusterEncryption, EncryptionRequest};
use weft_base::terminal;
use weft_model::limits::ESP_PORT;

use super::read;
use crate::args::{EncryptionArgs, Format};

pub(super) async fn encryption(
    client: &Client,
    args: EncryptionArgs,
    out: &mut dyn Write,
) -> Result<(), CliError> {
    let EncryptionArgs { mode, port, .. } = args;
    let state = if mode.is_some() || port.is_some() {
        client
            .set_encryption(&EncryptionRequest { mode, port })
            .await?
    } else {
        let status = client.status().await?;
        status.data_path_port.ok_or_else(ApiError::not_member)?;
        status.cluster_encryption
    };
    if args.format == Format::Json {
        return read::json(&state, out);
    }
    writeln!(out, "{}", describe(&state))?;
    if let Some(warning) = &state.warning {
        writeln!(out, "{}", terminal::line(&warning.message))?;
    }
    Ok(())
}

/// Returns the setting and its effect.
pub(super) fn describe(state: &ClusterEncryption) -> String {
    let mode = state
        .mode
        .map_or("not set".to_owned(), |mode| mode.to_string());
    let effect = if state.changing {
        "the hosts are changing over"
    } else if state.encrypted {
        "all overlay networks and published ports are encrypted"
    } else {
        "only networks with --encrypted are encrypted"
    };
    match state.esp_port() {
        ESP_PORT => format!("{mode}: {effect}"),
        port => format!("{mode}: {effect}; ESP uses port {port}/udp"),
    }
}
