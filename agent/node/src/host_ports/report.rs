//! Reports the ports that programs of this host listen on, so that the managers refuse to publish them.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tracing::debug;
use weft_api::types::Protocol;
use weft_host::ports::programs;
use weft_model::command::{Command, NodeChange};
use weft_model::state::reserved_port;
use weft_model::{HostPort, Listener, PublishMode, SourceMode, View, limits};
use weft_raft::control::ControlPlane;

use super::HostPorts;
use crate::this_host::own_addresses;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Rate limit for hosts whose programs start and stop constantly, in checks per report, after an initial
/// burst of [`BURST`] reports. It delays only new listeners: a service may be waiting for a released port.
const PAUSE: u32 = 30;
const BURST: u32 = 4;
/// Number of checks after which a UDP socket counts as a server. DNS clients open a short-lived socket on a
/// random port for each query.
const SERVER: u32 = 3;
/// Timeout for updating the cluster state.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);
/// First ephemeral port of Linux by default. Servers listen on fixed ports below.
const FIRST_EPHEMERAL: u16 = 32_768;
/// Name of an unknown program, such as the owner of a kernel socket.
const SOMEBODY: &str = "a program";

/// Listeners without the program's name, each with the inode of its socket.
type FoundListeners = BTreeMap<Listener, u64>;
/// Sockets of the last check, with the number of consecutive checks that found them.
type ListenerSightings = BTreeMap<u64, u32>;

/// Maintains the list of listeners in this node's row.
pub async fn keep_reporting(control: ControlPlane) {
    let mut spent = 0_u32;
    let mut seen = ListenerSightings::new();
    loop {
        weft_base::tick::sleep(CHECK_INTERVAL).await;
        spent = spent.saturating_sub(1);
        let may_add = spent < BURST * PAUSE;
        if compare(&control, &mut seen, may_add).await && may_add {
            spent += PAUSE;
        }
    }
}

/// Updates the listeners in this node's row. Called before a port is published.
pub async fn report(control: &ControlPlane) {
    compare(control, &mut ListenerSightings::new(), true).await;
}

/// Reports the listeners if this node's row differs. Returns whether it did.
async fn compare(control: &ControlPlane, seen: &mut ListenerSightings, may_add: bool) -> bool {
    let Some(member) = control.membership() else {
        return false;
    };
    let known = control.with_view(|view| Some(view.nodes.get(&member.node)?.listeners.clone()));
    let Some(known) = known else {
        return false;
    };
    let (look, before) = (control.clone(), std::mem::take(seen));
    let found = tokio::task::spawn_blocking(move || {
        // The cluster keeps the last report.
        let Ok(host) = HostPorts::read() else {
            return (None, before);
        };
        let places = look.with_view(|view| host.places(view));
        let looks = |socket| {
            before
                .get(socket)
                .map_or(1, |looks| looks.saturating_add(1))
        };
        let seen: ListenerSightings = { places.values() }
            .map(|socket| (*socket, looks(socket)))
            .collect();
        let news = listeners(places, known.clone(), &seen);
        (
            news.and_then(|all| {
                if may_add {
                    Some(all)
                } else {
                    only_ended(all, &known)
                }
            }),
            seen,
        )
    });
    // Fails only if the closure panics.
    let Ok((listeners, now)) = found.await else {
        return false;
    };
    *seen = now;
    let Some(listeners) = listeners else {
        return false;
    };
    let change = NodeChange {
        listeners: Some(listeners),
        ..NodeChange::default()
    };
    let command = Command::UpdateNode {
        id: member.node,
        change: Box::new(change),
    };
    if let Err(error) = control.propose(command, UPDATE_TIMEOUT).await {
        debug!(%error, "cannot report this host's listening programs to the cluster");
    }
    true
}

/// Reduces a report to the listeners that have ended; `None` if there are none.
fn only_ended(mut all: Vec<Listener>, known: &[Listener]) -> Option<Vec<Listener>> {
    all.retain(|listener| known.contains(listener));
    (all.len() < known.len()).then_some(all)
}

impl HostPorts {
    /// Returns the name of a program that listens on a port of the address `local`.
    pub fn program(&self, protocol: Protocol, port: u16, local: IpAddr) -> Option<String> {
        let mut sockets = self.listening.iter();
        let (_, inode) = sockets.find(|((its_protocol, its_port, at), _)| {
            (*its_protocol, *its_port) == (protocol, port) && (at.is_unspecified() || *at == local)
        })?;
        let program = programs(&[*inode].into()).remove(inode);
        Some(program.unwrap_or_else(|| SOMEBODY.to_owned()))
    }

