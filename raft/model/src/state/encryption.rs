//! Moves the encryption of the whole cluster through its stages, each time that all nodes have reported the former one.

use super::ports::reserved_port;
use super::refuse::conflict;
use super::{CommandDecision, State, check};
use crate::command::{EncryptionChange, Object, Refusal};
use crate::limits::ESP_PORT;
use crate::rows::{
    Change, Cluster, ClusterEncryption, EncryptionMode, EncryptionReadiness, EncryptionStage,
    Protocol, Revision,
};

impl State {
    pub(super) fn set_encryption(
        &self,
        index: Revision,
        cluster: &Cluster,
        change: EncryptionChange,
    ) -> Result<CommandDecision, Refusal> {
        let mut next = cluster.clone();
        let encryption = &mut next.encryption;
        match change {
            EncryptionChange::Port(port) => return self.set_esp_port(cluster, port),
            EncryptionChange::Mode(mode) => {
                if encryption.mode.is_some() && self.keeps_encrypting(None) {
                    // The nodes are at this stage, although a restore has taken it from the row.
                    encryption.stage = Some(EncryptionStage::Complete);
                }
                encryption.mode = Some(mode);
                encryption.is_wanted = self.wants_encryption(mode);
            }
            EncryptionChange::Begin => encryption.is_wanted |= encryption.protects_sites(),
            EncryptionChange::Cancel => {
                encryption.is_wanted &= !self.view.is_encryption_tentative()
            }
        }
        if *encryption == cluster.encryption {
            return Ok(CommandDecision::new(Object::None, Vec::new()));
        }
        encryption.since = index;
        if !encryption.is_wanted && !cluster.encryption.sends() && cluster.encryption.is_wanted {
            // No node has used the encrypted path, so a silent one need not agree.
            encryption.stage = None;
        }
        let mut changes = Vec::new();
        if !encryption.is_wanted {
            changes = self.drop_aliases(index)?;
        }
        changes.insert(0, Change::Cluster(next));
        Ok(CommandDecision::new(Object::None, changes))
    }

    fn set_esp_port(&self, cluster: &Cluster, port: u16) -> Result<CommandDecision, Refusal> {
        if port == cluster.esp_port() {
            return Ok(CommandDecision::new(Object::None, Vec::new()));
        }
        let next = Cluster {
            custom_esp_port: (port != ESP_PORT).then_some(port),
            ..cluster.clone()
        };
        check::esp_port(&next)?;
        let published = self.index.published.holder(Protocol::Udp, port);
        let user = if let Some(purpose) = reserved_port(&self.view, port) {
            format!("weft's own {purpose} uses it")
        } else if let Some(service) = published {
            format!("service {} publishes it", self.service_name(service))
        } else if let Some(found) = self.view.udp_listener(port) {
            found.to_string()
        } else {
            return Ok(CommandDecision::new(
                Object::None,
                vec![Change::Cluster(next)],
            ));
        };
        Err(conflict(format_args!(
            "ESP port {port} is refused: {user}; choose another port"
        )))
    }

    pub(super) fn wants_encryption(&self, mode: EncryptionMode) -> bool {
        match mode {
            EncryptionMode::Auto => self.view.spans_sites(),
            EncryptionMode::Always => true,
            EncryptionMode::Never => false,
        }
    }

    /// Whether changes that the view does not contain yet lead tunnels to a further address.
    pub(super) fn adds_tunnel_end(&self, changes: &[Change]) -> bool {
        changes.iter().any(|change| {
            let Change::Node(row) = change else {
                return false;
            };
            let old = self.view.nodes.get(&row.id);
            old.is_none_or(|old| {
                old.data_path_addr != row.data_path_addr || old.is_remote() != row.is_remote()
            })
        })
    }

    /// Completes changes that the view already contains.
    pub(super) fn settle_encryption(&mut self, has_new_end: bool, changes: &mut Vec<Change>) {
        let mut next = self.view.encryption();
        if has_new_end && next.protects_sites() && self.view.spans_sites() {
            // Nodes learn of both together, so none sends a clear packet there. A manager lets the stages pass first.
            next.is_wanted = true;
            next.stage = Some(EncryptionStage::Complete);
        } else {
            next.stage = self.next_stage(next);
        }
        if let Some(cluster) = &mut self.view.cluster
            && cluster.encryption != next
        {
            next.since = self.view.revision;
            cluster.encryption = next;
            changes.retain(|change| !matches!(change, Change::Cluster(_)));
            changes.insert(0, Change::Cluster(cluster.clone()));
        }
    }

    fn next_stage(&self, now: ClusterEncryption) -> Option<EncryptionStage> {
        use EncryptionStage::{Complete, Pending, Switching};
        if self.view.nodes.len() == 1 {
            return now.is_wanted.then_some(Complete);
        }
        let ready = EncryptionReadiness {
            since: now.since,
            obstacle: None,
        };
        // Nodes that are down count too: their kernels may still forward.
        let mut unready = self
            .view
            .nodes
            .values()
            .filter(|row| row.readiness != ready);
        if now.is_changing()
            && unready.any(|row| !now.is_wanted || !self.keeps_encrypting(Some(row.id)))
        {
            return now.stage;
        }
        match (now.is_wanted, now.stage) {
            (true, None) | (false, Some(Switching)) => Some(Pending),
            (true, Some(Pending)) | (false, Some(Complete)) => Some(Switching),
            (true, Some(Switching | Complete)) => Some(Complete),
            (false, Some(Pending) | None) => None,
        }
    }
}
