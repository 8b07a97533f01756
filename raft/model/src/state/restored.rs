//! Rows that nodes register again after the cluster has lost them, where the ordinary commands would assign
//! other addresses.

use std::sync::Arc;

use super::refuse::{invalid, not_found};
use super::{Change, CommandDecision, Object, Revision, State, cost};
use crate::command::{EndpointSpec, Refusal, ServiceSpec};
use crate::rows::{Endpoint, EndpointKind, IpFamily, ServiceNetwork};

impl State {
    pub(super) fn restore_service(
        &self,
        index: Revision,
        spec: &ServiceSpec,
        former: &[ServiceNetwork],
    ) -> Result<CommandDecision, Refusal> {
        let mut service = self.new_service(index, spec, None, None)?;
        for on in &mut service.networks {
            let network = self.known_network(on.network)?;
            let members = self.index.members.get(&network.id).ok_or_else(|| {
                not_found(format_args!("network {} has no address pool", network.name))
            })?;
            let families = |on: &ServiceNetwork| on.vips().map(IpFamily::of).collect::<Vec<_>>();
            let fits =
                |was: &&ServiceNetwork| was.network == on.network && families(was) == families(on);
            let was = former.iter().find(fits).ok_or_else(|| {
                invalid(format_args!(
                    "the virtual IPs of service {} do not match network {}; specify one per IP family",
                    spec.name, network.name
                ))
            })?;
            for vip in was.vips() {
                self.wanted_address(network, members, vip)?;
            }
            on.clone_from(was);
        }
        self.check_room(cost::of_service(&service))?;
        Ok(super::service::changed(Arc::new(service)))
    }

    pub(super) fn restore_host(
        &self,
        index: Revision,
        spec: &EndpointSpec,
    ) -> Result<CommandDecision, Refusal> {
        let network = self.known_network(spec.network)?;
        if !network.driver.has_hosts() {
            return Err(invalid(format_args!(
                "network {} has no host access; attach a container instead",
                network.name
            )));
        }
        if let Some(host) = self.host_on(spec.network, spec.node) {
            return Ok(CommandDecision::new(
                Object::Endpoint(host.clone()),
                Vec::new(),
            ));
        }
        let plain = EndpointSpec {
            kind: EndpointKind::Attached,
            service: None,
            new_service: None,
            host: None,
            ..spec.clone()
        };
        let mut decision = self.create_endpoint(index, &plain)?;
        if let Object::Endpoint(row) = &decision.object {
            let host = Arc::new(Endpoint {
                kind: EndpointKind::Host,
                ..Endpoint::clone(row)
            });
            let changes = vec![Change::Endpoint(host.clone())];
            decision = CommandDecision::new(Object::Endpoint(host), changes);
        }
        Ok(decision)
    }
}
