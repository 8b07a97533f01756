//! Describes published ports that should be encrypted between hosts, and are not yet.

use weft_model::cause::first_of;
use weft_model::{EncryptionStage, Node, Service, View};

use super::{Advice, Cause};

/// Most nodes that a remedy names.
const NAMES_MAX: usize = 5;

pub(super) fn advice(service: &Service, view: &View) -> Option<Advice> {
    let stage = *service.encrypted_ports.values().min()?;
    if stage == EncryptionStage::Complete || view.encryption().is_complete() {
        return None;
    }
    let esp_port = view.esp_port();
    let remedy = format!(
        "weft encrypts them once all nodes are up and ESP passes between them, and waits for {}: allow \
         {esp_port}/udp, mend the firewall findings of 'weft doctor', and remove nodes that no longer exist",
        names(view, |node| node.port_encryption <= stage)
    );
    let reason = format!(
        "service {} is on an encrypted network, but published ports from before the upgrade still cross the hosts in clear",
        service.given_name()
    );
    Some(Advice::new(Cause::PublishedPort, reason, remedy))
}

fn names(view: &View, is_awaited: impl Fn(&Node) -> bool) -> String {
    let mut nodes = Vec::from_iter(view.nodes.values().filter(|node| is_awaited(node)));
    // Nodes that are down come first: they block the ESP test of all other nodes.
    nodes.sort_by_key(|node| (!view.is_down(node.id), &node.name));
    first_of(nodes.iter().map(|node| &node.name), NAMES_MAX)
}
