//! The process that reads packets. It writes a line of JSON at least four times per second, so it ends with its agent.

use std::io::{self, Write};
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use nix::net::if_::if_nametoindex;
use nix::poll::{PollFd, PollFlags, poll};
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use weft_api::types::{CaptureRequest, CapturedPacket};
use weft_model::{Attachment, EndpointId};
use weft_netns::FrameReceiver;

use super::filter;
use super::pcapng::SNAPLEN;
use crate::place;

/// Bytes of a batch from which no packet is added.
const BATCH_BYTES: usize = 128 << 10;
/// Encoded size of a packet without its data.
const PACKET_OVERHEAD: usize = 64;
/// Bytes of all sockets' buffers, which absorb bursts.
const BUFFER_BYTES: usize = 16 << 20;
const IDLE_MS: u8 = 250;
/// Pause after a batch that is not full. It limits the number of requests.
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Serialize, Deserialize)]
pub(super) struct CaptureSource {
    pub(super) endpoint: EndpointId,
    pub(super) name: String,
    /// Selects one interface. Docker renames interfaces, so the endpoint does not know the name.
    pub(super) address: Option<IpAddr>,
}

/// The input of the process.
#[derive(Serialize, Deserialize)]
pub(super) struct CaptureJob {
    pub(super) request: CaptureRequest,
    pub(super) duration: Duration,
    pub(super) sources: Vec<(CaptureSource, Option<Attachment>)>,
}

/// Its first line.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct CaptureStart {
    pub(super) warnings: Vec<String>,
    /// Addresses of the containers, with their names.
    pub(super) addresses: Vec<(IpAddr, String)>,
}

/// Each further line.
#[derive(Serialize, Deserialize)]
pub(crate) struct PacketBatch {
    pub(super) packets: Box<RawValue>,
    pub(super) dropped: u64,
    pub(super) is_last: bool,
}

/// Runs the job on standard input.
///
/// # Errors
/// If the job is malformed, a socket fails, or the agent has gone.
pub fn run() -> Result<()> {
    let job: CaptureJob = serde_json::from_reader(io::stdin().lock())?;
    let (mut start, mut sockets) = (CaptureStart::default(), Vec::new());
    for (index, (source, attachment)) in job.sources.iter().enumerate() {
        let netns = attachment
            .as_ref()
            .context("the container has ended")
            .and_then(place::open_container);
        match netns.and_then(|netns| netns.visit(|| open(&job, source, &mut start))?) {
            Ok(socket) => sockets.push((index, socket)),
            Err(error) => start
                .warnings
                .push(format!("{} is not captured: {error:#}", source.name)),
        }
    }
    print(&start)?;
    let began = Instant::now();
    let mut buffer = vec![0; job.request.snaplen.unwrap_or(SNAPLEN).min(SNAPLEN) as usize];
    let mut unread = 0_i64;
    loop {
        let mut ready: Vec<_> = sockets
            .iter()
            .map(|(_, it)| PollFd::new(it.as_fd(), PollFlags::POLLIN))
            .collect();
        poll(&mut ready, IDLE_MS)?;
        let is_last = began.elapsed() >= job.duration || sockets.is_empty();
        let mut dropped = 0;
        for (_, socket) in &sockets {
            let (queued, lost) = socket.take_statistics()?;
            unread += i64::from(queued);
            dropped += u64::from(lost);
        }
        let (packets, is_full) = read(&mut sockets, &mut buffer)?;
        unread -= packets.len() as i64;
        if is_last {
            dropped += u64::try_from(unread).unwrap_or_default();
        }
        print(&PacketBatch {
            packets: to_raw_value(&packets)?,
            dropped,
            is_last,
        })?;
        if is_last {
            return Ok(());
        }
        if !is_full {
            std::thread::sleep(PAUSE);
        }
    }
}

fn open(
    job: &CaptureJob,
    source: &CaptureSource,
    start: &mut CaptureStart,
) -> Result<FrameReceiver> {
    let addresses = place::addresses()?;
    let interface = source.address.map(|wanted| -> Result<u32> {
        let (_, name) = addresses
            .iter()
            .find(|(ip, _)| *ip == wanted)
            .context("its interface is missing")?;
        Ok(if_nametoindex(name.as_str())?)
    });
    let own = addresses.iter().filter(|(ip, _)| !ip.is_loopback());
    start
        .addresses
        .extend(own.map(|(ip, _)| (*ip, source.name.clone())));
    Ok(FrameReceiver::open(
        interface.transpose()?,
        &filter::program(&job.request),
        BUFFER_BYTES / job.sources.len(),
    )?)
}

/// Reads from the sockets in turn. Returns the packets in order, and whether the batch is full.
fn read(
    sockets: &mut [(usize, FrameReceiver)],
    buffer: &mut [u8],
) -> io::Result<(Vec<CapturedPacket>, bool)> {
    let (mut packets, mut bytes, mut empty) = (Vec::new(), 0, 0);
    while empty < sockets.len() && bytes < BATCH_BYTES {
        sockets.rotate_left(1);
        let (interface, socket) = &sockets[0];
        let Some(frame) = socket.receive(buffer)? else {
            empty += 1;
            continue;
        };
        let data = &buffer[..frame.length.min(buffer.len())];
        (bytes, empty) = (bytes + data.len() + PACKET_OVERHEAD, 0);
        packets.push(CapturedPacket {
            interface: *interface,
            time_ns: frame.time.as_nanos() as u64,
            outbound: frame.outbound,
            length: frame.length as u32,
            data: BASE64_STANDARD.encode(data),
        });
    }
    packets.sort_by_key(|packet| packet.time_ns);
    Ok((packets, bytes >= BATCH_BYTES))
}

fn print(line: &impl Serialize) -> Result<()> {
    Ok(writeln!(io::stdout(), "{}", serde_json::to_string(line)?)?)
}
