//! Evaluates the match extensions of iptables.

use super::fields::{u16_at, u32_at};
use super::judge::MatchResult;
use super::packet::{PacketProperties, TrackedState};

/// Size of `struct xt_conntrack_mtinfo3`, and offsets of the relevant fields
/// (linux/netfilter/xt_conntrack.h).
const CONNTRACK_LEN: usize = 162;
const CONNTRACK_FLAGS: usize = 146;
const CONNTRACK_INVERTED: usize = 148;
const CONNTRACK_STATE: usize = 150;
const CONNTRACK_STATUS: usize = 152;
/// `XT_CONNTRACK_STATE`, `XT_CONNTRACK_STATUS`, `XT_CONNTRACK_STATE_ALIAS`.
const BY_STATE: u16 = 1;
const BY_STATUS: u16 = 1 << 6;
const BY_ALIAS: u16 = 1 << 13;
/// `XT_CONNTRACK_STATE_DNAT`, `XT_CONNTRACK_STATE_UNTRACKED`.
const STATE_TRANSLATED: u16 = 1 << 7;
const STATE_UNTRACKED: u32 = 1 << 8;
/// `XT_UDP_INV_SRCPT`, `XT_UDP_INV_DSTPT`, and their offset in `struct xt_udp`.
const INVERTED_SOURCE_PORT: u8 = 1;
const INVERTED_PORT: u8 = 2;
const UDP_INVERTED: usize = 8;
/// `XT_MULTIPORT_DESTINATION`, and offsets in `struct xt_multiport_v1`.
const DESTINATION_PORTS: u8 = 1;
const MULTIPORT_PORTS: usize = 2;
const MULTIPORT_RANGES: usize = 32;
const MULTIPORT_INVERTED: usize = 47;
/// Size of `struct xt_addrtype_info_v1`, `XT_ADDRTYPE_LOCAL` and `XT_ADDRTYPE_INVERT_DEST`.
const ADDRTYPE_LEN: usize = 8;
const TYPE_LOCAL: u16 = 1 << 2;
const INVERTED_TYPE: u32 = 2;

/// Returns whether a packet matches an extension with this configuration.
pub(super) fn matches(packet: &PacketProperties, name: &str, info: &[u8]) -> MatchResult {
    let known = match name {
        "comment" => Some(true),
        "conntrack" => return conntrack(packet, info),
        "state" => u32_at(info, 0).map(|mask| mask & packet.state() != 0),
        "udp" => packet.port.and_then(|port| udp(port, info)),
        "multiport" => packet.port.and_then(|port| multiport(port, info)),
        "addrtype" if packet.output.name.is_empty() => local_destination(info),
        _ => None,
    };
    known.map_or(MatchResult::Maybe, MatchResult::known)
}

fn conntrack(packet: &PacketProperties, info: &[u8]) -> MatchResult {
    let field = |at| u16_at(info, at);
    let fields = [
        CONNTRACK_FLAGS,
        CONNTRACK_INVERTED,
        CONNTRACK_STATE,
        CONNTRACK_STATUS,
    ];
    let [Some(flags), Some(inverted), Some(state), Some(status)] = fields.map(field) else {
        return MatchResult::Maybe;
    };
    if info.len() < CONNTRACK_LEN {
        return MatchResult::Maybe;
    }
    let translated = if packet.translated {
        STATE_TRANSLATED
    } else {
        0
    };
    let own = match packet.flow {
        TrackedState::Untracked => STATE_UNTRACKED,
        TrackedState::New | TrackedState::Reply => packet.state(),
    };
    let in_state = u32::from(state) & (own | u32::from(translated)) != 0;
    let in_status = u32::from(status) & packet.status() != 0;
    let against = |flag: u16, fits: bool| flags & flag != 0 && fits == (inverted & flag != 0);
    if against(BY_STATE, in_state) || against(BY_STATUS, in_status) {
        return MatchResult::No;
    }
    match flags & !(BY_STATE | BY_STATUS | BY_ALIAS) {
        0 => MatchResult::Yes,
        _ => MatchResult::Maybe,
    }
}

/// Evaluates `--dport`. The source port is unknown.
fn udp(port: u16, info: &[u8]) -> Option<bool> {
    let inverted = *info.get(UDP_INVERTED)?;
    let range = |at| Some(u16_at(info, at)?..=u16_at(info, at + 2)?);
    if range(4)?.contains(&port) == (inverted & INVERTED_PORT != 0) {
        return Some(false);
    }
    (range(0)? == (0..=u16::MAX) && inverted & INVERTED_SOURCE_PORT == 0).then_some(true)
}

/// Evaluates `--dports`.
fn multiport(port: u16, info: &[u8]) -> Option<bool> {
    let inverted = *info.get(MULTIPORT_INVERTED)? != 0;
    let &[DESTINATION_PORTS, count] = info.first_chunk()? else {
        return None;
    };
    let listed = |index: usize| u16_at(info, MULTIPORT_PORTS + 2 * index);
    let mut is_listed = false;
    for index in 0..usize::from(count) {
        let begins_range = *info.get(MULTIPORT_RANGES + index)? != 0;
        let last = listed(index + usize::from(begins_range))?;
        is_listed |= (listed(index)?..=last).contains(&port);
    }
    Some(is_listed != inverted)
}

/// Evaluates `--dst-type` for a packet to an address of this host.
fn local_destination(info: &[u8]) -> Option<bool> {
    let (source, destination, flags) = (u16_at(info, 0)?, u16_at(info, 2)?, u32_at(info, 4)?);
    let is_known = info.len() == ADDRTYPE_LEN && source == 0 && flags & !INVERTED_TYPE == 0;
    is_known.then_some((destination & TYPE_LOCAL != 0) == (flags == 0))
}
