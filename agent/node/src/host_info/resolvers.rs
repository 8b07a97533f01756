//! Reads the addresses of the host's name servers, and notices when they change.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use weft_base::tick;
use weft_enforcement::{RESOLV_CONFS, read_name_servers};

/// Further files with the servers behind a local cache, of `NetworkManager` or of resolvconf with dnsmasq.
const BEHIND_CACHE: [&str; 2] = [
    "/run/NetworkManager/no-stub-resolv.conf",
    "/run/dnsmasq/resolv.conf",
];
/// Interval between readings. inotify would not do: the files may be missing, links, or mounted over.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Detects changes of the host's name servers. An idle host reconciles too rarely to find them in time.
pub(crate) struct ResolverMonitor {
    known: Vec<IpAddr>,
    next_check: Instant,
}

impl ResolverMonitor {
    pub(crate) fn new() -> Self {
        Self {
            known: name_servers(),
            next_check: tick::next(CHECK_INTERVAL),
        }
    }

    /// Waits until the host has other name servers. Cancel safe.
    pub(crate) async fn changed(&mut self) {
        loop {
            sleep_until(self.next_check).await;
            self.next_check = tick::next(CHECK_INTERVAL);
            let current = name_servers();
            if current != self.known {
                self.known = current;
                return;
            }
        }
    }
}

pub(super) fn name_servers() -> Vec<IpAddr> {
    read_name_servers(&RESOLV_CONFS)
        .chain(read_name_servers(&BEHIND_CACHE))
        .collect()
}
