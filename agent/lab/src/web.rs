//! A server that answers with its name and the client's address, and its client. They show the
//! distribution of a service's connections without an external program.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::sys::socket::{setsockopt, sockopt};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, Socket, Type};

use crate::PATTERN;

/// Length of the listen queue.
const BACKLOG: i32 = 1024;
/// Maximum length of a line or datagram.
const LINE_MAX: usize = 2048;
/// Number of bytes per read or write of a transfer.
const CHUNK: usize = 64 << 10;
/// Timeout for connections and answers.
const PATIENCE: Duration = Duration::from_secs(10);

/// Name and port of a server for TCP and UDP, over IPv4 and IPv6.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServeSpec {
    /// Name in the server's answers.
    pub name: String,
    /// Port, on every address of its namespace.
    pub port: u16,
}

/// Destination and number of requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchSpec {
    /// Address of a server or a load-balanced service.
    pub to: SocketAddr,
    /// Number of requests, each over a new TCP connection.
    pub count: u32,
}

/// Source and length of a transfer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullSpec {
    /// Address of the server.
    pub from: SocketAddr,
    /// Number of bytes, each [`PATTERN`](crate::PATTERN).
    pub bytes: u64,
}

/// Result of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferResult {
    /// Number of bytes received.
    pub bytes: u64,
    /// Duration in microseconds.
    pub micros: u64,
}

/// Receive buffer for datagrams in bytes: about 5,000 small requests, so that a busy machine delays answers
/// instead of losing them.
const DATAGRAMS_BUFFER: usize = 4 << 20;

/// A server's answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WebAnswer {
    /// Name of the server.
    pub name: String,
    /// Client address that the server sees.
    pub peer: IpAddr,
}

/// Serves until the process is killed. Answers each TCP line and each datagram with `NAME PEER`. An
/// HTTP request line (RFC 9112 section 3) gets an HTTP response with that text, and `send NUMBER`
/// returns as many bytes.
///
/// # Errors
/// The port cannot be listened on.
pub fn serve(spec: &ServeSpec) -> anyhow::Result<ExitCode> {
    let udp = any_address(spec.port, Type::DGRAM, Protocol::UDP)?;
    // Without CAP_NET_ADMIN, the kernel's default size remains.
    let _ = setsockopt(&udp, sockopt::RcvBufForce, &DATAGRAMS_BUFFER);
    let tcp = any_address(spec.port, Type::STREAM, Protocol::TCP)?;
    tcp.listen(BACKLOG)?;
    let (udp, tcp) = (UdpSocket::from(udp), TcpListener::from(tcp));
    let name = spec.name.clone();
    thread::spawn(move || datagrams(&name, &udp));
    println!("ready");
    loop {
        let Ok((stream, peer)) = tcp.accept() else {
            continue;
        };
        let name = spec.name.clone();
        thread::spawn(move || lines(&name, stream, peer));
    }
}

/// Opens a socket for IPv4 and, unless the kernel lacks it, IPv6.
fn any_address(port: u16, kind: Type, protocol: Protocol) -> anyhow::Result<Socket> {
    let (socket, any) = match Socket::new(Domain::IPV6, kind, Some(protocol)) {
        Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
            let socket = Socket::new(Domain::IPV4, kind, Some(protocol))?;
            (socket, IpAddr::from(Ipv4Addr::UNSPECIFIED))
        }
        socket => {
            let socket = socket?;
            socket.set_only_v6(false)?;
            (socket, Ipv6Addr::UNSPECIFIED.into())
        }
    };
    let address = SocketAddr::new(any, port);
    socket.set_reuse_address(true)?;
    let what = || format!("cannot serve on {address}");
    socket.bind(&address.into()).with_context(what)?;
    Ok(socket)
}

fn datagrams(name: &str, socket: &UdpSocket) {
    let mut buffer = [0; LINE_MAX];
    loop {
        if let Ok((_, peer)) = socket.recv_from(&mut buffer) {
            let _ = socket.send_to(answer(name, peer).as_bytes(), peer);
        }
    }
}

fn lines(name: &str, stream: TcpStream, peer: SocketAddr) {
    let Ok(mut out) = stream.try_clone() else {
        return;
    };
    let mut reader = BufReader::with_capacity(LINE_MAX, stream);
    let mut line = String::new();
    while matches!(read_line(&mut reader, &mut line), Ok(1..)) {
        let body = answer(name, peer);
        if line.starts_with("GET ") {
            let length = body.len();
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\nConnection: close");
            let _ = write!(out, "{head}\r\n\r\n{body}");
            return;
        }
        if let Some(bytes) = line.strip_prefix("send ") {
            let wanted = io::repeat(PATTERN).take(bytes.trim_end().parse().unwrap_or(0));
            let _ = io::copy(&mut BufReader::with_capacity(CHUNK, wanted), &mut out);
            return;
        }
        if out.write_all(body.as_bytes()).is_err() {
            return;
        }
        line.clear();
    }
}

fn read_line(reader: &mut BufReader<TcpStream>, line: &mut String) -> io::Result<usize> {
    reader.take(LINE_MAX as u64).read_line(line)
}

fn answer(name: &str, peer: SocketAddr) -> String {
    format!("{name} {}\n", peer.ip().to_canonical())
}

/// Sends requests and prints the answers as one line of JSON; fails at the first one without an answer.
pub(crate) fn fetch(spec: &FetchSpec) -> anyhow::Result<ExitCode> {
    let answers: anyhow::Result<Vec<WebAnswer>> = (0..spec.count).map(|_| ask(spec.to)).collect();
    println!("{}", serde_json::to_string(&answers?)?);
    Ok(ExitCode::SUCCESS)
}

/// Receives a transfer and prints its length and duration.
pub(crate) fn pull(spec: &PullSpec) -> anyhow::Result<ExitCode> {
    let PullSpec { from, bytes } = *spec;
    let what = || format!("no data from {from}");
    let mut stream = TcpStream::connect_timeout(&from, PATIENCE).with_context(what)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let start = Instant::now();
    writeln!(stream, "send {bytes}").with_context(what)?;
    let mut buffer = vec![0; CHUNK];
    let mut came = 0;
    loop {
        let count = stream.read(&mut buffer).with_context(what)?;
        let part = buffer.get(..count).unwrap_or_default();
        ensure!(
            part.iter().all(|byte| *byte == PATTERN),
            "unexpected data from {from}"
        );
        came += count as u64;
        if count == 0 {
            break;
        }
    }
    ensure!(
        came == bytes,
        "received {came} of {bytes} bytes from {from}"
    );
    let micros = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
    let pulled = TransferResult { bytes, micros };
    println!("{}", serde_json::to_string(&pulled)?);
    Ok(ExitCode::SUCCESS)
}

fn ask(to: SocketAddr) -> anyhow::Result<WebAnswer> {
    let what = || format!("no response from {to}");
    let mut stream = TcpStream::connect_timeout(&to, PATIENCE).with_context(what)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.write_all(b"who\n").with_context(what)?;
    let mut line = String::new();
    let read = BufReader::new(stream).read_line(&mut line);
    ensure!(
        read.with_context(what)? > 0,
        "{to} closed the connection without a response"
    );
    let (name, peer) = line.trim_end().split_once(' ').with_context(what)?;
    Ok(WebAnswer {
        name: name.to_owned(),
        peer: peer.parse().with_context(what)?,
    })
}
