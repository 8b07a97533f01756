//! `ping -c COUNT HOST` for machines without ping(8).

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use weft_test_netns::echo::Echo;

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
