//! Client for the encrypted networks of the data-plane process.

use std::hash::{BuildHasher as _, RandomState};
use std::io;

use weft_dataplane::DataplanePaths;
use weft_dataplane::client::DataplaneClient;
use weft_dataplane::wire::esp_update::{UpdateBase, updates};
use weft_dataplane::wire::{DataplaneRequest, EspPath, KeyBytes};
use weft_encrypt::datapath::{PathSpec, PathState, SaName};
use weft_encrypt::esp::Spi;
use weft_encrypt::keys::SaKey;

use crate::dataplane::ProcessNeed;

/// Connection to the current data-plane process.
#[derive(Debug)]
pub(super) struct DataPath {
    paths: DataplanePaths,
    need: ProcessNeed,
    link: Option<DataplaneClient>,
    /// The last update sent to the connected process: its number and specification.
    last_spec: Option<(u64, PathSpec)>,
    connections: u64,
}

impl DataPath {
    pub(super) fn new(paths: DataplanePaths, need: ProcessNeed) -> Self {
        Self {
            paths,
            need,
            link: None,
            last_spec: None,
            connections: 0,
        }
    }

    /// Number of connections made so far.
    pub(super) fn connections(&self) -> u64 {
        self.connections
    }

    /// Applies a specification and returns the resulting state.
    ///
    /// # Errors
    /// With a one-line reason, if the process is not running or refuses.
    pub(super) async fn want(
        &mut self,
        spec: &PathSpec,
        path: EspPath,
    ) -> Result<PathState, String> {
        self.need.set(true);
        let mut link = self.connected().await?;
        let last_spec = self.last_spec.take();
        let before = match &last_spec {
            Some((number, spec)) => UpdateBase::Told(*number, spec),
            None => UpdateBase::Nothing(RandomState::new().hash_one(self.connections)),
        };
        let (mut number, mut state) = (0, None);
        for update in updates(before, spec) {
            number = update.number;
            state = link.esp(update, path).await.map_err(describe_error)?;
        }
        let state =
            state.ok_or("the data-plane process did not report the state of encrypted networks")?;
        self.link = Some(link);
        self.last_spec = Some((number, spec.clone()));
        Ok(state)
    }

    /// Stops carrying encrypted networks.
    pub(super) fn want_nothing(&mut self) {
        self.need.set(false);
        self.link = None;
    }

    /// Installs an inbound key.
    ///
    /// # Errors
    /// As [`want`](Self::want), or with the reason of the process.
    pub(super) async fn install_inbound(
        &mut self,
        name: SaName,
        key: &SaKey,
    ) -> Result<(), String> {
        let key = KeyBytes::of(key);
        self.change(&DataplaneRequest::InstallInbound(name, key))
            .await
    }

    /// Switches to an outbound key.
    ///
    /// # Errors
    /// As [`install_inbound`](Self::install_inbound).
    pub(super) async fn switch_outbound(
        &mut self,
        name: SaName,
        key: &SaKey,
    ) -> Result<(), String> {
        let key = KeyBytes::of(key);
        self.change(&DataplaneRequest::SwitchOutbound(name, key))
            .await
    }

    /// Removes an inbound key and erases it.
    ///
    /// # Errors
    /// As [`install_inbound`](Self::install_inbound).
    pub(super) async fn remove_inbound(&mut self, spi: Spi) -> Result<(), String> {
        self.change(&DataplaneRequest::RemoveInbound(spi)).await
    }

    /// Waits until the process has ended. Never returns while there is no connection.
    pub(super) async fn gone(&mut self) {
        match &self.link {
            Some(link) => link.gone().await,
            None => std::future::pending().await,
        }
        self.link = None;
    }

    async fn change(&mut self, request: &DataplaneRequest) -> Result<(), String> {
        let mut link = self.connected().await?;
        link.change_key(request).await.map_err(describe_error)?;
        self.link = Some(link);
        Ok(())
    }

    /// Returns the connection to the current process. After an error, that may be another one.
    async fn connected(&mut self) -> Result<DataplaneClient, String> {
        match self.link.take() {
            Some(link) => Ok(link),
            None => {
                self.last_spec = None;
                let link = self.connect().await?;
                self.connections += 1;
                Ok(link)
            }
        }
    }

    async fn connect(&self) -> Result<DataplaneClient, String> {
        let link = DataplaneClient::connect(&self.paths.current()).await;
        let link = link.map_err(|error| format!("cannot reach the data-plane process: {error}"))?;
        match link.is_understood() {
            true => Ok(link),
            false => Err("the data-plane process has another version".to_owned()),
        }
    }
}

fn describe_error(error: io::Error) -> String {
    format!("the data-plane process: {error}")
}
