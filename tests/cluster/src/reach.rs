//! Probes many servers at once, for the tests of policies.

use std::collections::BTreeMap;
use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use weft_lab::ServeSpec;
use weft_netns::Family;

use crate::PATIENCE;

/// Time after which a forbidden request counts as dropped. A slow machine can only hide a failure.
const SILENCE: Duration = Duration::from_millis(400);
const PUSH_INTERVAL: Duration = Duration::from_millis(2);

/// A server with the expected result.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Target {
    /// Its address and port.
    pub address: SocketAddr,
    /// Whether to use UDP instead of TCP.
    pub is_udp: bool,
    /// Whether it must answer. Otherwise it must not.
    pub is_open: bool,
}

enum Socket {
    Tcp(TcpStream),
    Udp(UdpSocket),
}

impl Socket {
    fn open(target: Target, limit: Duration) -> io::Result<Self> {
        if !target.is_udp {
            return TcpStream::connect_timeout(&target.address, limit).map(Self::Tcp);
        }
        let socket = UdpSocket::bind((Family::of(target.address.ip()).unspecified(), 0))?;
        socket.connect(target.address).map(|()| Self::Udp(socket))
    }

    fn ask(&mut self, limit: Duration) -> io::Result<()> {
        let mut answer = [0; 512];
        let length = match self {
            Self::Tcp(stream) => {
                stream.set_read_timeout(Some(limit))?;
                stream.write_all(b"who\n")?;
                stream.read(&mut answer)?
            }
            Self::Udp(socket) => {
                socket.set_read_timeout(Some(limit))?;
                socket.send(b"who\n")?;
                socket.recv(&mut answer)?
            }
        };
        (length > 0)
            .then_some(())
            .ok_or(ErrorKind::UnexpectedEof.into())
    }
}

/// Asks through a new socket, and through the one of the last round. Returns a socket that works, and the surprises.
fn probe(target: Target, mut old: Option<Socket>) -> (Option<Socket>, Vec<String>) {
    let limit = if target.is_open {
        PATIENCE / 4
    } else {
        SILENCE
    };
    let (new, former) = thread::scope(|scope| {
        let former = scope.spawn(|| old.as_mut().map(|socket| socket.ask(limit)));
        let new =
            Socket::open(target, limit).and_then(|mut socket| socket.ask(limit).map(|()| socket));
        (new, former.join().ok().flatten())
    });
    let results = [
        ("new", Some(new.as_ref().map(drop))),
        ("old", former.as_ref().map(|it| it.as_ref().map(drop))),
    ];
    let surprises = results.into_iter().filter_map(|(age, result)| {
        let result = result.filter(|it| it.is_ok() != target.is_open)?;
        Some(format!("{age} socket to {target:?}: {result:?}"))
    });
    let surprises = surprises.collect();
    (new.ok().map(|new| old.unwrap_or(new)), surprises)
}

/// Sends a datagram to each of 34,000 ports.
fn flood(to: IpAddr) -> io::Result<()> {
    let socket = UdpSocket::bind((Family::of(to).unspecified(), 0))?;
    (1000..35_000).try_for_each(|port| socket.send_to(b".", (to, port)).map(drop))
}

/// Reads a JSON list of targets from each line of input, and prints a JSON list of surprises. A line with an address
/// starts a [`flood`].
pub(crate) fn main() -> Result<()> {
    println!("ready");
    let mut sockets = BTreeMap::new();
    for line in io::stdin().lock().lines() {
        let line = line?;
        if let Ok(address) = line.parse() {
            flood(address)?;
            println!("sent");
            continue;
        }
        let (mut old, mut surprises) = (std::mem::take(&mut sockets), Vec::new());
        let start = |target: Target| {
            let key = (target.address, target.is_udp);
            let socket = old.remove(&key);
            (key, thread::spawn(move || probe(target, socket)))
        };
        let targets: Vec<Target> = serde_json::from_str(&line)?;
        for (key, thread) in Vec::from_iter(targets.into_iter().map(start)) {
            let (socket, found) = thread.join().ok().context("a probe has panicked")?;
            sockets.extend(socket.map(|socket| (key, socket)));
            surprises.extend(found);
        }
        println!("{}", serde_json::to_string(&surprises)?);
    }
    Ok(())
}

/// Serves on ports 80 and 81, and behind the PROXY protocol on port 82.
pub(crate) fn serve(name: &str) -> Result<()> {
    for port in [81, 80] {
        let name = name.to_owned();
        thread::spawn(move || weft_lab::serve(&ServeSpec { name, port }).map(drop));
    }
    crate::backend::serve_proxied(name, 82)
}

/// Sends to every client without being asked.
pub(crate) fn push(port: u16) -> Result<()> {
    for stream in TcpListener::bind(("0.0.0.0", port))?.incoming() {
        let mut stream = stream?;
        thread::spawn(move || {
            while stream.write_all(b".").is_ok() {
                thread::sleep(PUSH_INTERVAL);
            }
        });
    }
    Ok(())
}

/// Connects to [`push`]. For each line of input, prints whether data keeps arriving.
pub(crate) fn pull(to: &str, port: u16) -> Result<()> {
    let mut stream = TcpStream::connect((to, port))?;
    stream.set_read_timeout(Some(PATIENCE / 4))?;
    println!("ready");
    for _ in io::stdin().lock().lines() {
        let (started, mut is_alive) = (Instant::now(), true);
        while is_alive && started.elapsed() < SILENCE {
            is_alive = stream
                .read(&mut [0; 1 << 16])
                .is_ok_and(|length| length > 0);
        }
        println!("{}", if is_alive { "alive" } else { "ended" });
    }
    Ok(())
}
