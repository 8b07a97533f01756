//! Causes and remedies of errors and problems, as data beside their one-line messages.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Why a request failed, or why something does not work. Later versions may add values.
// Stored refusals contain the position of a variant, so variants are only ever appended.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// Another object has the name.
    NameTaken,
    /// The object has changed since the client read it.
    Outdated,
    /// A program listens on the port.
    PortInUse,
    /// Docker listens on the port, perhaps for a service that is stopping.
    PortInUseByDocker,
    /// No manager responded to a join.
    ManagersUnreachable,
    /// The agent serves too many requests.
    Busy,
    /// The host is in no cluster, was removed, or is unknown to a restored cluster.
    Membership,
    /// The manager waits for its unlock key.
    Locked,
    /// Too few managers are reachable.
    NoQuorum,
    /// A majority of the managers is reachable, but has no leader.
    NoLeader,
    /// Two groups of managers continue the cluster.
    Split,
    /// Round trips and flushes take longer than the timing allows.
    Timing,
    /// A restored cluster has refused an endpoint, or lacks a change that nodes know.
    Registration,
    /// The disk hangs or rejects writes.
    DiskFailing,
    /// The disk is almost full.
    DiskFull,
    /// A certificate has expired, or cannot be renewed.
    Certificate,
    /// A clock is wrong.
    Clock,
    /// Two hosts have one identity or one address.
    Identity,
    /// The host has lost the address that it advertises.
    AddressLost,
    /// The kernel lacks a feature.
    KernelFeature,
    /// The agent cannot program an object.
    NotProgrammed,
    /// The data-plane process does not respond.
    DataplaneStalled,
    /// External names do not resolve in containers.
    Resolver,
    /// Docker does not answer.
    EngineHung,
    /// Swarm and weft have networks of one name, or tunnels on one port.
    NetworkInSwarm,
    /// A task waits or fails.
    Task,
    /// A published port does not work on a host.
    PublishedPort,
    /// A host's firewall drops weft's packets.
    Firewall,
    /// Like `firewall`, and no program saves the rules of the remedy.
    UnmanagedFirewall,
    /// A file that is loaded at boot contains weft's tables.
    SavedRuleset,
    /// A network overlaps with a host's addresses or routes.
    AddressRange,
    /// The connection tracking table is almost full.
    ConntrackFull,
    /// A neighbour table was full.
    NeighboursFull,
    /// A node's agent does not respond.
    AgentUnreachable,
    /// A node's report on its problems is missing.
    NoReport,
    /// A host has no route to another.
    NoRoute,
    /// An MTU is too small for the agents.
    SmallMtu,
    /// A path carries less than the interfaces at its ends, and networks have adapted.
    NarrowPath,
    /// The agent cannot test tunnels.
    TunnelUntested,
    /// No VXLAN packets pass between two hosts.
    TunnelBlocked,
    /// Some VXLAN packets are lost between two hosts.
    TunnelLossy,
    /// Full-sized VXLAN packets are lost between two hosts.
    TunnelNarrow,
    /// No ESP packets pass between two hosts.
    EspBlocked,
    /// Some ESP packets are lost between two hosts.
    EspLossy,
    /// Full-sized ESP packets are lost between two hosts.
    EspNarrow,
    /// Two hosts have no keys for their encrypted networks.
    NoKeys,
    /// A policy is not enforced completely.
    Policy,
    /// No node holds a floating IP, or its holder cannot keep it as configured.
    FloatingIp,
    /// Another machine answers for a floating IP.
    AddressConflict,
    /// A network has few free addresses.
    NetworkFull,
    /// The probes of a host's fast path fail, or cannot be sent.
    FastPath,
    /// A manager cannot get its copy of a pinned image.
    MissingImage,
    /// The file system of Docker's data has few free bytes or inodes.
    EngineDiskFull,
    /// A manager cannot use its copy of the cluster's state, and does not vote.
    Store,
    /// The agent is too old for the cluster's state, or the cluster for the agent.
    Version,
    /// A tunnel passes ICMP but no TCP, as with a faulty checksum offload.
    Offload,
    /// Connections from outside to a published port fail.
    PortFails,
    /// Connections from a container to a service fail.
    ServiceFails,
    /// The cluster's names do not resolve in a container.
    NameFails,
    /// Connections of containers do not leave their host.
    EgressFails,
    /// A host has no default route, or its router does not answer.
    NoRouter,
    /// A backend is paused, or its program accepts no connections.
    BackendStalled,
    /// Two hosts have no address at which one reaches the other.
    NoPath,
    /// NAT separates two hosts, and their networks are not encrypted.
    Nat,
    /// Networks cross public addresses in clear, and no operator has chosen that.
    ClearText,
    /// A change of the cluster's encryption waits for some nodes.
    EncryptionWaits,
    /// The managers lose their quorum if one relay fails.
    SingleRelay,
    /// Two hosts use a relay, although their addresses permit a direct path.
    NeedlessRelay,
    /// A network covers a route, a name server or a router of a host, which its containers then cannot reach.
    HiddenAddress,
    /// A container has a setting without effect, or needs an operator's action.
    Container,
    /// Only the message describes the cause. It has no position, because no [`Explanation`] contains it.
    #[default]
    #[serde(other)]
    Other,
}

