//! nf_tables rule expressions (linux/netfilter/nf_tables.h, `enum nft_*_attributes`).

mod codec;

pub(super) use codec::{DATA_VALUE, LIST_ELEM, read_verdict, read_verdict_fields, write_verdict};

/// Expression of a rule. Evaluation of the rule stops at the first expression that does not match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expr {
    /// Loads packet metadata.
    Meta {
        /// Metadata key.
        key: MetaKey,
        /// Destination register.
        register: Register,
    },
    /// Loads bytes of the packet.
    Payload {
        /// Header that `offset` is relative to.
        base: PayloadBase,
        /// Offset of the first byte.
        offset: u32,
        /// Length in bytes.
        len: u32,
        /// Destination register.
        register: Register,
    },
    /// Writes bytes of the packet.
    SetPayload {
        /// Header that `offset` is relative to.
        base: PayloadBase,
        /// Offset of the first byte.
        offset: u32,
        /// Length in bytes.
        len: u32,
        /// Source register.
        register: Register,
        /// Checksums to update.
        sums: ChecksumUpdate,
    },
    /// Matches if the comparison of the register with the value holds.
    Compare {
        /// Left operand.
        register: Register,
        /// Comparison operator.
        op: CompareOp,
        /// Right operand.
        value: Vec<u8>,
    },
    /// Matches if the register's value is in a set (or is not, if `inverted`).
    Lookup {
        /// Name of the set.
        set: String,
        /// Register with the value to look up.
        register: Register,
        /// Match values that are not in the set.
        inverted: bool,
    },
    /// Loads a constant, padded with zero bytes to a multiple of four.
    Immediate {
        /// Constant of at most 16 bytes.
        value: Vec<u8>,
        /// Destination register.
        register: Register,
    },
    /// Sets packet metadata.
    SetMeta {
        /// Metadata key.
        key: MetaKey,
        /// Register with the new value.
        register: Register,
    },
    /// Loads the map's data for the key in the register; matches if the map has the key.
    MapLookup {
        /// Name of the map.
        map: String,
        /// Register with the key.
        register: Register,
        /// Destination register.
        target: Register,
    },
    /// Applies the map's verdict for the key in the register; does not match if the map does not have
    /// the key.
    VerdictMap {
        /// Name of the map.
        map: String,
        /// Register with the key.
        register: Register,
    },
    /// Adds, refreshes or deletes an element of a map of
    /// [`MapTarget::Learned`](super::MapTarget::Learned). Does not match when adding to a full map.
    Learn {
        /// Operation on the element.
        op: LearnOp,
        /// Name of the map.
        map: String,
        /// Register with the key.
        register: Register,
        /// Register with the data of a new element.
        data: Register,
        /// Timeout of the element in milliseconds. The kernel stores it in jiffies, and a second is a
        /// whole number of them.
        timeout_ms: u64,
    },
    /// Adds a key to a set of [`MapTarget::Dynamic`](super::MapTarget::Dynamic). Does not match when adding to a full set.
    Insert {
        /// Name of the set.
        set: String,
        /// Register with the key.
        register: Register,
        /// Timeout of a new element in milliseconds.
        timeout_ms: Option<u64>,
        /// Whether the element counts its packets. On Linux 5.10, a counter of the set itself would not reach the
        /// elements that packets add.
        is_counted: bool,
    },
    /// Loads a random number below `modulus`, in host order.
    Random {
        /// Exclusive upper bound.
        modulus: u32,
        /// Destination register.
        register: Register,
    },
    /// Loads an incrementing counter modulo `modulus`, in host order, starting at 0. Each expression has its
    /// own counter.
    Counted {
        /// Exclusive upper bound of the counter.
        modulus: u32,
        /// Added to the counter.
        offset: u32,
        /// Destination register.
        register: Register,
    },
    /// Loads a hash (jhash) below `modulus`, in host order.
    Hash {
        /// First register of the data to hash.
        source: Register,
        /// Length of the data to hash in bytes.
        len: u32,
        /// Exclusive upper bound.
        modulus: u32,
        /// Seed; `None` lets the kernel choose one.
        seed: Option<u32>,
        /// Destination register.
        register: Register,
    },
    /// Loads a conntrack property of the packet's flow.
    Ct {
        /// Conntrack key.
        key: CtKey,
        /// Direction whose addresses and ports are meant; `None` for keys that do not depend on the
        /// direction.
        direction: Option<CtDirection>,
        /// Destination register.
        register: Register,
    },
    /// Sets a conntrack property of the packet's flow.
    SetCt {
        /// Conntrack key.
        key: CtKey,
        /// Direction; `None` for keys that do not depend on it.
        direction: Option<CtDirection>,
        /// Register with the new value.
        register: Register,
    },
    /// Sets the conntrack timeout policy of a new flow from a map, on its first packet; matches if the
    /// map has the key.
    SetTimeout {
        /// Name of a map of [`MapTarget::Timeout`](super::MapTarget::Timeout).
        map: String,
        /// Register with the key.
        register: Register,
    },
    /// Loads `(source & mask) ^ xor`. `mask` and `xor` have the length of the value.
    Bitwise {
        /// Source register.
        source: Register,
        /// Bits to keep.
        mask: Vec<u8>,
        /// Bits to invert after masking.
        xor: Vec<u8>,
        /// Destination register.
        register: Register,
    },
    /// Loads the route type (`RTN_*`) of the packet's destination, in host order.
    RouteType {
        /// Destination register.
        register: Register,
    },
    /// Loads the route type (`RTN_*`) of the packet's source, in host order.
    SourceRouteType {
        /// Destination register.
        register: Register,
    },
    /// Reverse path check: loads the index of the input device if the route to the packet's source uses
    /// that device, otherwise zero. Only in the prerouting hook.
    ReversePath {
        /// Destination register.
        register: Register,
    },
    /// Matches if the namespace has a socket for the packet, including listening sockets, and loads one
    /// byte. In the output hook, this is the sender's socket.
    Socket {
        /// Destination register.
        register: Register,
    },
    /// Exempts the packet from connection tracking (`notrack`). Only valid before conntrack processes
    /// the packet.
    NoTrack,
    /// Rewrites the destination of the packet's flow (DNAT). Only in chains of type `nat`; packets of
    /// the other address family are not affected.
    DestinationNat {
        /// Address family.
        family: NatFamily,
        /// Register with the address.
        address: Register,
        /// Register with the port in network order; `None` keeps the port, for any protocol.
        port: Option<Register>,
    },
    /// Rewrites the source address of the packet's flow (SNAT), and the port if another flow already
    /// uses it. Only in chains of type `nat`; packets of the other address family are not affected.
    SourceNat {
        /// Address family.
        family: NatFamily,
        /// Register with the address.
        address: Register,
    },
    /// Rewrites the source address of the packet's flow to an address of the output device. Only in
    /// chains of type `nat` in the postrouting hook.
    Masquerade,
    /// Drops the packet and sends an ICMP or ICMPv6 port unreachable error.
    RejectPort,
    /// Drops the segment and sends a TCP reset. Requires a preceding match on TCP.
    RejectReset,
    /// Loads the TCP MSS that fits the routes to the packet's destination and back to its source: two
    /// bytes in host order. Only valid after the routing decision.
    RouteSegment {
        /// Destination register.
        register: Register,
    },
    /// Loads whether the packet's route includes an XFRM transformation that has not been applied yet:
    /// one byte, 1 or 0.
    RouteTransformed {
        /// Destination register.
        register: Register,
    },
    /// Converts a number in a register from host order to network order.
    NetworkOrder {
        /// Its length in bytes: 2 or 4.
        len: u32,
        /// Register to convert in place.
        register: Register,
    },
    /// Lowers the MSS option of a TCP segment (RFC 9293 section 3.7.1) to two bytes in network order.
    /// Requires a preceding match on TCP; segments without the option do not match.
    LowerSegment {
        /// Register with the new MSS.
        register: Register,
    },
    /// Counts the packets that reach this expression.
    Counter(Counter),
    /// Ends the chain, or continues in another.
    Verdict(Verdict),
    /// Name of an expression that this module does not support.
    Other(String),
}

