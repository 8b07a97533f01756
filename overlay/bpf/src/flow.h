// Lets the packets of restricted and of recorded endpoints take the fast path. nftables alone judges and orients flows.
//
// Leases. A packet without one applies for it and takes the ordinary path. If it leaves the bridge, the policies have
// permitted it, and its direction of the connection gets a short lease. Connection tracking sees the handshake, the first
// FIN, each reset and each renewal, so it knows every connection, and a lost lease costs only time.
//
// Meters. The agent adds one for each busy element of a recording's sets, and reports the sum of both.

#pragma once

#include "map.h"
#include "packet.h"

// Connection tracking may miss the packets of one term, so it is short beside that protocol's timeouts.
#define SECOND 1000000000ULL
#define TCP_TERM (10 * SECOND)
#define UDP_TERM SECOND

#define TCP_FLAGS 13
enum { FIN = 1, SYN = 2, RST = 4, ACK = 16 };

struct end {
    __be32 address[4];
    __be16 port;
    __u16 mac[3]; // Policies apply to the bridge's ports, whatever addresses a packet has.
};

// The layout is repeated in meter.rs.
struct flow {
    __u32 vni;
    __u16 protocol;
    __u16 is_ipv6;
    struct end ends[2];
};

// A TCP segment or a datagram.
struct segment {
    struct flow flow; // The sender comes first.
    __u32 flags;      // Those above. A datagram has only ACK.
    bool is_bare;     // TCP without data.
};

struct lease {
    __u64 until[2]; // For the packets from each end of the key.
    __u32 generation;
    __u32 is_closing;
};

SEC("maps") struct map weft_leases = {BPF_MAP_TYPE_LRU_HASH, sizeof(struct flow), sizeof(struct lease), 1 << 15, 0};
// Only leases of this generation are valid. It has 16 bits, and is never 0.
SEC("maps") struct map weft_generation = {BPF_MAP_TYPE_ARRAY, sizeof(__u32), sizeof(__u32), 1, 0};
// Bytes in one direction. A key has the server's port, and neither the client's nor MAC addresses.
SEC("maps") struct map weft_meters = {BPF_MAP_TYPE_HASH, sizeof(struct flow), sizeof(__u64), 1 << 16, BPF_F_NO_PREALLOC};

// Reads a frame at `offset` that `parse` has accepted. Returns false for other protocols, for fragments, and for
// headers that connection tracking would reject.
static __always_inline bool describe(struct __sk_buff *skb, struct frame *frame, __u32 offset, __u32 vni,
                                     struct segment *segment) {
    struct iphdr *ip = (void *)(frame + 1);
    struct ipv6hdr *ip6 = (void *)ip;
    struct flow *flow = &segment->flow;
    struct end *from = &flow->ends[0], *to = &flow->ends[1];
    *segment = (struct segment){.flow.vni = vni, .flags = ACK};
    if (frame->protocol == bpf_htons(ETH_P_IP)) {
        if (ip->frag_off & bpf_htons(FRAGMENT_BITS) || checksum(ip))
            return false;
        flow->protocol = ip->protocol, from->address[0] = ip->saddr, to->address[0] = ip->daddr;
        offset += ETH_HLEN + sizeof *ip;
    } else if ((void *)(ip6 + 1) <= end_of(skb)) {
        flow->protocol = ip6->nexthdr, flow->is_ipv6 = true;
        __builtin_memcpy(from->address, &ip6->saddr, sizeof from->address);
        __builtin_memcpy(to->address, &ip6->daddr, sizeof to->address);
        offset += ETH_HLEN + sizeof *ip6;
    } else {
        return false;
    }
    __builtin_memcpy(from->mac, frame->from, sizeof from->mac);
    __builtin_memcpy(to->mac, frame->to, sizeof to->mac);
    // A card may have left this header in a separate buffer.
    union {
        struct udphdr udp;
        __u8 tcp[TCP_HEADER];
    } header;
    __u32 length = skb->len - offset;
    if (flow->protocol == IPPROTO_TCP && !bpf_skb_load_bytes(skb, offset, &header, TCP_HEADER)) {
        __u32 size = (header.tcp[TCP_DATA_OFFSET] >> 4) * 4;
        segment->flags = header.tcp[TCP_FLAGS] & (FIN | SYN | RST | ACK);
        segment->is_bare = size == length;
        if (size < TCP_HEADER || size > length)
            return false;
    } else if (flow->protocol != IPPROTO_UDP || bpf_skb_load_bytes(skb, offset, &header, sizeof header.udp) ||
               bpf_ntohs(header.udp.len) != length) {
        return false;
    }
    // Both protocols start with the ports.
    from->port = header.udp.source, to->port = header.udp.dest;
    return from->port && to->port;
}

