//! UDP ports that carry the cluster's own traffic and therefore cannot be published.

use std::net::IpAddr;

use weft_api::types::{ApiError, ErrorCode, Port, Protocol};
use weft_encrypt::datapath::ESP_PORT;
use weft_model::state::reserved_port;
use weft_model::{PublishedPort, View};

/// Rejects publishing a port that the cluster needs. From protocol 9 on, the managers check this themselves.
pub(super) fn check_published(view: &View, port: &Port) -> Result<(), ApiError> {
    let udp = Some(port.published).filter(|_| port.protocol == Protocol::Udp);
    match udp.and_then(|number| Some((number, reserved_port(view, number)?))) {
        None => Ok(()),
        Some((number, used_for)) => Err(ApiError::new(
            ErrorCode::Conflict,
            format!("port {number}/udp is used by weft's own {used_for}; publish another port"),
        )),
    }
}

/// Rejects encrypting a network while a port that encryption needs is published.
pub(super) fn check_encryption(view: &View) -> Result<(), ApiError> {
    let ports = encryption_ports(view);
    let is_in_the_way = |port: &&PublishedPort| {
        port.protocol == Protocol::Udp && ports.contains(&port.published) && is_vtep(view, port.ip)
    };
    let found = { view.services.values() }
        .find_map(|service| Some((service, service.ports.iter().find(is_in_the_way)?)));
    let Some((service, port)) = found else {
        return Ok(());
    };
    let (number, name) = (port.published, &service.name);
    Err(ApiError::new(
        ErrorCode::Conflict,
        format!(
            "encrypted networks need port {number}/udp, which service {name} publishes; remove it \
             first with 'weft service update --publish-rm {number}/udp {name}'"
        ),
    ))
}

/// Returns the ports of ESP and of the tunnels inside it.
fn encryption_ports(view: &View) -> Vec<u16> {
    let inner = view.cluster.as_ref().map(weft_model::Cluster::inner_port);
    inner.into_iter().chain([ESP_PORT]).collect()
}

/// Whether a port published on `ip`, or on all addresses, includes a VTEP.
fn is_vtep(view: &View, ip: Option<IpAddr>) -> bool {
    ip.is_none_or(|ip| { view.nodes.values() }.any(|node| node.data_path_addr == ip))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use weft_model::samples::{service, view};
    use weft_model::{Change, PublishMode, Service, SourceMode};

    use super::*;

    fn port(published: u16, ip: Option<&str>) -> PublishedPort {
        PublishedPort {
            published,
            target: 80,
            protocol: Protocol::Udp,
            mode: PublishMode::Ingress,
            ip: ip.map(|ip| ip.parse().unwrap()),
            source: SourceMode::Preserve,
            allow_from: Vec::new(),
            force: false,
        }
    }

    fn refusal(view: &View, published: &PublishedPort) -> Option<String> {
        let refused = check_published(view, &Port::from(published));
        refused.err().map(|error| error.message)
    }

    #[test]
    fn cluster_ports_cannot_be_published() {
        let said = |number, ip| refusal(&view(), &port(number, ip)).unwrap_or_default();
        assert!(said(4789, None).contains("tunnels"));
        assert!(said(2377, None).contains("control plane"));
        for number in [4500, 4790] {
            assert!(said(number, None).contains("encrypted tunnels"));
            assert!(said(number, Some("192.0.2.1")).contains("encrypted tunnels"));
        }
        assert_eq!(said(4501, None), "");
    }

    #[test]
    fn encryption_waits_for_free_ports() {
        let mut view = view();
        assert!(check_encryption(&view).is_ok());
        let with = |published| {
            let row = Service {
                ports: vec![port(published, None)],
                ..service(1, &[1])
            };
            Change::Service(Arc::new(row))
        };
        view.apply(6, &[with(4500)]);
        let refused = check_encryption(&view).unwrap_err().message;
        assert!(refused.contains("--publish-rm 4500/udp s1"), "{refused}");
        view.apply(7, &[with(4501)]);
        assert!(check_encryption(&view).is_ok());
    }
}