/// Packet and byte counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counter {
    /// Packets.
    pub packets: u64,
    /// Bytes.
    pub bytes: u64,
}

/// Verdict on a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Drops the packet.
    Drop,
    /// Accepts the packet in this base chain; the next base chain evaluates it.
    Accept,
    /// Evaluates the named chain, then continues here.
    Jump(String),
    /// Evaluates the named chain instead of the remaining rules of this one.
    Goto(String),
    /// Returns to the calling chain.
    Return,
}

/// Address family of a NAT address (`NFPROTO_*`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NatFamily(pub u32);

impl NatFamily {
    /// IPv4.
    pub const IPV4: Self = Self(2);
    /// IPv6.
    pub const IPV6: Self = Self(10);
}

/// Packet metadata key (`enum nft_meta_keys`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetaKey(pub u32);

impl MetaKey {
    /// EtherType of the frame's payload, after at most one VLAN tag: two bytes in network order.
    pub const PROTOCOL: Self = Self(1);
    /// Queueing priority, four bytes in host order.
    pub const PRIORITY: Self = Self(2);
    /// Mark, four bytes in host order.
    pub const MARK: Self = Self(3);
    /// Index of the input device, four bytes in host order.
    pub const INPUT_INDEX: Self = Self(4);
    /// Index of the output device, four bytes in host order.
    pub const OUTPUT_INDEX: Self = Self(5);
    /// Name of the input device, zero-padded to 16 bytes.
    pub const INPUT_NAME: Self = Self(6);
    /// Name of the output device, zero-padded to 16 bytes.
    pub const OUTPUT_NAME: Self = Self(7);
    /// Type (`ARPHRD_*`) of the input device, two bytes in host order.
    pub const INPUT_TYPE: Self = Self(8);
    /// Whether nftrace reports the packet: one byte, 1 or 0.
    pub const TRACE: Self = Self(12);
    /// Netfilter's protocol family, one byte.
    pub const NFPROTO: Self = Self(15);
    /// Transport protocol, one byte.
    pub const L4PROTO: Self = Self(16);
    /// Whether the packet has been through an XFRM transformation: one byte, 1 or 0.
    pub const TRANSFORMED: Self = Self(25);
    /// For whom the frame is meant (`PACKET_*` of packet(7)), one byte.
    pub const PACKET_TYPE: Self = Self(19);
    /// Link kind (`bridge`, `veth`, ..) of the input device, zero-padded to 16 bytes. Physical devices
    /// have none and do not match.
    pub const INPUT_KIND: Self = Self(26);
    /// Link kind of the output device, like [`INPUT_KIND`](Self::INPUT_KIND).
    pub const OUTPUT_KIND: Self = Self(27);
}