    /// Returns the programs that would lose clients to these host ports. A port on all addresses spares listeners
    /// on loopback addresses.
    pub fn displaced_by(&self, ports: &[HostPort]) -> Vec<Listener> {
        let is_displaced = |&(protocol, number, at): &(Protocol, u16, IpAddr)| {
            let takes = |port: &HostPort| {
                let has_address = if at.is_loopback() {
                    port.ip == Some(at)
                } else {
                    at.is_unspecified() || port.is_on(Some(at))
                };
                port.protocol == protocol && port.numbers().contains(&number) && has_address
            };
            ports.iter().any(takes) && !(protocol == Protocol::Udp && self.is_ephemeral(number))
        };
        let sockets = || {
            self.listening
                .iter()
                .filter(|(place, _)| is_displaced(place))
        };
        let programs = programs(&sockets().map(|(_, inode)| *inode).collect());
        let listeners = sockets().map(|(&(protocol, port, at), inode)| Listener {
            port,
            protocol,
            ip: Some(at).filter(|at| !at.is_unspecified()),
            program: programs
                .get(inode)
                .map_or(SOMEBODY, String::as_str)
                .to_owned(),
        });
        listeners.collect()
    }

    /// Listeners of this host, except weft's own control, tunnel and relay sockets.
    fn places(&self, view: &View) -> FoundListeners {
        // Most hosts have no listener on a single address.
        let own = LazyCell::new(own_addresses);
        let relayed = |protocol, port, at| {
            let mut ports = view.services.values().flat_map(|service| &service.ports);
            ports.any(|published| {
                published.source == SourceMode::ProxyV2
                    && published.mode == PublishMode::Host
                    && (published.protocol, published.published) == (protocol, port)
                    && published.ip == Some(at)
            })
        };
        let listening = self.listening.iter();
        let places = listening.filter(|((protocol, port, at), _)| match protocol {
            _ if *port >= FIRST_EPHEMERAL => false,
            Protocol::Udp => !self.is_ephemeral(*port) && reserved_port(view, *port).is_none(),
            Protocol::Tcp => !relayed(*protocol, *port, *at),
        });
        let places = places
            .filter(|((_, _, at), _)| at.is_unspecified() || at.is_loopback() || own.contains(at));
        let places = places.map(|((protocol, port, at), inode)| {
            let place = Listener {
                port: *port,
                protocol: *protocol,
                ip: Some(*at).filter(|at| !at.is_unspecified()),
                program: String::new(),
            };
            (place, *inode)
        });
        places.take(limits::NODE_LISTENERS).collect()
    }
}

/// The new listeners of the row, or `None` if the row is current. Looks up program names only for listeners
/// that the row lacks.
fn listeners(
    mut places: FoundListeners,
    known: Vec<Listener>,
    seen: &ListenerSightings,
) -> Option<Vec<Listener>> {
    let place = |listener: &Listener| Listener {
        program: String::new(),
        ..listener.clone()
    };
    let known: BTreeMap<Listener, String> = { known.into_iter() }
        .map(|listener| (place(&listener), listener.program))
        .collect();
    places.retain(|place, socket| {
        let looks = seen.get(socket).copied().unwrap_or_default();
        place.protocol == Protocol::Tcp || looks >= SERVER || known.contains_key(place)
    });
    if known.keys().eq(places.keys()) {
        return None;
    }
    let new = places
        .iter()
        .filter(|(place, _)| !known.contains_key(place));
    let programs = programs(&new.map(|(_, inode)| *inode).collect());
    let named = places.into_iter().map(|(place, inode)| {
        let program = known.get(&place).or_else(|| programs.get(&inode)).cloned();
        Listener {
            program: program.unwrap_or_else(|| SOMEBODY.to_owned()),
            ..place
        }
    });
    Some(named.collect())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::net::TcpListener;

    use super::*;

    fn place(protocol: Protocol, port: u16) -> Listener {
        Listener {
            port,
            protocol,
            ip: None,
            program: String::new(),
        }
    }

    #[test]
    fn limited_report_still_releases_ports() {
        let [old, new] = [80, 81].map(|port| vec![place(Protocol::Tcp, port)]);
        assert_eq!(only_ended([old.clone(), new.clone()].concat(), &old), None);
        assert_eq!(only_ended(new, &old), Some(Vec::new()));
    }

    #[test]
    fn program_is_reported_until_it_ends() {
        let open = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = open.local_addr().unwrap().port();
        let host = HostPorts::read().unwrap();
        let at = (Protocol::Tcp, port, "127.0.0.1".parse().unwrap());
        let places = || FoundListeners::from([(place(Protocol::Tcp, 80), host.listening[&at])]);
        let told = listeners(places(), Vec::new(), &ListenerSightings::new()).unwrap();
        let own = fs::read("/proc/self/comm").unwrap();
        assert_eq!(told[0].program, String::from_utf8_lossy(&own).trim());
        assert_eq!(
            listeners(places(), told.clone(), &ListenerSightings::new()),
            None
        );
        assert_eq!(
            listeners(FoundListeners::new(), told, &ListenerSightings::new()),
            Some(Vec::new())
        );
    }

    #[test]
    fn lasting_udp_socket_is_a_listener() {
        let places = || FoundListeners::from([(place(Protocol::Udp, 53), 7)]);
        let after = |looks| listeners(places(), Vec::new(), &ListenerSightings::from([(7, looks)]));
        assert_eq!(after(SERVER - 1), None);
        assert_eq!(after(SERVER).unwrap()[0].program, SOMEBODY);
        // A reported listener remains without further checks.
        let known = after(SERVER).unwrap();
        assert_eq!(listeners(places(), known, &ListenerSightings::new()), None);
    }
}
