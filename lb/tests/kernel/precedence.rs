//! Tests of precedence over another DNS server in a container, with Docker's rules.

use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::time::Instant;

use socket2::{Domain, Socket, Type};
use weft_lb::dns::{DnsPrecedence, MARK, OWN_ADDRESS, PORT, remove_leftovers};
use weft_netns::Netns;

use super::ns::{DEADLINE, Ns};

crate::cases!(
    own_server_precedes_docker,
    two_processes_share_precedence,
    unowned_table_is_removed,
);

/// Port of the server in Docker's place.
const OTHER: u16 = 41053;
/// Rules as `iptables` writes them for Docker.
const DOCKER: &str = "
table ip nat {
    chain DOCKER_OUTPUT {
        ip daddr 127.0.0.11 tcp dport 53 counter dnat to 127.0.0.11:41053
        ip daddr 127.0.0.11 udp dport 53 counter dnat to 127.0.0.11:41053
    }
    chain OUTPUT {
        type nat hook output priority -100; policy accept;
        ip daddr 127.0.0.11 counter jump DOCKER_OUTPUT
    }
}";
/// The table as `nft` lists it.
const LISTED: &str = "\
table inet weft-dns {
	chain output {
		type nat hook output priority -110; policy accept;
		ip daddr 127.0.0.11 udp dport 53 meta mark != 0x00000780 dnat ip to 127.0.0.11
		ip daddr 127.0.0.11 tcp dport 53 meta mark != 0x00000780 dnat ip to 127.0.0.11
	}

	chain loop {
		type nat hook output priority filter; policy accept;
		ip daddr 127.0.0.11 udp dport 53 meta mark 0x00000780 reject
		ip daddr 127.0.0.11 tcp dport 53 meta mark 0x00000780 reject with tcp reset
	}
}
";

/// A container with both servers.
struct Container {
    ns: Ns,
    netns: Arc<Netns>,
    /// This server's sockets, then those in Docker's place.
    servers: [(UdpSocket, TcpListener); 2],
}

impl Container {
    fn new() -> Self {
        let ns = Ns::new();
        let netns = Arc::new(ns.run(Netns::current).unwrap());
        let servers = [PORT, OTHER].map(|port| {
            let at = SocketAddr::from((OWN_ADDRESS, port));
            let opened = ns.run(|| (UdpSocket::bind(at).unwrap(), TcpListener::bind(at).unwrap()));
            opened.0.set_nonblocking(true).unwrap();
            opened.1.set_nonblocking(true).unwrap();
            opened
        });
        Self { ns, netns, servers }
    }

    fn nft(&self, arguments: &[&str]) -> String {
        crate::upkeep::nft(&self.ns, arguments)
    }

    /// Sends a datagram and opens a connection to port 53. Returns the ports of the servers that got them.
    fn asked(&self, mark: u32) -> io::Result<[u16; 2]> {
        let to = SocketAddr::from((OWN_ADDRESS, PORT)).into();
        let [datagram, stream] = [Type::DGRAM, Type::STREAM].map(|kind| {
            let socket = self.ns.run(|| Socket::new(Domain::IPV4, kind, None));
            let socket = socket.unwrap();
            socket.set_mark(mark).unwrap();
            socket
        });
        stream.connect(&to)?;
        datagram.connect(&to)?;
        datagram.send(b"query")?;
        let ports = |received: [bool; 2]| match received {
            [true, false] => PORT,
            [false, true] => OTHER,
            _ => panic!("received: {received:?}"),
        };
        let servers = self.servers.each_ref();
        Ok([
            ports(servers.map(|(udp, _)| udp.recv(&mut [0; 9]).is_ok())),
            ports(servers.map(|(_, tcp)| tcp.accept().is_ok())),
        ])
    }

    /// Waits until Docker's server answers. A child that another case forked may hold a copy of a table's socket
    /// until it calls `exec`.
    fn await_docker(&self) {
        let start = Instant::now();
        while self.asked(0).unwrap() != [OTHER; 2] {
            assert!(start.elapsed() < DEADLINE);
        }
    }
}

fn own_server_precedes_docker() {
    let container = Container::new();
    let mut precedence = DnsPrecedence::new(container.netns.clone());
    assert!(!precedence.is_needed().unwrap());
    container.nft(&[DOCKER]);
    assert!(precedence.is_needed().unwrap());
    assert_eq!(container.asked(0).unwrap(), [OTHER; 2]);

    precedence.take().unwrap();
    assert_eq!(container.asked(0).unwrap(), [PORT; 2]);
    assert_eq!(container.asked(MARK).unwrap(), [OTHER; 2]);
    let listed = container.nft(&["list", "table", "inet", "weft-dns"]);
    assert!(listed.contains("flags owner\n"), "{listed}");
    let chains = |table: &str| table.find("\tchain").map(|at| table[at..].to_owned());
    assert_eq!(chains(&listed), chains(LISTED));
    precedence.take().unwrap();
    assert!(precedence.is_needed().unwrap() && !precedence.is_permanent());

    // While Docker restarts, a query for its server does not come back.
    container.nft(&["flush chain ip nat DOCKER_OUTPUT"]);
    assert!(precedence.is_needed().unwrap());
    assert_eq!(container.asked(0).unwrap(), [PORT; 2]);
    assert!(container.asked(MARK).is_err());
    container.nft(&["delete table ip nat"]);
    assert!(!precedence.is_needed().unwrap());

    container.nft(&[DOCKER]);
    drop(precedence);
    container.await_docker();
}

fn two_processes_share_precedence() {
    let container = Container::new();
    container.nft(&[DOCKER]);
    let [mut old, mut new] = [(); 2].map(|()| DnsPrecedence::new(container.netns.clone()));
    old.take().unwrap();
    new.take().unwrap();
    old.hand_over();
    assert_eq!(container.asked(0).unwrap(), [PORT; 2]);
    // Tables of running processes stay.
    remove_leftovers(&container.netns).unwrap();
    assert_eq!(container.asked(0).unwrap(), [PORT; 2]);
    drop(new);
    container.await_docker();
}

fn unowned_table_is_removed() {
    let container = Container::new();
    container.nft(&[DOCKER]);
    container.nft(&[LISTED]);
    assert_eq!(container.asked(0).unwrap(), [PORT; 2]);
    remove_leftovers(&container.netns).unwrap();
    assert_eq!(container.asked(0).unwrap(), [OTHER; 2]);
}