/// The parts of a stored message that programs may use.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Explanation {
    /// The cause.
    pub cause: Cause,
    /// The end of the message.
    pub remedy: String,
}

/// A problem and its remedy. It is displayed as the one-line message of the released interfaces.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Advice {
    /// The cause.
    pub cause: Cause,
    /// Description of the problem.
    pub reason: String,
    /// Empty if none is known.
    pub remedy: String,
}

const SEPARATOR: &str = "; ";

impl Advice {
    /// Creates an advice.
    pub fn new(cause: Cause, reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            cause,
            reason: reason.into(),
            remedy: remedy.into(),
        }
    }

    /// Takes a message apart. Without a `remedy`, its first semicolon ends the reason.
    pub fn of_message(cause: Cause, message: &str, remedy: Option<&str>) -> Self {
        let Some(remedy) = remedy else {
            let (reason, remedy) = message.split_once(SEPARATOR).unwrap_or((message, ""));
            return Self::new(cause, reason, remedy);
        };
        let reason = message.strip_suffix(remedy).unwrap_or(message);
        Self::new(cause, reason.trim_end_matches([';', ':', ' ']), remedy)
    }

    /// Returns the parts to store beside the message.
    pub fn explanation(&self) -> Explanation {
        Explanation {
            cause: self.cause,
            remedy: self.remedy.clone(),
        }
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)?;
        if self.remedy.is_empty() {
            return Ok(());
        }
        write!(f, "{SEPARATOR}{}", self.remedy)
    }
}

/// Lists the first names for a message, and counts the others.
pub fn some_of<T: AsRef<str>>(names: &BTreeSet<T>) -> String {
    const NAMES_MAX: usize = 3;
    first_of(names.iter().map(AsRef::as_ref), NAMES_MAX)
}

/// Lists at most `max` names in their given order, and counts the others: `h1, h2 and 3 more`.
pub fn first_of(names: impl IntoIterator<Item: fmt::Display>, max: usize) -> String {
    let mut names = names.into_iter();
    let first: Vec<String> = names
        .by_ref()
        .take(max)
        .map(|name| name.to_string())
        .collect();
    let first = first.join(", ");
    match names.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_cut_and_counted() {
        assert_eq!(first_of([0; 0], 2), "");
        assert_eq!(first_of([3, 1], 2), "3, 1");
        assert_eq!(first_of([3, 1, 2, 4, 5], 2), "3, 1 and 3 more");
    }

    #[test]
    fn semicolons_do_not_move_the_remedy() {
        let advice = Advice::new(Cause::Firewall, "chain a; chain b", "x; y");
        let message = advice.to_string();
        assert_eq!(
            Advice::of_message(Cause::Firewall, &message, Some("x; y")),
            advice
        );
    }

    #[test]
    fn first_semicolon_ends_a_reason_without_remedy() {
        let parts = |message| Advice::of_message(Cause::Other, message, None);
        assert_eq!(parts("a; b; c"), Advice::new(Cause::Other, "a", "b; c"));
        assert_eq!(parts("a").to_string(), "a");
    }
}
