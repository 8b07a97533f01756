//! Corrects the causes and remedies of failures between hosts that are not on one private network.
#![deny(clippy::disallowed_methods, reason = "a pure module")]

use weft_api::types::{Cause, EncryptionMode, Finding, NodePath, Status};
use weft_model::{LABEL_RELAY, Role, is_public};

pub(super) fn explain(status: &Status, findings: &mut [Finding]) {
    let esp_port = status.cluster_encryption.esp_port();
    for finding in findings {
        let is_to = |name: &String| finding.node.as_ref() == Some(name);
        let path = status
            .paths
            .iter()
            .find(|path| status.name.as_ref() == Some(&path.from) && is_to(&path.to));
        let Some((path, peer)) = path.zip(status.peers.iter().find(|peer| is_to(&peer.name)))
        else {
            continue;
        };
        if !path.nat.is_empty() {
            explain_nat(path, peer.addr.port(), esp_port, finding);
            if finding.cause == Cause::AgentUnreachable && peer.role == Role::Manager {
                finding.remedy += &format!(
                    "; if it has a new public address, repeat 'weft join' with it on {}",
                    path.from
                );
            }
        } else if finding.cause == Cause::TunnelBlocked
            && is_public(path.address.ip())
            && status.cluster_encryption.mode != Some(EncryptionMode::Never)
        {
            finding.remedy = format!(
                "{}, because VXLAN has no authentication; on a LAN that you trust, {}",
                encrypt(esp_port),
                finding.remedy
            );
        }
    }
}

fn encrypt(esp_port: u16) -> String {
    format!("allow {esp_port}/udp between the hosts, and run 'weft encryption always' on a manager")
}

fn explain_nat(path: &NodePath, control_port: u16, esp_port: u16, finding: &mut Finding) {
    let NodePath { from, to, nat, .. } = path;
    let behind = match &nat[..] {
        [one] => format!("{one} is behind NAT"),
        _ => "both hosts are behind NAT".to_owned(),
    };
    match finding.cause {
        Cause::TunnelBlocked => {
            finding.cause = Cause::Nat;
            finding.message = format!(
                "plain networks have no traffic between {from} and {to}: {behind}, which only encrypted ones pass"
            );
            finding.remedy = encrypt(esp_port);
        }
        Cause::EspBlocked if nat.len() > 1 => {
            finding.message += &format!("; {behind}");
            finding.remedy += &format!(
                "; such a pair needs a relay: a running member that both reach on that port, without the label \
                 {LABEL_RELAY}=false. Otherwise a router must forward the port to its host"
            );
        }
        Cause::EspBlocked => {
            finding.message += &format!("; {behind}, and {from} sends to {}", path.address)
        }
        Cause::NoKeys if nat.len() > 1 => {
            finding.cause = Cause::NoPath;
            finding.message += &format!("; {behind}");
            finding.remedy = format!(
                "if both agents run, start a member that both reach, without the label {LABEL_RELAY}=false, \
                 or forward {control_port}/udp and {esp_port}/udp to one of the hosts"
            );
        }
        Cause::AgentUnreachable if nat.contains(to) => {
            finding.message += &format!("; {to} is behind NAT");
            finding.remedy = format!(
                "start the agent there ('systemctl start weft'); if it runs, check that site's internet connection, \
                 and that {control_port}/udp passes between it and the managers"
            );
        }
        _ => {}
    }
}
