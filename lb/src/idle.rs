//! Idle timeouts of flows.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use weft_netns::nft::{FlowState, Timeout};

use crate::spec::{Protocol, ServiceKey, ServicePorts, VirtualService, protocol_number};

/// Minimum timeout for connections through a service without an idle timeout: five days, the kernel's default
/// unless an administrator lowered it (`nf_conntrack_tcp_timeout_established`). A lower value is harmless for
/// connections without services, because their destination does not depend on connection tracking.
pub(crate) const USUAL_ESTABLISHED: NonZeroU32 = NonZeroU32::new(432_000).unwrap();
/// Name of the sysctl, below `/proc/sys/net`.
pub(crate) const SYSCTL_ESTABLISHED: &str = "netfilter/nf_conntrack_tcp_timeout_established";

/// Timeouts by protocol, in seconds.
pub(crate) type IdleTimeouts = BTreeMap<Protocol, NonZeroU32>;

/// A timeout policy shared by services: an object of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Idle {
    pub(crate) protocol: Protocol,
    pub(crate) seconds: NonZeroU32,
}

/// Conntrack timeout capabilities of the namespace's kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConntrackSupport {
    /// Whether the kernel supports timeout policies.
    pub(crate) possible: bool,
    /// Whether established connections have a shorter timeout than the kernel's default.
    pub(crate) lowered: bool,
}

impl ConntrackSupport {
    /// Returns the timeouts for the flows of a service.
    pub(crate) fn times(self, key: &ServiceKey, service: &VirtualService) -> IdleTimeouts {
        if !self.possible {
            return IdleTimeouts::new();
        }
        let protocols = [Protocol::Tcp, Protocol::Udp].into_iter();
        let protocols = protocols.filter(|protocol| match key.ports {
            ServicePorts::All => true,
            ServicePorts::One(of, _) => of == *protocol,
        });
        let time = |protocol| match (service.idle_seconds(), protocol) {
            (None, Protocol::Tcp) if self.lowered => Some(USUAL_ESTABLISHED),
            (asked, _) => asked,
        };
        protocols
            .filter_map(|protocol| Some((protocol, time(protocol)?)))
            .collect()
    }
}

impl Idle {
    /// Returns the timeout policy. For TCP it applies to established connections only; opening and closing
    /// ones keep the kernel's timeouts. For UDP it applies to flows with and without replies.
    pub(crate) fn object(self, table: &str) -> Timeout {
        let states: &[FlowState] = match self.protocol {
            Protocol::Tcp => &[FlowState::TCP_ESTABLISHED],
            Protocol::Udp => &[FlowState::UDP_UNREPLIED, FlowState::UDP_REPLIED],
        };
        let seconds = self.seconds.get();
        Timeout {
            table: table.to_owned(),
            name: self.to_string(),
            protocol: protocol_number(self.protocol),
            states: states.iter().map(|state| (*state, seconds)).collect(),
        }
    }

    /// Returns `None` if the object differs from those that this crate creates.
    pub(crate) fn read(timeout: &Timeout) -> Option<Self> {
        let idle: Self = timeout.name.parse().ok()?;
        let made = idle.object(&timeout.table);
        let mut states = made.states.iter();
        let good =
            made.protocol == timeout.protocol && states.all(|state| timeout.states.contains(state));
        good.then_some(idle)
    }
}

impl fmt::Display for Idle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}s", self.protocol, self.seconds)
    }
}

/// The name belongs to no timeout policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoIdle;

impl FromStr for Idle {
    type Err = NoIdle;

    fn from_str(name: &str) -> Result<Self, NoIdle> {
        let (protocol, rest) = name.split_once('-').ok_or(NoIdle)?;
        let mut protocols = [Protocol::Tcp, Protocol::Udp].into_iter();
        let is_it = |known: &Protocol| known.to_string() == protocol;
        let protocol = protocols.find(is_it).ok_or(NoIdle)?;
        let seconds = rest.strip_suffix('s').ok_or(NoIdle)?;
        let seconds = seconds.parse().map_err(|_| NoIdle)?;
        let idle = Self { protocol, seconds };
        // Rejects alternative spellings of the number.
        (idle.to_string() == name).then_some(idle).ok_or(NoIdle)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::spec::Scheduler;
    use crate::spec::testing::{all_ports, key, service};

    const USUAL: ConntrackSupport = ConntrackSupport {
        possible: true,
        lowered: false,
    };

    fn times(
        tracking: ConntrackSupport,
        key: &ServiceKey,
        idle: Option<u64>,
    ) -> Vec<(Protocol, u32)> {
        let mut service = service(Scheduler::Random, &[]);
        service.idle = idle.map(Duration::from_secs);
        let times = tracking.times(key, &service).into_iter();
        times.map(|(p, seconds)| (p, seconds.get())).collect()
    }

    #[test]
    fn idle_time_covers_service_protocols() {
        let (all, one) = (all_ports("10.0.9.9"), key("10.0.9.9", 80));
        let both = [(Protocol::Tcp, 300), (Protocol::Udp, 300)];
        assert_eq!(times(USUAL, &all, Some(300)), both);
        assert_eq!(times(USUAL, &one, Some(300)), both[..1]);
        assert_eq!(times(USUAL, &all, None), []);
    }

    #[test]
    fn lowered_sysctl_is_overridden() {
        let all = all_ports("10.0.9.9");
        let lowered = ConntrackSupport {
            lowered: true,
            ..USUAL
        };
        assert_eq!(times(lowered, &all, None), [(Protocol::Tcp, 432_000)]);
        let asked = [(Protocol::Tcp, 5), (Protocol::Udp, 5)];
        assert_eq!(times(lowered, &all, Some(5)), asked);
        let impossible = ConntrackSupport {
            possible: false,
            ..lowered
        };
        assert_eq!(times(impossible, &all, Some(5)), []);
    }

    #[test]
    fn timeout_objects_round_trip() {
        for name in ["tcp-300s", "udp-1s"] {
            let idle: Idle = name.parse().unwrap();
            let mut object = idle.object("weft-lb");
            object.states.push((FlowState(9), 120));
            assert_eq!(Idle::read(&object), Some(idle));
            object.states.remove(0);
            assert_eq!(Idle::read(&object), None);
        }
        for name in ["tcp-0s", "tcp-05s", "icmp-5s", "tcp-5", "tcp5s", ""] {
            assert_eq!(name.parse::<Idle>(), Err(NoIdle), "{name}");
        }
    }
}
