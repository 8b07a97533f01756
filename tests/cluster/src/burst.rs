//! Bursts of datagrams. Nothing repeats a lost one, so their number shows every loss.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::Result;
use nix::sys::socket::{setsockopt, sockopt};

/// Receive buffer that holds all bursts of a test.
const BUFFER: usize = 128 << 20;

/// Sends `count` datagrams of `length` bytes without a pause, in turn from `flows` ports.
pub fn send(to: SocketAddr, count: usize, length: usize, flows: usize) -> Result<()> {
    let sockets = (0..flows).map(|_| UdpSocket::bind("0.0.0.0:0"));
    let sockets: Vec<_> = sockets.collect::<io::Result<_>>()?;
    let datagram = vec![0x55; length];
    for socket in sockets.iter().cycle().take(count) {
        socket.send_to(&datagram, to)?;
    }
    Ok(())
}

/// Answers each line of input with the number of datagrams that have arrived so far. Needs root.
pub fn count(port: u16) -> Result<()> {
    let socket = UdpSocket::bind(("0.0.0.0", port))?;
    setsockopt(&socket, sockopt::RcvBufForce, &BUFFER)?;
    socket.set_read_timeout(Some(Duration::from_millis(1)))?;
    println!("ready");
    let mut arrived = 0_u64;
    for _ in io::stdin().lines() {
        loop {
            match socket.recv(&mut [0]) {
                Ok(_) => arrived += 1,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        println!("{arrived}");
    }
    Ok(())
}
