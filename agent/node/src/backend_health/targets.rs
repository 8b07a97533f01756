//! Translates the health checks of services for the prober.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_model::{
    BackendState, Endpoint, EndpointId, HealthCheck, Probe, Service, SourceMode, View,
};
use weft_translate::netns;

use crate::health::{self, Check, ProbeTarget};

/// Returns the health checks of these endpoints: for members of services with a health check, unless they are
/// draining, are held or were attached before this boot.
pub(super) fn health_targets<'a>(
    view: &View,
    rows: impl Iterator<Item = &'a Endpoint>,
    boot_id: &str,
) -> BTreeMap<EndpointId, ProbeTarget> {
    let rows = rows.filter(|row| {
        row.service.is_some()
            && row.backend != BackendState::Draining
            && row.hold.is_none()
            && row.attachment.boot_id == boot_id
    });
    rows.filter_map(|row| {
        let service = view.services.get(&row.service?)?;
        let target = ProbeTarget {
            netns: netns(&row.attachment),
            address: row.addresses().next()?,
            check: check(service, service.settings.health.as_ref()?),
        };
        Some((row.id, target))
    })
    .collect()
}

/// Returns the health changes to report: results that differ from the endpoint's row, except for draining
/// members.
pub(super) fn health_changes(
    view: &View,
    found: impl Iterator<Item = (EndpointId, bool)>,
) -> Vec<(EndpointId, BackendState)> {
    let news = found.filter_map(|(id, healthy)| {
        let row = view.endpoints.get(&id)?;
        let state = match healthy {
            true => BackendState::Ready,
            false => BackendState::Unhealthy,
        };
        let same = row.backend == state || row.backend == BackendState::Draining;
        (row.service.is_some() && row.hold.is_none() && !same).then_some((id, state))
    });
    news.collect()
}

