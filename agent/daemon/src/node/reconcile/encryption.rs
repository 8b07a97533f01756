//! Prepares a node for encrypted networks before they are programmed, and cleans up after their removal.

use tracing::{debug, warn};
use weft_encrypt::datapath::{DeviceForm, PathSpec};
use weft_model::{NetworkId, NodeId};
use weft_overlay::{NetworkPart, Tunnel};

use super::Reconciler;
use crate::node::encryption::{EncryptionSpec, SelectedDatapath};
use crate::translate;

/// Error while an encrypted network must not send any frame.
pub(super) const UNPREPARED: &str = "encrypted networks are not ready on this node";

impl Reconciler {
    /// Whether a network's frames must be encrypted on the underlay.
    pub(super) fn is_encrypted(&self, network: NetworkId) -> bool {
        let row = self.view.networks.get(&network);
        row.is_some_and(|row| row.settings.encrypted)
    }

    /// Marks all encrypted networks for the next reconciliation.
    pub(super) fn recheck_encrypted(&mut self) {
        let networks = self.view.networks.values();
        let encrypted = networks.filter(|network| network.settings.encrypted);
        let encrypted: Vec<NetworkId> = encrypted.map(|network| network.id).collect();
        self.recheck(encrypted, &NetworkPart::Sandbox);
    }

    /// Applies this node's encryption configuration. Must precede the programming of encrypted networks.
    pub(super) async fn encryption_pass(&mut self, node: NodeId) {
        let mut encryption = translate::encryption(&self.view, &self.index, node);
        let mut path = Err(UNPREPARED.to_owned());
        if let Some(encryption) = &mut encryption {
            path = self.encryptor.choose(encryption.path.local).await;
            if path == Ok(SelectedDatapath::Userspace(DeviceForm::Port)) {
                self.add_ports(&mut encryption.path, node);
            }
        }
        if encryption != self.encryption {
            let peers = encryption.as_ref().map(|wanted| wanted.peers.len());
            debug!(?peers, "encryption settings changed");
            self.encryption = encryption;
        }
        if let Some(encryption) = self.encryption.clone() {
            self.last = Some(encryption.clone());
            let tunnel = match encryption.path.form {
                DeviceForm::Vxlan => Tunnel::Vxlan,
                DeviceForm::Port => Tunnel::Port,
            };
            let wanted = EncryptionSpec {
                node,
                encryption,
                path,
            };
            let closed = self.encryptor.want(Some(wanted)).await.map(|()| tunnel);
            if closed.as_ref().ok() != self.closed.as_ref().ok() {
                self.recheck_encrypted();
            }
            self.closed = closed;
        }
    }

    /// Adds the ports of all encrypted networks with a sandbox on this node.
    fn add_ports(&self, path: &mut PathSpec, node: NodeId) {
        path.form = DeviceForm::Port;
        let networks = self.view.networks.values();
        for network in networks.filter(|row| row.settings.encrypted && row.vni.is_some()) {
            if let Some(sandbox) = self.sandbox(network.id, node) {
                let netns = self.netns_dir.join(network.id.to_string());
                path.ports
                    .insert(sandbox.vni, translate::port(&sandbox, netns));
            }
        }
    }

    /// Removes encryption after the last encrypted network. If a network could not be removed, its tunnel may
    /// still exist: then all keys are removed, but the host stays closed.
    pub(super) async fn without_encryption(&mut self, node: NodeId, all_gone: bool) {
        if self.encryption.is_some() {
            return;
        }
        self.closed = Err(UNPREPARED.to_owned());
        match (all_gone, self.last.clone()) {
            (true, _) => self.take_encryption_away().await,
            (false, Some(last)) => {
                let encryption = last.without_peers();
                let path = self.encryptor.choose(encryption.path.local).await;
                let wanted = EncryptionSpec {
                    node,
                    encryption,
                    path,
                };
                if let Err(error) = self.encryptor.want(Some(wanted)).await {
                    warn!(
                        error,
                        "cannot protect the remains of encrypted networks; their traffic may be unencrypted"
                    );
                }
            }
            // Leave the configuration of an earlier agent in place.
            (false, None) => {}
        }
    }

    pub(super) async fn take_encryption_away(&mut self) {
        self.last = None;
        self.closed = Err(UNPREPARED.to_owned());
        if let Err(error) = self.encryptor.want(None).await {
            debug!(
                error,
                "cannot remove the configuration of encrypted networks"
            );
        }
    }
}
