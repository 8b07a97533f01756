//! Idle timeouts of flows.

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use weft_netns::nft::{FlowState, Timeout};

use crate::spec::{
    Address, Family, Protocol, ServiceKey, ServicePorts, USUAL_IDLE_TCP, USUAL_IDLE_UDP,
    VirtualService, protocol_number,
};

/// The sysctls, below `/proc/sys/net`, that an administrator raises for longer timeouts of TCP and of UDP.
pub(crate) const SYSCTLS: [&str; 2] = [
    "netfilter/nf_conntrack_tcp_timeout_established",
    "netfilter/nf_conntrack_udp_timeout_stream",
];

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
    /// Values of the [`SYSCTLS`] in seconds; 0 if unknown.
    pub(crate) sysctls: [u32; 2],
}

/// Returns the key of the timeouts that apply to services without their own. No service can have it.
pub(crate) const fn usual_key(family: Family) -> ServiceKey {
    ServiceKey {
        address: Address::Local(family),
        ports: ServicePorts::All,
    }
}

impl ConntrackSupport {
    /// Returns the timeouts of services without their own.
    pub(crate) fn usual(self) -> IdleTimeouts {
        let least = [
            (Protocol::Tcp, USUAL_IDLE_TCP),
            (Protocol::Udp, USUAL_IDLE_UDP),
        ];
        let times =
            least
                .into_iter()
                .zip(self.sysctls)
                .filter_map(|((protocol, least), sysctl)| {
                    let seconds = u32::try_from(least.as_secs()).ok()?.max(sysctl);
                    Some((protocol, NonZeroU32::new(seconds)?))
                });
        times.filter(|_| self.possible).collect()
    }

    /// Returns the service's own timeouts.
    pub(crate) fn times(self, key: &ServiceKey, service: &VirtualService) -> IdleTimeouts {
        let Some(seconds) = service.idle_seconds().filter(|_| self.possible) else {
            return IdleTimeouts::new();
        };
        let protocols = [Protocol::Tcp, Protocol::Udp].into_iter();
        let protocols = protocols.filter(|protocol| match key.ports {
            ServicePorts::All => true,
            ServicePorts::One(of, _) => of == *protocol,
        });
        protocols.map(|protocol| (protocol, seconds)).collect()
    }
}

impl Idle {
    /// Returns the timeout policy. For TCP it applies while at least one side may send; the other states keep the
    /// kernel's timeouts. For UDP it applies to flows with and without replies.
    pub(crate) fn object(self, table: &str) -> Timeout {
        let states: &[FlowState] = match self.protocol {
            Protocol::Tcp => &[FlowState::TCP_ESTABLISHED, FlowState::TCP_CLOSE_WAIT],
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
        sysctls: [0; 2],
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
    fn sysctls_only_lengthen_the_usual_timeouts() {
        let usual = |sysctls| {
            Vec::from_iter(
                ConntrackSupport { sysctls, ..USUAL }
                    .usual()
                    .into_values()
                    .map(u32::from),
            )
        };
        assert_eq!(usual([600, 120]), [432_000, 300]);
        assert_eq!(usual([500_000, 900]), [500_000, 900]);
    }

    #[test]
    fn kernel_without_policies_gets_none() {
        let impossible = ConntrackSupport {
            possible: false,
            ..USUAL
        };
        assert_eq!(times(impossible, &all_ports("10.0.9.9"), Some(5)), []);
        assert!(impossible.usual().is_empty());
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
