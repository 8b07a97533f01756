//! Captures packets with an AF_PACKET socket and a decoder independent of weft.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use etherparse::{EtherType, NetSlice, SlicedPacket, TransportSlice};
use serde_json::{Value, json};
use weft_test_netns::capture::Wire;

use crate::PATIENCE;
use crate::cluster::Cluster;
use crate::talk::Talk;

/// How often an idle capture checks whether to stop.
const QUIET: Duration = Duration::from_millis(50);
/// Bytes of the VXLAN header (RFC 7348 section 5).
const VXLAN_HEADER: usize = 8;

/// VNI of the probes that agents send through their tunnels at any time.
pub const TEST_VNI: u32 = (1 << 24) - 1;

/// A running capture on one interface of a host.
pub struct Capture {
    talk: Talk,
    seen: Vec<Value>,
}

impl Capture {
    /// Starts a capture; returns once it runs.
    pub fn start(cluster: &Cluster, host: usize, interface: &str, port: u16) -> Result<Self> {
        let args = ["capture", interface, &port.to_string()];
        Ok(Self {
            talk: Talk::start(cluster, host, &[], &args)?,
            seen: Vec::new(),
        })
    }

    /// Waits for a frame that matches `wanted`. Agents send packets continuously, so there is
    /// always a next frame.
    pub fn until(&mut self, wanted: impl Fn(&Value) -> bool) -> Result<()> {
        let started = Instant::now();
        loop {
            let frame: Value = serde_json::from_str(&self.talk.line()?)?;
            let found = wanted(&frame);
            self.seen.push(frame);
            if found {
                return Ok(());
            }
            ensure!(started.elapsed() < PATIENCE, "not seen: {:?}", self.seen);
        }
    }

    /// Stops the capture and returns its frames in order. VXLAN frames have `vni` and `inner`.
    pub fn stop(mut self) -> Result<Vec<Value>> {
        self.talk.tell()?;
        loop {
            match self.talk.line()?.as_str() {
                "done" => return Ok(self.seen),
                line => self.seen.push(serde_json::from_str(line)?),
            }
        }
    }
}

/// Runs the capture in the probe: prints one JSON line per frame.
pub fn main(interface: &str, port: u16) -> Result<()> {
    each_frame(interface, PATIENCE, |frame| {
        println!("{}", describe(frame, port))
    })?;
    println!("done");
    Ok(())
}

/// Captures in the probe until standard input has a line. The frames queued by then must be processed within `limit`.
pub(crate) fn each_frame(
    interface: &str,
    limit: Duration,
    mut each: impl FnMut(&[u8]),
) -> Result<()> {
    let wire = Wire::on(interface);
    println!("ready");
    let told = std::thread::spawn(|| std::io::stdin().read_line(&mut String::new()));
    while !told.is_finished() {
        if let Some(frame) = wire.receive(QUIET) {
            each(&frame);
        }
    }
    let ended = Instant::now();
    while let Some(frame) = wire.receive(Duration::ZERO) {
        each(&frame);
        ensure!(
            ended.elapsed() < limit,
            "frames arrive faster than they are processed"
        );
    }
    Ok(())
}

/// Describes a frame; decodes UDP to `port` as VXLAN.
fn describe(frame: &[u8], port: u16) -> Value {
    let mut told = json!({ "len": frame.len() });
    let Ok(packet) = SlicedPacket::from_ethernet(frame) else {
        told["kind"] = json!("undecodable");
        return told;
    };
    if let Some(link) = packet
        .link
        .as_ref()
        .and_then(|l| l.to_header())
        .and_then(|l| l.ethernet2())
    {
        told["src_mac"] = json!(mac(link.source));
        told["dst_mac"] = json!(mac(link.destination));
        told["kind"] = json!(match link.ether_type {
            EtherType::IPV4 => "ipv4",
            EtherType::IPV6 => "ipv6",
            EtherType::ARP => "arp",
            _ => "other",
        });
    }
    let addresses: Option<(IpAddr, IpAddr)> = match &packet.net {
        Some(NetSlice::Ipv4(ip)) => Some((
            ip.header().source_addr().into(),
            ip.header().destination_addr().into(),
        )),
        Some(NetSlice::Ipv6(ip)) => Some((
            ip.header().source_addr().into(),
            ip.header().destination_addr().into(),
        )),
        _ => None,
    };
    if let Some((src, dst)) = addresses {
        told["src"] = json!(src);
        told["dst"] = json!(dst);
    }
    if let Some(TransportSlice::Icmpv6(icmp)) = &packet.transport {
        told["icmp6"] = json!(icmp.type_u8());
    }
    if let Some(TransportSlice::Udp(udp)) = &packet.transport {
        told["dport"] = json!(udp.destination_port());
        let payload = udp.payload();
        if udp.destination_port() == port && payload.len() > VXLAN_HEADER {
            told["vni"] = json!(u32::from_be_bytes([0, payload[4], payload[5], payload[6]]));
            told["inner"] = describe(&payload[VXLAN_HEADER..], 0);
        }
    }
    told
}

fn mac(bytes: [u8; 6]) -> String {
    let parts: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    parts.join(":")
}
