//! `ping -c COUNT HOST` for machines without ping(8), and the check of continuous pings.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use weft_lab::PingReport;
use weft_test_netns::echo::{Echo, Replies};

/// Time limit for one reply.
const PATIENCE: Duration = Duration::from_secs(5);

/// Fails unless the host, a name or an address, has an IPv4 address and answers every request.
pub fn main(count: u16, host: &str) -> Result<()> {
    let mut found = (host, 0)
        .to_socket_addrs()
        .with_context(|| format!("`{host}` is not known"))?;
    let address = found
        .find(SocketAddr::is_ipv4)
        .with_context(|| format!("`{host}` has no IPv4 address"))?
        .ip();
    let mut echo = Echo::open(address).context("a raw socket takes CAP_NET_RAW")?;
    let mut received = 0;
    for seq in 0..count {
        let sent = Instant::now();
        if echo.answered(PATIENCE)? {
            let ms = sent.elapsed().as_secs_f64() * 1000.0;
            println!("reply from {address}: icmp_seq={seq} time={ms:.3} ms");
            received += 1;
        }
    }
    println!("{count} packets transmitted, {received} received");
    ensure!(received == count, "{} packets lost", count - received);
    Ok(())
}

/// Fails if a continuous ping stalled, or lost more than `may_lose` requests.
pub fn steady(report: &PingReport, may_lose: u64) -> Result<()> {
    let replies = Replies {
        received: report.received,
        lost: report.lost,
        longest_gap: Duration::from_micros(report.longest_gap_us),
    };
    ensure!(
        replies.are_steady(may_lose),
        "the ping stalled or lost more than {may_lose}: {report:?}"
    );
    Ok(())
}
