//! Finds VXLAN overlays of other programs.

use std::net::IpAddr;
use std::thread::sleep;
use std::time::{Duration, Instant};

use weft_netns::Netns;
use weft_netns::engine::requests;
use weft_netns::rtnl::Rtnl;

use crate::blocking;
use crate::kernel::test_device;
use crate::spec::Vtep;

/// Name of the probe device.
const PROBE: &str = "wfprobe";
/// Maximum time for removing the devices of a cluster that this node has just left.
const RELEASE: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

/// Returns the first of `vnis` that another overlay uses on a UDP port of this host. The kernel allows each
/// VNI once per port, regardless of the devices' namespaces; Docker moves its devices into separate ones.
/// Call this inside tokio, on a host without networks. `None` if all are free or the check fails.
pub async fn taken_vni(vtep: IpAddr, port: u16, vnis: Vec<u32>) -> Option<u32> {
    let vtep = Vtep { local: vtep, port };
    let found = blocking(move || vnis.into_iter().find(|vni| is_taken(vtep, *vni)));
    found.await.ok().flatten()
}

/// Blocks.
fn is_taken(vtep: Vtep, vni: u32) -> bool {
    let deadline = Instant::now() + RELEASE;
    loop {
        match attempt(vtep, vni) {
            Ok(taken) if taken && Instant::now() < deadline => sleep(PAUSE),
            Ok(taken) => return taken,
            Err(error) => {
                tracing::debug!(error, "cannot detect other VXLAN overlays");
                return false;
            }
        }
    }
}

/// Whether the kernel rejects a device because of its VNI.
fn attempt(vtep: Vtep, vni: u32) -> Result<bool, String> {
    let host = Netns::current().map_err(|error| error.to_string())?;
    let aside = Netns::anonymous().map_err(|error| error.to_string())?;
    let request = requests::create(PROBE, &test_device(vni, vtep), &[requests::inside(&aside)]);
    match Rtnl::open(&host)?.change(&request) {
        Ok(()) => {
            let removed = Rtnl::open(&aside)?.change(&requests::delete(PROBE));
            removed.map(|()| false).map_err(|error| error.to_string())
        }
        Err(error) if error.errno() == Some(libc::EEXIST) => Ok(true),
        Err(error) => Err(error.to_string()),
    }
}
