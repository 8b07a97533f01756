//! Tests whether GSO packets of UDP tunnels pass a TAP of this kernel in both directions.
//!
//! Kernels without this feature still accept the calls that enable it. So the probe writes a packet to a TAP
//! in its own network namespace, and expects it unchanged from another TAP on the same bridge.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use weft_netns::Netns;
use weft_netns::rtnl::{Rtnl, RtnlRequest};

use super::port;
use super::tap::{LONGEST_READ, Tap};
use crate::datapath::DeviceForm;
use crate::inner::{self, InnerHeaders, Vni};
use crate::offload::outer::{Outer, Wrapper};
use crate::offload::vnet::{Vnet, VnetLayout};
use crate::offload::{self, Coalescer, MergeConfig, OpenedPayload, SegmentedPacket, checksum};
use crate::sys;

const PORTS: [&str; 2] = ["probe0", "probe1"];
const BRIDGE: &str = "probe";
/// Time limit for a packet from one TAP to the other.
const PATIENCE: Duration = Duration::from_secs(3);
/// Interval at which it is sent again.
const AGAIN: Duration = Duration::from_millis(100);

const INNER: InnerHeaders = InnerHeaders {
    source: 50_000,
    destination: 4790,
    vni: match Vni::new(1) {
        Some(vni) => vni,
        None => panic!("1 is a valid VNI"),
    },
};
const LOCAL: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const PEER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
/// Bytes of TCP payload in a segment.
const SEGMENT: usize = 100;
/// Ethernet, IPv4 and TCP headers.
const HEADERS: usize = 14 + 20 + 20;

/// Returns the form of the user-space path that this kernel supports: [`DeviceForm::Vxlan`] if GSO packets of
/// UDP tunnels pass a TAP, otherwise [`DeviceForm::Port`]. Blocks for some milliseconds, or for some seconds
/// if no packet passes.
///
/// # Errors
/// A description of the problem if the kernel supports neither.
pub fn probe_form() -> Result<DeviceForm, String> {
    let Err(tunnels) = probe() else {
        return Ok(DeviceForm::Vxlan);
    };
    match probe_port() {
        Ok(_) => Ok(DeviceForm::Port),
        Err(ports) => Err(format!(
            "a TAP cannot carry packets of VXLAN devices ({tunnels}) or frames of bridges \
             ({ports})"
        )),
    }
}

/// Creates a device like the ports of bridges. Returns whether it carries GSO packets of UDP (Linux 6.2 and
/// later).
pub(super) fn probe_port() -> Result<bool, String> {
    let netns = Netns::anonymous()
        .map_err(|e| format!("cannot create a network namespace for the test: {e}"))?;
    port::open(&netns, 1).map(|(_, udp)| udp)
}

/// Tests the tunnel form.
///
/// # Errors
/// A description of the problem.
pub(super) fn probe() -> Result<(), String> {
    let netns = Netns::anonymous()
        .map_err(|e| format!("cannot create a network namespace for the test: {e}"))?;
    let taps = netns.run(|| PORTS.map(|ifname| Tap::open_queue(ifname, true)));
    let taps = taps.map_err(|e| e.to_string())?;
    let [from, to] = taps.map(|tap| tap.map_err(|(step, e)| format!("{step}: {e}")));
    let (from, to) = (from?, to?);
    bridge(&netns)?;
    let frames = [0u8, 1].map(frame);
    let start = Instant::now();
    while start.elapsed() < PATIENCE {
        write(&from, &frames).map_err(|e| format!("cannot write to a TAP: {e}"))?;
        let again = Instant::now() + AGAIN;
        while let Some(left) = again.checked_duration_since(Instant::now()) {
            let mut buffer = vec![0; LONGEST_READ];
            match to.read(&mut buffer) {
                Ok(length) => {
                    if arrived(&buffer[..length], &frames)? {
                        return Ok(());
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    let ready = sys::poll([(to.as_fd(), libc::POLLIN)], left);
                    ready.map_err(|e| e.to_string())?;
                }
                Err(e) => return Err(format!("cannot read from a TAP: {e}")),
            }
        }
    }
    Err(format!(
        "no GSO packet of a UDP tunnel passed the TAP within {PATIENCE:?}; this needs Linux 6.17 \
         or later, form port does not"
    ))
}

/// Connects the TAPs by a bridge.
fn bridge(netns: &Netns) -> Result<(), String> {
    let mut rtnl = Rtnl::open(netns)?;
    let mut new = LinkMessage::default();
    new.attributes = vec![
        LinkAttribute::IfName(BRIDGE.to_owned()),
        LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Bridge)]),
    ];
    let new = RtnlRequest {
        message: RouteNetlinkMessage::NewLink(new),
        flags: NLM_F_CREATE | NLM_F_EXCL,
        tolerate: &[],
    };
    let mut change = |request| {
        rtnl.change(request)
            .map_err(|e| format!("cannot create a bridge: {e}"))
    };
    change(&new)?;
    change(&up(BRIDGE, None))?;
    let mut query = LinkMessage::default();
    query.attributes = vec![LinkAttribute::IfName(BRIDGE.to_owned())];
    let found = rtnl.get(RouteNetlinkMessage::GetLink(query), &[]);
    let Ok(Some(RouteNetlinkMessage::NewLink(found))) = found else {
        return Err("cannot create a bridge: the kernel does not list it".to_owned());
    };
    for port in PORTS {
        let joined = rtnl.change(&up(port, Some(found.header.index)));
        joined.map_err(|e| format!("cannot add a port to the bridge: {e}"))?;
    }
    Ok(())
}

