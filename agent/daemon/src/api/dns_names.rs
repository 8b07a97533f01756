//! Keeps the DNS names in an operator's commands, so that the cluster can resolve them again.

use std::net::IpAddr;

use weft_api::types::ApiError;
use weft_model::NodeId;
use weft_model::command::{Command, NodeChange};
use weft_model::limits::CONTROL_PORT;
use weft_model::name::is_dns_name;
use weft_model::protocol::Feature;
use weft_overlay::host::HostFacts;
use weft_raft::control::DnsTarget;

use super::daemon::Daemon;

/// Returns the name and the port in `HOST[:PORT]`; `None` if HOST is an address.
pub(super) fn target(text: &str) -> Option<DnsTarget> {
    let (name, port) = match text.rsplit_once(':') {
        Some((name, port)) => (name, port.parse().ok()?),
        None => (text, CONTROL_PORT),
    };
    let is_name = name.parse::<IpAddr>().is_err() && is_dns_name(name);
    is_name.then(|| DnsTarget {
        name: name.to_owned(),
        port,
    })
}

/// Returns the DNS name in a value of `--advertise-addr`, which may also name an interface.
///
/// A name without a dot is left out. It is usually the host's own name, which other hosts may not resolve.
pub(super) fn advertised(facts: &HostFacts, wanted: &str) -> Option<String> {
    let name = target(wanted)?.name;
    let is_interface = facts.links.iter().any(|link| link.name == name);
    (name.contains('.') && !is_interface).then_some(name)
}

impl Daemon {
    /// Records under which DNS name a node is advertised, if any.
    pub(super) async fn advertise_name(
        &self,
        id: NodeId,
        name: Option<String>,
    ) -> Result<(), ApiError> {
        let is_new = self.control.with_view(|view| {
            view.has(Feature::MovedNodes)
                && view.nodes.get(&id).is_some_and(|row| row.dns_name != name)
        });
        if is_new {
            let change = Box::new(NodeChange {
                dns_name: Some(name),
                ..NodeChange::default()
            });
            self.propose(Command::UpdateNode { id, change }).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_are_kept() {
        let kept = |text| target(text).map(|target| format!("{} {}", target.name, target.port));
        assert_eq!(kept("home.example").unwrap(), "home.example 2377");
        assert_eq!(kept("home.example.:9").unwrap(), "home.example. 9");
        for address in [
            "192.0.2.1",
            "192.0.2.1:9",
            "2001:db8::1",
            "[2001:db8::1]:9",
            "a b",
            "",
        ] {
            assert_eq!(kept(address), None, "{address}");
        }
    }
}
