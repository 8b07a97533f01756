//! Client for the local API of an agent, from outside its host and without a process per request.

use std::path::PathBuf;

use anyhow::Result;
use tokio::runtime::{Builder, Runtime};
use weft_api::client::Client;
use weft_api::exit::CliError;
use weft_api::types::{Endpoint, Network, Node, Status};

/// Client for one agent's socket.
pub struct Api {
    runtime: Runtime,
    client: Client,
}

impl Api {
    /// Opens the API at this socket. The agent need not be ready.
    pub(crate) fn at(socket: PathBuf) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let client = Client::new(socket);
        Ok(Self { runtime, client })
    }

    /// Sends one request and waits for the answer.
    pub fn ask<T>(
        &self,
        question: impl AsyncFnOnce(&Client) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        self.runtime.block_on(question(&self.client))
    }

    /// As `weft status`.
    pub fn status(&self) -> Result<Status, CliError> {
        self.ask(async |client| client.status().await)
    }

    /// As `weft node ls`.
    pub fn nodes(&self) -> Result<Vec<Node>, CliError> {
        self.ask(async |client| client.nodes().await)
    }

    /// As `weft network ls`.
    pub fn networks(&self) -> Result<Vec<Network>, CliError> {
        self.ask(async |client| client.networks().await)
    }

    /// As `weft endpoint ls`.
    pub fn endpoints(&self) -> Result<Vec<Endpoint>, CliError> {
        self.ask(async |client| client.endpoints().await)
    }
}