/// Conntrack key (`enum nft_ct_keys`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CtKey(pub u32);

impl CtKey {
    /// Conntrack state of the packet, four bytes in host order, as bits: 0 invalid, 1 established, 2
    /// related, 3 new, 6 untracked.
    pub const STATE: Self = Self(0);
    /// Direction of the packet within its flow: one byte, a [`CtDirection`].
    pub const DIRECTION: Self = Self(1);
    /// Conntrack status bits (`IPS_*`), four bytes in host order.
    pub const STATUS: Self = Self(2);
    /// Mark, four bytes in host order.
    pub const MARK: Self = Self(3);
    /// Transport protocol of the flow, also for an ICMP error about it; one byte.
    pub const PROTOCOL: Self = Self(10);
    /// Source port, two bytes in network order.
    pub const SOURCE_PORT: Self = Self(11);
    /// Destination port, two bytes in network order.
    pub const DESTINATION_PORT: Self = Self(12);
    /// IPv4 destination address of one direction.
    pub const DESTINATION4: Self = Self(20);
    /// IPv6 destination address of one direction.
    pub const DESTINATION6: Self = Self(22);
    /// Conntrack zone, which separates flows with equal addresses and ports; two bytes in host order.
    /// Set before conntrack processes the packet, for one direction at a time.
    pub const ZONE: Self = Self(17);
}

/// Direction of a flow (`enum ip_conntrack_dir`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CtDirection(pub u8);

impl CtDirection {
    /// Direction of the flow's first packet.
    pub const ORIGINAL: Self = Self(0);
    /// Opposite direction.
    pub const REPLY: Self = Self(1);
}

/// Header that payload offsets are relative to (`enum nft_payload_bases`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PayloadBase(pub u32);

impl PayloadBase {
    /// Link-layer header. For Ethernet: six bytes of destination address, then six of source address.
    pub const LINK: Self = Self(0);
    /// IP header.
    pub const NETWORK: Self = Self(1);
    /// Transport header. Fragments after the first have none and do not match.
    pub const TRANSPORT: Self = Self(2);
}

/// Checksums (RFC 1071) to update when packet bytes change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChecksumUpdate {
    /// Offset of the checksum in the same header, relative to the same base; `None` if there is none to
    /// update.
    pub header: Option<u32>,
    /// Whether the bytes belong to the pseudo-header, which the transport checksum also covers. UDP
    /// datagrams without a checksum stay without one.
    pub pseudo_header: bool,
}

/// Comparison operator (`enum nft_cmp_ops`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompareOp(pub u32);

impl CompareOp {
    /// Equal.
    pub const EQ: Self = Self(0);
    /// Not equal.
    pub const NE: Self = Self(1);
    /// Less, in network order.
    pub const LT: Self = Self(2);
    /// Greater or equal, in network order.
    pub const GE: Self = Self(5);
}

/// Operation on a map element (`enum nft_dynset_ops`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LearnOp(pub u32);

impl LearnOp {
    /// Adds an element; an existing element with that key stays unchanged.
    pub const ADD: Self = Self(0);
    /// Like [`ADD`](Self::ADD), but restarts the timeout of an existing element with that key, whatever
    /// its data.
    pub const UPDATE: Self = Self(1);
    /// Deletes the element with that key.
    pub const DELETE: Self = Self(2);
}

/// First of the 4-byte registers that hold a value; a rule has 16 of them. A longer value occupies the
/// following registers too, and adjacent values form a concatenated key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Register(pub u32);

impl Register {
    /// First register (`NFT_REG_1`).
    pub const R1: Self = Self::slot(0);

    /// Returns the 4-byte register with this index, below 16, by the number that the kernel reports:
    /// every fourth one has the number of the older 16-byte register (`NFT_REG_1` to `NFT_REG_4`), the
    /// others count from `NFT_REG32_00`.
    pub const fn slot(index: u32) -> Self {
        if index.is_multiple_of(4) {
            Self(1 + index / 4)
        } else {
            Self(8 + index)
        }
    }
}
