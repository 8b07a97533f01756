//! Finds the holders of floating IPs with `ip`, and makes hosts fail.

use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use weft_lab::Cable;

use crate::cluster::Cluster;
use crate::eventually;

/// A free address of the underlay.
pub const FLOATING: &str = "198.18.0.100";

/// Time limit and interval of the connection attempts of [`outage`], and the shortest outage.
const ATTEMPT: Duration = Duration::from_millis(10);
const OUTAGE: Duration = Duration::from_millis(300);

/// Connects again and again, and prints the milliseconds of the first outage at its end.
pub(crate) fn outage(to: SocketAddr) -> Result<()> {
    let mut served = None;
    loop {
        if TcpStream::connect_timeout(&to, ATTEMPT).is_ok() {
            match served.replace(Instant::now()).map(|last| last.elapsed()) {
                None => println!("ready"),
                Some(gap) if gap >= OUTAGE => {
                    println!("{}", gap.as_millis());
                    return Ok(());
                }
                Some(_) => {}
            }
        }
        std::thread::sleep(ATTEMPT);
    }
}

impl Cluster {
    /// Returns the hosts that have an address.
    pub fn holders(&self, address: &str) -> Result<Vec<usize>> {
        let mut holders = Vec::new();
        for host in 1..=self.hosts()?.len() {
            let shown = self.sh(host, &["ip", "-o", "address", "show", "to", address])?;
            holders.extend((!shown.is_empty()).then_some(host));
        }
        Ok(holders)
    }

    /// Waits until exactly one host has an address, and returns it.
    pub fn holder(&self, address: &str) -> Result<usize> {
        eventually(&format!("one host has {address}"), || {
            let holders = self.holders(address)?;
            ensure!(holders.len() == 1, "{holders:?} have it");
            Ok(holders[0])
        })
    }

    /// Returns the process IDs of a host's agent and data-plane process.
    pub fn processes(&self, host: usize) -> Result<[String; 2]> {
        eventually("the data-plane process runs", || {
            let status = self.json(host, "status")?;
            let dataplane = status["dataplane"]["pid"].as_u64().context("none")?;
            Ok([status["pid"].to_string(), dataplane.to_string()])
        })
    }

    /// Sends a signal such as `STOP` to processes of a host.
    pub fn signal(&self, host: usize, signal: &str, processes: &[String]) -> Result<()> {
        let kill = format!("kill -{signal} {}", processes.join(" "));
        self.sh(host, &["sh", "-c", &kill]).map(drop)
    }

    /// Freezes a host like a paused virtual machine: its link keeps the carrier. Returns its processes.
    pub fn pause(&self, host: usize) -> Result<[String; 2]> {
        let processes = self.processes(host)?;
        self.signal(host, "STOP", &processes)?;
        self.host(host)?.set_cable(Cable::Silent)?;
        Ok(processes)
    }

    /// Undoes [`pause`](Self::pause).
    pub fn resume(&self, host: usize, processes: &[String]) -> Result<()> {
        self.host(host)?.set_cable(Cable::In)?;
        self.signal(host, "CONT", processes)
    }
}
