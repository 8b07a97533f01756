//! Captures a host's underlay traffic and searches it for clear text, without an external program.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{LinkAddr, recvfrom};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use weft_encrypt::datapath::ESP_PORT;

use crate::PATTERN;
use crate::ping::StopCondition;
use crate::underlay::HOST_IFNAME;

/// Maximum length of a frame: a GSO super-packet and its headers.
const FRAME_MAX: usize = 1 << 17;
/// Receive buffer of a packet socket, in bytes.
const BUFFER: usize = 64 << 20;
/// Maximum number of frames read after the end: more than the buffer holds.
const WAITING_MAX: usize = 1 << 20;
/// Read timeout: how often an idle capture checks whether to stop.
const WAIT: Duration = Duration::from_millis(10);
/// Number of consecutive [`PATTERN`] bytes that count as clear text.
const RUN: usize = 24;
/// Offsets at which the socket filter searches: payload starts before the last one, behind any headers.
const PLACES: std::ops::Range<u32> = 32..512;
/// Distance between these offsets: every [`RUN`] then covers two consecutive words at one of them.
const STEP: usize = RUN - 8;
/// Ethertypes (IEEE 802) and IP protocol numbers.
const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_IPV6: u16 = 0x86dd;
const UDP: u8 = 17;

/// Result of a capture.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchReport {
    /// Number of frames in both directions.
    pub frames: u64,
    /// Number of UDP frames by destination port.
    pub udp: BTreeMap<u16, u64>,
    /// Number of frames with the payload of transfers or pings in clear text.
    pub clear: u64,
}

/// Prints `ready`, captures until standard input closes, and prints the result as a line of JSON.
pub(super) fn run() -> anyhow::Result<ExitCode> {
    let socket = packet_socket()?;
    socket.set_read_timeout(Some(WAIT))?;
    let in_clear = packet_socket()?;
    in_clear
        .attach_filter(&content())
        .context("cannot filter packets")?;
    in_clear.set_nonblocking(true)?;
    // Discard frames received before the filter was attached.
    while recvfrom::<LinkAddr>(in_clear.as_raw_fd(), &mut [0]).is_ok() {}
    let wire = if_nametoindex(HOST_IFNAME).context("the host has no underlay interface")? as usize;
    let mut end = StopCondition::new(None)?;
    let mut report = WatchReport::default();
    let mut frame = vec![0; FRAME_MAX];
    writeln!(io::stdout(), "ready")?;
    // After the end, queued frames are still read: they were on the wire before.
    let (mut ended, mut left) = (false, WAITING_MAX);
    while left > 0 {
        if !ended && end.reached(0) {
            ended = true;
            socket.set_nonblocking(true)?;
        }
        left -= usize::from(ended);
        match recvfrom::<LinkAddr>(socket.as_raw_fd(), &mut frame) {
            Ok((length, Some(from))) if from.ifindex() == wire => {
                report.take(frame.get(..length).unwrap_or_default());
            }
            Err(Errno::EAGAIN) if ended => break,
            Ok(_) | Err(Errno::EAGAIN | Errno::EINTR) => {}
            Err(error) => return Err(error).context("cannot capture packets"),
        }
    }
    while let Ok((length, from)) = recvfrom::<LinkAddr>(in_clear.as_raw_fd(), &mut frame) {
        let is_esp = udp_port(frame.get(..length).unwrap_or_default()) == Some(ESP_PORT);
        let here = from.is_some_and(|from| from.ifindex() == wire);
        report.clear += u64::from(is_esp && here);
    }
    writeln!(io::stdout(), "{}", serde_json::to_string(&report)?)?;
    Ok(ExitCode::SUCCESS)
}

fn packet_socket() -> anyhow::Result<Socket> {
    let every = i32::from(u16::to_be(libc::ETH_P_ALL as u16));
    let socket = Socket::new(Domain::PACKET, Type::RAW, Some(Protocol::from(every)));
    let socket = socket.context("cannot open a packet socket")?;
    // The host's limit may reduce the size.
    let _ = socket.set_recv_buffer_size(BUFFER);
    Ok(socket)
}