// Writes the key that both directions share. Returns whether the sender is its second end.
static __always_inline bool sort(const struct flow *flow, struct flow *key) {
    const __u16 *from = flow->ends[0].mac, *to = flow->ends[1].mac;
    bool is_swapped = from[2] != to[2] ? from[2] > to[2] : from[1] != to[1] ? from[1] > to[1] : from[0] > to[0];
    *key = *flow;
    if (is_swapped)
        key->ends[0] = flow->ends[1], key->ends[1] = flow->ends[0];
    return is_swapped;
}

// Returns whether a segment has a lease. If not, it applies for one: it carries the present generation through the
// bridge, so that a verdict from before a change of the policies yields no valid lease.
static __always_inline bool has_lease(struct __sk_buff *skb, const struct segment *segment) {
    __u32 first = 0, flags = segment->flags;
    __u32 *present = bpf_map_lookup_elem(&weft_generation, &first);
    if (!present)
        return false;
    __u32 generation = *present;
    struct flow key;
    bool is_swapped = sort(&segment->flow, &key);
    struct lease *lease = flags & (ACK | RST) ? bpf_map_lookup_elem(&weft_leases, &key) : 0;
    if (lease && flags & (SYN | RST))
        *lease = (struct lease){};
    else if (lease && lease->generation == generation && (!(flags & FIN) || lease->is_closing) &&
             bpf_ktime_get_coarse_ns() < (is_swapped ? lease->until[1] : lease->until[0]))
        return true;
    skb->tc_index = generation;
    return false;
}

// Returns the generation for which a packet has applied, or 0.
static __always_inline __u32 take_application(struct __sk_buff *skb) {
    __u32 generation = skb->tc_index;
    skb->tc_index = 0;
    return generation;
}

static __always_inline void grant_lease(const struct segment *segment, __u32 generation) {
    if ((segment->flags & (ACK | RST)) != ACK)
        return;
    struct flow key;
    bool is_swapped = sort(&segment->flow, &key);
    struct lease *lease = bpf_map_lookup_elem(&weft_leases, &key), next = {.generation = generation};
    if (lease && lease->generation == generation)
        next = *lease;
    __u64 until = bpf_ktime_get_coarse_ns() + (key.protocol == IPPROTO_TCP ? TCP_TERM : UDP_TERM);
    if (is_swapped)
        next.until[1] = until;
    else
        next.until[0] = until;
    next.is_closing |= segment->flags & FIN;
    if (lease)
        *lease = next;
    else
        bpf_map_update_elem(&weft_leases, &key, &next, BPF_NOEXIST);
}

// Returns the meter of a segment. The recording's rules count attempts and their answers, so those have none.
static __always_inline __u64 *meter_of(const struct segment *segment) {
    if (segment->flags & (SYN | RST))
        return 0;
    struct flow key = segment->flow;
    struct end *from = &key.ends[0], *to = &key.ends[1];
    __builtin_memset(from->mac, 0, sizeof from->mac);
    __builtin_memset(to->mac, 0, sizeof to->mac);
    // Like those rules, it tries the receiver as the server first.
    from->port = 0;
    __u64 *meter = bpf_map_lookup_elem(&weft_meters, &key);
    if (meter)
        return meter;
    from->port = segment->flow.ends[0].port, to->port = 0;
    return bpf_map_lookup_elem(&weft_meters, &key);
}
