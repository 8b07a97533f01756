//! Reads whether a host meets weft's requirements, and why its agent does not respond.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use nix::unistd::geteuid;
use tokio::net::UnixStream;
use weft_api::types::Feature;
use weft_encrypt::datapath::ESP_PORT;
use weft_host::config::Config;
use weft_host::ports::CONTROL_PORT;
use weft_netns::listeners::{self, IPPROTO_UDP};
use weft_raft::control::DataDir;

use super::next_start::NextStart;
use crate::install::layout;

/// Facts about a host's installation. While the agent responds, only `next_start` is set.
#[derive(Clone, Debug, Default)]
pub(super) struct Installation {
    /// Why the request for the status failed, if it did.
    pub(super) error: Option<String>,
    pub(super) agent: Silence,
    /// Whether the doctor runs as an ordinary user.
    pub(super) is_unprivileged: bool,
    /// Whether a systemd unit for the agent exists.
    pub(super) has_unit: bool,
    /// Whether systemd manages the host.
    pub(super) has_systemd: bool,
    /// Results of the kernel feature checks, which only root may run.
    pub(super) features: Vec<Feature>,
    /// Programs that use a port of weft.
    pub(super) port_users: BTreeMap<u16, String>,
    /// VNI of weft's first networks that another overlay uses.
    pub(super) taken_vni: Option<u32>,
    pub(super) next_start: NextStart,
}

/// Why the agent does not respond.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Silence {
    #[default]
    Stopped,
    /// Its process, if known, listens but does not answer.
    Stalled(Option<i32>),
    /// This user may not use its socket.
    Denied,
}

impl Silence {
    /// Examines the socket after a request that has failed, or that has timed out.
    pub(super) async fn of(socket: &Path, timed_out: bool) -> Self {
        match UnixStream::connect(socket).await {
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Self::Denied,
            // Its queue of connections is full.
            Err(error) if error.kind() == ErrorKind::WouldBlock => Self::Stalled(None),
            Ok(stream) if timed_out => {
                Self::Stalled(stream.peer_cred().ok().and_then(|peer| peer.pid()))
            }
            _ => Self::Stopped,
        }
    }
}

/// Reads a host whose agent does not respond. `tunnels` is the address and port at which it would have tunnels.
pub(super) async fn read(
    config: &Config,
    agent: Silence,
    tunnels: Option<(Option<IpAddr>, u16)>,
) -> Installation {
    let mut found = Installation {
        agent,
        is_unprivileged: !geteuid().is_root(),
        has_unit: layout::unit().is_some(),
        has_systemd: sd_notify::booted().unwrap_or(false),
        ..Installation::default()
    };
    if agent != Silence::Stopped {
        return found;
    }
    // A member's tunnels continue without its agent, and its cluster may use another port.
    let is_new = !found.is_unprivileged && !DataDir(&config.data_dir).is_member();
    found.port_users = port_users(&[CONTROL_PORT, ESP_PORT], is_new);
    if !found.is_unprivileged {
        let features = weft_overlay::probe().await;
        found.features =
            features.map_or_else(|_| Vec::new(), |list| weft_host::facts::features(&list));
    }
    if let Some((vtep, port)) = tunnels.filter(|_| is_new) {
        found.port_users.extend(port_users(&[port], false));
        found.taken_vni = taken_vni(vtep, port).await;
    }
    found
}

/// Returns a VNI of weft's first networks that another overlay uses on this port.
pub(super) async fn taken_vni(vtep: Option<IpAddr>, port: u16) -> Option<u32> {
    weft_host::ports::first_taken_vni(vtep.unwrap_or(Ipv4Addr::LOCALHOST.into()), port).await
}

/// Returns the other programs that use these UDP ports. `with_unknown` includes sockets without a visible process,
/// such as those of the kernel's tunnels, of which several can share a port.
pub(super) fn port_users(ports: &[u16], with_unknown: bool) -> BTreeMap<u16, String> {
    let sockets = listeners::listeners(IPPROTO_UDP).unwrap_or_default();
    let used = sockets
        .iter()
        .map(|socket| (socket.address.port(), socket.inode.into()));
    let used: BTreeMap<u16, u64> = used.filter(|(port, _)| ports.contains(port)).collect();
    let programs = weft_host::ports::programs(&used.values().copied().collect::<BTreeSet<u64>>());
    let named = used.into_iter().filter_map(|(port, inode)| {
        let unknown = with_unknown.then(|| "another program".to_owned());
        Some((port, programs.get(&inode).cloned().or(unknown)?))
    });
    named
        .filter(|(_, program)| !program.starts_with("weft"))
        .collect()
}