/// A server behind a port with `source=proxy-v2` drops connections without the PROXY header.
fn check(service: &Service, check: &HealthCheck) -> Check {
    let proxied = |target| {
        let mut ports = service.ports.iter();
        ports.any(|port| port.target == target && port.source == SourceMode::ProxyV2)
    };
    Check {
        probe: match check.probe.clone() {
            Probe::Tcp { port } => health::Probe::Tcp { port },
            Probe::Http { port, path } => health::Probe::Http {
                port,
                path,
                proxy: proxied(port),
            },
            Probe::Exec { command } => health::Probe::Exec { command },
        },
        interval: Duration::from_millis(check.interval_ms.into()),
        timeout: Duration::from_millis(check.timeout_ms.into()),
        retries: check.retries,
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;

    use weft_model::samples::{endpoint, view};
    use weft_model::*;

    use super::*;

    const BOOT: &str = "this boot";

    fn service(number: u8, health: Option<HealthCheck>) -> Change {
        Change::Service(Arc::new(Service {
            id: ServiceId::new([number; 10]),
            name: format!("s{number}"),
            networks: Vec::new(),
            ports: Vec::new(),
            mode: EndpointMode::Vip,
            settings: ServiceSettings {
                scheduler: Scheduler::RoundRobin,
                affinity: None,
                drain_timeout_ms: 0,
                idle_timeout_s: None,
                health,
            },
            labels: Labels::new(),
            revision: 1,
            ends_with_endpoints: false,
            mesh_ports: Default::default(),
            encrypted_ports: Default::default(),
        }))
    }

    fn check(probe: Probe) -> HealthCheck {
        HealthCheck {
            probe,
            interval_ms: 1500,
            timeout_ms: 700,
            retries: 3,
        }
    }

    fn member(number: u8, node: u8, service: u8, backend: BackendState) -> Endpoint {
        let mut row = endpoint(number, 1, node);
        row.attachment.boot_id = BOOT.to_owned();
        (row.service, row.backend) = (Some(ServiceId::new([service; 10])), backend);
        row
    }

    fn id(number: u8) -> EndpointId {
        EndpointId::new([number; 10])
    }

    /// Service 1 has a health check and service 2 has none.
    fn view_with(rows: impl IntoIterator<Item = Endpoint>) -> View {
        let mut view = view();
        view.apply(
            6,
            &[
                service(1, Some(check(Probe::Tcp { port: 80 }))),
                service(2, None),
            ],
        );
        let rows = rows.into_iter().map(|row| Change::Endpoint(Arc::new(row)));
        view.apply(7, &rows.collect::<Vec<_>>());
        view
    }

    #[test]
    fn local_backends_with_health_check_are_probed() {
        let mut earlier = member(14, 1, 1, BackendState::Ready);
        earlier.attachment.boot_id = "another boot".to_owned();
        let mut stranger = member(15, 1, 1, BackendState::Starting);
        stranger.service = None;
        let view = view_with([
            member(10, 1, 1, BackendState::Starting),
            member(11, 1, 1, BackendState::Unhealthy),
            member(12, 1, 1, BackendState::Draining),
            member(13, 2, 1, BackendState::Ready),
            earlier,
            stranger,
            member(16, 1, 2, BackendState::Starting),
        ]);
        let index = weft_translate::services::ServiceIndex::of(&view);
        let targets = health_targets(&view, index.endpoints_on(NodeId::new([1; 10])), BOOT);
        assert_eq!(
            targets.keys().copied().collect::<Vec<_>>(),
            [id(10), id(11)]
        );
        let target = &targets[&id(10)];
        assert_eq!(target.address, IpAddr::from([10, 0, 1, 10]));
        assert_eq!(target.netns.inode, 10);
        let expected = Check {
            probe: health::Probe::Tcp { port: 80 },
            interval: Duration::from_millis(1500),
            timeout: Duration::from_millis(700),
            retries: 3,
        };
        assert_eq!(target.check, expected);
    }

    #[test]
    fn all_probe_types_are_translated() {
        let (path, command) = ("/health".to_owned(), vec!["true".to_owned()]);
        let Change::Service(service) = service(1, None) else {
            panic!("no service");
        };
        let mut service = Service::clone(&service);
        let probe = |service: &Service, probe| super::check(service, &check(probe)).probe;
        let http = Probe::Http {
            port: 81,
            path: path.clone(),
        };
        let asked = |proxy| health::Probe::Http {
            port: 81,
            path: path.clone(),
            proxy,
        };
        assert_eq!(probe(&service, http.clone()), asked(false));
        let port = |target, source| PublishedPort {
            published: 8000 + target,
            target,
            protocol: Protocol::Tcp,
            mode: PublishMode::Ingress,
            ip: None,
            source,
            allow_from: Vec::new(),
            force: false,
        };
        service.ports = vec![
            port(80, SourceMode::ProxyV2),
            port(81, SourceMode::Preserve),
        ];
        assert_eq!(probe(&service, http.clone()), asked(false));
        service.ports.push(port(81, SourceMode::ProxyV2));
        assert_eq!(probe(&service, http), asked(true));
        let exec = Probe::Exec {
            command: command.clone(),
        };
        assert_eq!(probe(&service, exec), health::Probe::Exec { command });
    }

    #[test]
    fn only_changed_health_is_reported() {
        use BackendState::{Draining, Ready, Starting, Unhealthy};
        let states = [Starting, Ready, Unhealthy, Draining];
        let numbered = (10..).zip(states);
        let mut rows: Vec<Endpoint> = numbered.map(|(n, state)| member(n, 1, 1, state)).collect();
        rows.push(Endpoint {
            service: None,
            ..member(14, 1, 1, Starting)
        });
        let view = view_with(rows);
        // The last endpoint no longer exists.
        let news = |healthy| health_changes(&view, (10..=15).map(|n| (id(n), healthy)));
        assert_eq!(news(true), [(id(10), Ready), (id(12), Ready)]);
        assert_eq!(news(false), [(id(10), Unhealthy), (id(11), Unhealthy)]);
    }
}
