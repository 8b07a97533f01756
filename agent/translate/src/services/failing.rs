//! Keeps flows from backends that fail on a port, or are about to stop, while another backend works.

use weft_model::{Endpoint, Hold, Protocol, TargetPort};

/// Whether an endpoint's flows may have to move, at any port.
pub(super) fn is_troubled(row: &Endpoint) -> bool {
    row.hold == Some(Hold::Stopping) || row.failing_ports().next().is_some()
}

/// Gives the weight 0 to the backends that fail on a port; `None` is a port on which none fails. For UDP, it removes
/// them and the stopping ones instead, so that their flows move too: a steady sender never opens a new one.
pub(super) fn avoid(
    mut weights: Vec<(&Endpoint, u16)>,
    protocol: Protocol,
    number: Option<u16>,
) -> Vec<(&Endpoint, u16)> {
    let port = number.map(|number| TargetPort { protocol, number });
    let fails = |row: &Endpoint| {
        port.is_some_and(|port| row.failing_ports().any(|failing| failing == port))
    };
    if !weights
        .iter()
        .any(|(row, weight)| *weight > 0 && !fails(row))
    {
        return weights;
    }
    if protocol == Protocol::Udp {
        weights.retain(|(row, _)| !fails(row) && row.hold != Some(Hold::Stopping));
    }
    for (_, weight) in weights.iter_mut().filter(|(row, _)| fails(row)) {
        *weight = 0;
    }
    weights
}

#[cfg(test)]
mod tests {
    use weft_model::samples::{client, member, service};
    use weft_model::{BackendState, LABEL_FAILING};

    use super::*;
    use crate::services::testing::{IndexedView, vip};
    use crate::services::{deserted, port_key};

    fn failing(number: u8, ports: &str) -> Endpoint {
        let mut row = member(number, 1, 2, 1);
        row.labels
            .insert(LABEL_FAILING.to_owned(), ports.to_owned());
        row
    }

    fn weights(known: &IndexedView, port: &str) -> Option<Vec<u16>> {
        let service = known
            .spec(2)
            .remove(&port_key(vip(1, 1), TargetPort::parse(port)))?;
        Some(service.backends.into_values().collect())
    }

    #[test]
    fn only_the_failing_port_avoids_a_backend() {
        let rows = [
            client(2, 1, 1),
            failing(3, "80/tcp 53/udp"),
            member(4, 1, 3, 1),
        ];
        let mut known = IndexedView::of(&[service(1, &[1])], &rows);
        assert_eq!(weights(&known, "80/tcp"), Some(vec![0, 1]));
        assert_eq!(weights(&known, "53/udp"), Some(vec![1]));
        assert_eq!(weights(&known, "all"), Some(vec![1, 1]));
        assert_eq!(deserted(&known.view, &known.index, vip(1, 1)).len(), 1);

        assert!(known.put(member(3, 1, 2, 1)).vips.contains(&vip(1, 1)));
        assert_eq!(weights(&known, "80/tcp"), None);
    }

    #[test]
    fn failing_backends_are_the_last_resort() {
        let rows = [client(2, 1, 1), failing(3, "53/udp"), failing(4, "53/udp")];
        let known = IndexedView::of(&[service(1, &[1])], &rows);
        assert_eq!(weights(&known, "53/udp"), Some(vec![1, 1]));
        assert!(deserted(&known.view, &known.index, vip(1, 1)).is_empty());
    }

    #[test]
    fn udp_flows_leave_a_stopping_backend_for_a_ready_one() {
        let stopping = Endpoint {
            backend: BackendState::Draining,
            hold: Some(Hold::Stopping),
            ..member(3, 1, 2, 1)
        };
        let mut known = IndexedView::of(&[service(1, &[1])], &[client(2, 1, 1), stopping]);
        assert!(deserted(&known.view, &known.index, vip(1, 1)).is_empty());
        assert!(known.put(member(4, 1, 3, 1)).vips.contains(&vip(1, 1)));
        assert_eq!(deserted(&known.view, &known.index, vip(1, 1)).len(), 1);
    }
}