/// Builds a socket filter that passes frames with clear-text payload. It must search at capture
/// time: the hosts of a lab share packet memory, and a kernel that decrypts in place (`esp_input`
/// of a GSO packet from another host) changes captured frames before they are read.
fn content() -> Vec<SockFilter> {
    const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
    let word = u32::from_be_bytes([PATTERN; 4]);
    let mut filter = Vec::new();
    for place in PLACES.step_by(STEP) {
        filter.extend([
            // Loading beyond the end of a frame rejects it.
            SockFilter::new(LOAD, 0, 0, place),
            SockFilter::new(EQUAL, 0, 3, word),
            SockFilter::new(LOAD, 0, 0, place + 4),
            SockFilter::new(EQUAL, 0, 1, word),
            SockFilter::new(RETURN, 0, 0, u32::MAX),
        ]);
    }
    filter.push(SockFilter::new(RETURN, 0, 0, 0));
    filter
}

impl WatchReport {
    fn take(&mut self, frame: &[u8]) {
        self.frames += 1;
        let port = udp_port(frame);
        if let Some(port) = port {
            *self.udp.entry(port).or_default() += 1;
        }
        // The socket filter searched ESP at capture time.
        if port == Some(ESP_PORT) {
            return;
        }
        let mut run = 0;
        let is_clear = frame.iter().any(|byte| {
            run = if *byte == PATTERN { run + 1 } else { 0 };
            run >= RUN
        });
        self.clear += u64::from(is_clear);
    }
}

/// Destination port of a UDP datagram (RFC 768) over IPv4 or IPv6 without extension headers.
fn udp_port(frame: &[u8]) -> Option<u16> {
    let packet = frame.get(14..)?;
    let datagram = match u16::from_be_bytes([*frame.get(12)?, *frame.get(13)?]) {
        ETHERTYPE_IPV4 if *packet.get(9)? == UDP => {
            packet.get(usize::from(packet.first()? & 0x0f) * 4..)?
        }
        ETHERTYPE_IPV6 if *packet.get(6)? == UDP => packet.get(40..)?,
        _ => return None,
    };
    Some(u16::from_be_bytes([*datagram.get(2)?, *datagram.get(3)?]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_classified_by_port_and_content() {
        let mut report = WatchReport::default();
        let mut frame = vec![0; 14 + 20];
        frame[12..15].copy_from_slice(&[8, 0, 0x45]);
        frame[14 + 9] = UDP;
        frame.extend([0x12, 0xb6, 0x12, 0xb6, 0, 0, 0, 0]);
        report.take(&frame);
        frame.extend([PATTERN; RUN - 1]);
        report.take(&frame);
        assert_eq!((report.frames, report.clear), (2, 0));
        frame.push(PATTERN);
        report.take(&frame);
        assert_eq!((report.clear, report.udp), (1, [(4790, 3)].into()));
        for length in 0..frame.len() {
            WatchReport::default().take(&frame[..length]);
        }
    }

    #[test]
    fn socket_filter_matches_at_any_offset() {
        let heard = Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap();
        let anywhere = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        heard.bind(&anywhere.into()).unwrap();
        // On a UDP socket, the filter sees the 8-byte UDP header and the payload.
        heard.attach_filter(&content()).unwrap();
        let heard = std::net::UdpSocket::from(heard);
        let said = std::net::UdpSocket::bind(anywhere).unwrap();
        said.connect(heard.local_addr().unwrap()).unwrap();
        let mut buffer = [0; 2048];
        for before in 24..440 {
            let noise: Vec<u8> = (0..before).map(|byte| byte as u8 & 0x3f).collect();
            let short = [noise.as_slice(), &[PATTERN; 7], &noise].concat();
            let run = [noise.as_slice(), &[PATTERN; RUN]].concat();
            for datagram in [&noise, &short, &run] {
                said.send(datagram).unwrap();
            }
            let length = heard.recv(&mut buffer).unwrap();
            assert_eq!(buffer[..length], run, "behind {before} bytes");
        }
    }
}
