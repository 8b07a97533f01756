//! Lists sockets that receive from any peer.
//!
//! The kernel filters by state before it walks its tables. `/proc/net/tcp` also walks the table of
//! connections, which has hundreds of thousands of buckets on a large host.

mod tables;

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use libc::NETLINK_SOCK_DIAG;
use netlink_packet_core::NLM_F_DUMP;
use netlink_packet_core_diag::{NetlinkMessage, NetlinkPayload, NetlinkSerializable};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, SOCK_DIAG_BY_FAMILY};
pub use netlink_packet_sock_diag::constants::{IPPROTO_TCP, IPPROTO_UDP};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags,
};

use crate::Netns;
use crate::netlink::{Netlink, NetlinkError, Object, Request};

/// A socket that receives from any peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListeningSocket {
    /// Local address; unspecified for all addresses of the host.
    pub address: SocketAddr,
    /// Inode, as in the links of `/proc/PID/fd`.
    pub inode: u32,
    /// Whether it is an IPv6 socket that refuses IPv4 (`IPV6_V6ONLY`).
    pub v6_only: bool,
}

/// Lists the listening TCP sockets, or the unconnected UDP sockets, of the current network namespace.
/// `protocol` is `IPPROTO_TCP` or `IPPROTO_UDP`.
///
/// # Errors
/// If neither `sock_diag` nor `/proc` lists them.
pub fn listeners(protocol: u8) -> io::Result<Vec<ListeningSocket>> {
    sockets(protocol, listening(protocol))
}

/// Returns the state of the sockets that receive from any peer.
fn listening(protocol: u8) -> StateFlags {
    match protocol {
        IPPROTO_TCP => StateFlags::LISTEN,
        _ => StateFlags::CLOSE,
    }
}

fn sockets(protocol: u8, states: StateFlags) -> io::Result<Vec<ListeningSocket>> {
    // Raspberry Pi OS, for example, lacks `sock_diag` for UDP.
    let Ok(found) = dump(protocol, states.clone()) else {
        return tables::read(Path::new("/proc/thread-self"), protocol, &states);
    };
    let sockets = found.into_iter().map(|socket| {
        let id = socket.header.socket_id;
        ListeningSocket {
            address: SocketAddr::new(id.source_address, id.source_port),
            inode: socket.header.inode,
            v6_only: socket.nlas.contains(&Nla::SkV6Only(true)),
        }
    });
    Ok(sockets.collect())
}

/// Returns the addresses of the [`listeners`] in the network namespace of a process; `None` if it has ended. Blocks.
///
/// # Errors
/// As for [`listeners`].
pub fn of_process(pid: u32, protocol: u8) -> io::Result<Option<Vec<SocketAddr>>> {
    of_process_at(&PathBuf::from(format!("/proc/{pid}")), protocol)
}

fn of_process_at(process: &Path, protocol: u8) -> io::Result<Option<Vec<SocketAddr>>> {
    let netns = Netns::open(&process.join("ns/net"));
    let sockets = match netns.and_then(|netns| netns.visit(|| listeners(protocol))) {
        Ok(sockets) => sockets?,
        // The tables need no privileges, and their error shows whether the process has ended.
        Err(_) => match tables::read(process, protocol, &listening(protocol)) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => {
                return Ok(None);
            }
            sockets => sockets?,
        },
    };
    let canonical = |socket: &ListeningSocket| {
        SocketAddr::new(socket.address.ip().to_canonical(), socket.address.port())
    };
    Ok(Some(sockets.iter().map(canonical).collect()))
}

/// Returns the local ports of all sockets of a protocol.
///
/// # Errors
/// As for [`listeners`].
pub fn used_ports(protocol: u8) -> io::Result<BTreeSet<u16>> {
    let sockets = sockets(protocol, StateFlags::all())?.into_iter();
    Ok(sockets.map(|socket| socket.address.port()).collect())
}

/// Lists the sockets of both IP versions that are in one of these states.
pub(crate) fn dump(protocol: u8, states: StateFlags) -> io::Result<Vec<InetResponse>> {
    let mut netlink = Netlink::open(NETLINK_SOCK_DIAG)?;
    let mut found = Vec::new();
    for (family, any) in [
        (AF_INET, SocketId::new_v4()),
        (AF_INET6, SocketId::new_v6()),
    ] {
        let request = InetRequest {
            family,
            protocol,
            extensions: ExtensionFlags::empty(),
            states: states.clone(),
            socket_id: any,
        };
        found.extend(netlink.dump(encode(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, request), decode)?);
    }
    Ok(found)
}

pub(crate) fn encode(kind: u16, flags: u16, request: InetRequest) -> Request {
    let message = SockDiagMessage::InetRequest(request);
    let mut payload = vec![0; message.buffer_len()];
    message.serialize(&mut payload);
    Request::new(kind, flags, &payload)
}

fn decode(object: Object<'_>) -> Result<Option<InetResponse>, NetlinkError> {
    let message = NetlinkMessage::<SockDiagMessage>::deserialize(object.message);
    match message.map(|message| message.payload) {
        Ok(NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(response))) => {
            Ok(Some(*response))
        }
        _ => Err(NetlinkError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn missing_module_is_an_error() {
        // Reserved for experiments (RFC 3692), so no kernel has a module for it.
        assert!(dump(253, StateFlags::CLOSE).is_err());
        assert!(listeners(253).is_err());
    }

    #[test]
    fn process_is_read_through_its_namespace_or_its_tables() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = server.local_addr().unwrap();
        let has_server = |part: &str| {
            let process = tempfile::tempdir().unwrap();
            let real = Path::new("/proc/self").join(part);
            std::os::unix::fs::symlink(real, process.path().join(part)).unwrap();
            of_process_at(process.path(), IPPROTO_TCP)
                .unwrap()
                .map(|found| found.contains(&address))
        };
        let may_enter = Netns::current().unwrap().visit(|| ()).is_ok();
        assert_eq!(has_server("ns"), may_enter.then_some(true));
        assert!(has_server("net").unwrap());
        assert_eq!(has_server("fd"), None);
    }

    #[test]
    fn unreadable_process_has_not_ended() {
        let process = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(process.path().join("net/tcp")).unwrap();
        assert!(of_process_at(process.path(), IPPROTO_TCP).is_err());
    }

    #[test]
    fn connected_sockets_are_ignored() {
        let addresses = |protocol| -> Vec<SocketAddr> {
            let found = listeners(protocol).unwrap();
            found.iter().map(|listener| listener.address).collect()
        };
        for any in ["127.0.0.1:0", "[::1]:0"] {
            let server = TcpListener::bind(any).unwrap();
            let at = server.local_addr().unwrap();
            let client = TcpStream::connect(at).unwrap();
            let tcp = addresses(IPPROTO_TCP);
            assert_eq!(tcp.iter().filter(|address| **address == at).count(), 1);
            assert!(!tcp.contains(&client.local_addr().unwrap()));

            let server = UdpSocket::bind(any).unwrap();
            let client = UdpSocket::bind(any).unwrap();
            client.connect(server.local_addr().unwrap()).unwrap();
            let udp = addresses(IPPROTO_UDP);
            assert!(udp.contains(&server.local_addr().unwrap()));
            assert!(!udp.contains(&client.local_addr().unwrap()));
        }
    }
}
