//! Changes the encryption of the whole cluster, and tests it after a join.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use weft_api::types::{
    Advice, ApiError, Cause, ClusterEncryption, EncryptionRequest, ErrorCode, Warning,
};
use weft_model::cause::some_of;
use weft_model::command::{Command, EncryptionChange};
use weft_model::limits::DATA_PATH_PORTS;
use weft_model::protocol::Feature;
use weft_model::state::reserved_port;
use weft_model::{EncryptionMode, NodeId, View};

use super::daemon::Daemon;
use super::own_ports;

/// Time for which a request waits for all stages. They continue without it.
const CHANGE: Duration = Duration::from_secs(20);
/// Time for the first keys and packets of a new node.
const FIRST_CONTACT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

impl Daemon {
    pub(super) async fn change_encryption(
        &self,
        request: EncryptionRequest,
    ) -> Result<ClusterEncryption, ApiError> {
        if request.mode.is_none() && request.port.is_none() {
            return Err(ApiError::invalid(
                "nothing to change; give a mode, a port or both",
            ));
        }
        if let Some(port) = request.port {
            // The state has more exact reasons for the ports that it refuses itself.
            let is_possible = DATA_PATH_PORTS.contains(&port)
                && self.control.with_view(|view| {
                    view.has(Feature::EspPort) && reserved_port(view, port).is_none()
                });
            if is_possible && let Some(advice) = self.control.esp_port_obstacle(port).await {
                return Err(ApiError::advised(ErrorCode::Conflict, advice));
            }
            self.propose(Command::SetEncryption(EncryptionChange::Port(port)))
                .await?;
        }
        if let Some(mode) = request.mode {
            self.member_view(|view, _| match mode {
                EncryptionMode::Never => Ok(()),
                EncryptionMode::Auto | EncryptionMode::Always => own_ports::check_encryption(view),
            })?;
            self.propose(Command::SetEncryption(EncryptionChange::Mode(mode)))
                .await?;
        }
        let deadline = Instant::now() + self.control.timing().scaled(CHANGE);
        while let Some(mut advice) = self.control.with_view(View::encryption_delay) {
            if Instant::now() >= deadline {
                advice
                    .reason
                    .insert_str(0, "the setting is stored, but the change waits: ");
                return Err(ApiError::advised(ErrorCode::Failed, advice));
            }
            sleep(POLL).await;
        }
        Ok(self.control.with_view(ClusterEncryption::of))
    }

    /// Waits until a new node exchanges ESP with all members, if it needs that. Returns what its operator must know.
    pub(super) async fn first_contact(&self, this: NodeId) -> Option<Warning> {
        let encryption = self.control.with_view(ClusterEncryption::of);
        if !encryption.encrypted {
            return encryption.warning;
        }
        let mut silent: BTreeMap<_, _> = self.control.with_view(|view| {
            let others = view
                .nodes
                .values()
                .filter(|row| row.id != this && !view.is_down(row.id));
            others.map(|row| (row.test_addr(), row.id)).collect()
        });
        let deadline = Instant::now() + FIRST_CONTACT;
        while !silent.is_empty() && Instant::now() < deadline {
            self.tunnels.remove_reached(true, &mut silent).await;
        }
        let names: BTreeSet<_> = self.control.with_view(|view| {
            silent
                .values()
                .filter_map(|node| Some(view.nodes.get(node)?.name.clone()))
                .collect()
        });
        if names.is_empty() {
            return None;
        }
        let reason = format!(
            "no ESP passes between this host and {}, so their containers do not reach each other",
            some_of(&names)
        );
        let remedy = format!(
            "allow or forward {}/udp like the control port; 'weft doctor' finds other causes",
            encryption.esp_port()
        );
        Some(Warning::advised(
            None,
            &Advice::new(Cause::EspBlocked, reason, remedy),
        ))
    }
}