fn up(ifname: &str, controller: Option<u32>) -> RtnlRequest {
    let mut message = LinkMessage::default();
    message.header.flags = LinkFlags::Up;
    message.header.change_mask = LinkFlags::Up;
    message.attributes = vec![LinkAttribute::IfName(ifname.to_owned())];
    message
        .attributes
        .extend(controller.map(LinkAttribute::Controller));
    RtnlRequest {
        message: RouteNetlinkMessage::SetLink(message),
        flags: 0,
        tolerate: &[],
    }
}

/// Returns a TCP frame: segment `number` of a stream.
fn frame(number: u8) -> Vec<u8> {
    let mut frame = vec![number; HEADERS + SEGMENT];
    frame[..14].copy_from_slice(&[2, 0, 0, 0, 0, 2, 2, 0, 0, 0, 0, 1, 8, 0]);
    let total = (20 + 20 + SEGMENT) as u16;
    let [t0, t1] = total.to_be_bytes();
    let ip = [
        0x45, 0, t0, t1, 0, number, 0x40, 0, 64, 6, 0, 0, 10, 0, 0, 1, 10, 0, 0, 2,
    ];
    frame[14..34].copy_from_slice(&ip);
    let sum = checksum::finish(checksum::sum(&ip));
    frame[24..26].copy_from_slice(&sum.to_be_bytes());
    let sequence = u32::from(number) * SEGMENT as u32 + 1;
    let [s0, s1, s2, s3] = sequence.to_be_bytes();
    let tcp = [
        0, 1, 0, 2, s0, s1, s2, s3, 0, 0, 0, 1, 0x50, 0x10, 1, 0, 0, 0, 0, 0,
    ];
    frame[34..54].copy_from_slice(&tcp);
    let pseudo = checksum::pseudo(&frame[26..34], 6, 20 + SEGMENT);
    let sum = checksum::finish(checksum::add(pseudo, checksum::sum(&frame[34..])));
    frame[50..52].copy_from_slice(&sum.to_be_bytes());
    frame
}

/// Writes both frames like received ones.
fn write(tap: &Tap, frames: &[Vec<u8>; 2]) -> io::Result<()> {
    let wrapper = Wrapper {
        source_mac: [2, 0, 0, 0, 1, 1],
        mac: [2, 0, 0, 0, 1, 2],
        local: LOCAL.into(),
    };
    let mut coalescer = Coalescer::new(MergeConfig {
        form: offload::MergedHeaders::Tunnel(wrapper),
        tcp: true,
        udp: true,
    });
    for (buffer, frame) in frames.iter().enumerate() {
        let arrival = OpenedPayload {
            peer: PEER.into(),
            tos: 0,
            inner: INNER,
            buffer,
            frame: 0..frame.len(),
        };
        coalescer.push(arrival, frame).map_err(io::Error::other)?;
    }
    let mut written = Ok(());
    coalescer.flush(
        |buffer| frames.get(buffer).map_or(&[], |frame| frame),
        |merged| {
            if merged.segments != frames.len() {
                written = Err(io::Error::other("frames were not coalesced"));
            } else if let Err(error) = tap.write(merged.slices) {
                written = Err(error);
            }
        },
    );
    written
}

/// Whether these bytes are the written packet, in one piece. Ignores packets that the kernel itself sends.
fn arrived(read: &[u8], frames: &[Vec<u8>; 2]) -> Result<bool, String> {
    let Ok((vnet, packet)) = Vnet::parse(read, VnetLayout::Tunnel) else {
        return Ok(false);
    };
    let Ok(outer) = Outer::parse(packet, INNER.destination) else {
        return Ok(false);
    };
    let segments = SegmentedPacket::new(&vnet, outer.inner, packet, outer.frame);
    let segments = segments.map_err(|e| format!("unexpected packet from a TAP: {e}"))?;
    if segments.count() != frames.len() {
        return Err("a TAP returns the segments individually".to_owned());
    }
    let mut out = vec![0; inner::HEADERS + HEADERS + SEGMENT];
    for (index, frame) in frames.iter().enumerate() {
        let length = segments.write(index, &mut out);
        let got = length.and_then(|length| out.get(inner::HEADERS..length));
        if got != Some(frame) {
            return Err("a TAP returns a packet that differs from the written one".to_owned());
        }
    }
    Ok(true)
}
