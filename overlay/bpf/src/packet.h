// Reads the headers of a frame.

#pragma once

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/udp.h>
#include <stdbool.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define FRAGMENT_BITS 0x3fff
#define TCP_HEADER 20
#define TCP_DATA_OFFSET 12

// RFC 3168 section 5.
enum { NOT_ECT, ECT_1, ECT_0, CE };

// An Ethernet header that can be read in words of two bytes.
struct frame {
    __u16 to[3], from[3];
    __be16 protocol;
};

struct packet {
    __u32 length; // Of the IP packet, or of its segments.
    __u32 ecn;
    __u32 id; // 0 if it has none.
    bool is_ipv6;
    bool is_udp_batch; // Several datagrams in one buffer.
};

static __always_inline void *start_of(struct __sk_buff *skb) { return (void *)(long)skb->data; }
static __always_inline void *end_of(struct __sk_buff *skb) { return (void *)(long)skb->data_end; }

// Describes the IP packet in a frame of `size` bytes. Returns false if it needs the ordinary path.
static __always_inline bool parse(struct __sk_buff *skb, struct frame *frame, __u32 size, struct packet *packet) {
    struct iphdr *ip = (void *)(frame + 1);
    struct ipv6hdr *ip6 = (void *)ip;
    void *end = end_of(skb);
    __u8 *transport;
    __u32 protocol, headers;
    if ((void *)(ip + 1) > end || skb->vlan_present)
        return false;
    if (frame->protocol == bpf_htons(ETH_P_IP) && ip->version == 4 && ip->ihl == 5) {
        *packet = (struct packet){bpf_ntohs(ip->tot_len), ip->tos & CE, bpf_ntohs(ip->id), false, false};
        protocol = ip->protocol, headers = sizeof *ip, transport = (void *)(ip + 1);
    } else if (frame->protocol == bpf_htons(ETH_P_IPV6) && (void *)(ip6 + 1) <= end && ip6->version == 6) {
        *packet = (struct packet){bpf_ntohs(ip6->payload_len) + sizeof *ip6, ip6->flow_lbl[0] >> 4 & CE, 0, true, false};
        protocol = ip6->nexthdr, headers = sizeof *ip6, transport = (void *)(ip6 + 1);
        // The source filter examines ICMPv6, also behind extension headers.
        if (protocol != IPPROTO_TCP && protocol != IPPROTO_UDP)
            return false;
    } else {
        return false;
    }
    if (packet->length + ETH_HLEN != size)
        return false;
    __u32 segment = skb->gso_size;
    if (!segment)
        return true;
    if (protocol == IPPROTO_UDP)
        headers += sizeof(struct udphdr);
    else if (protocol == IPPROTO_TCP && (void *)(transport + TCP_HEADER) <= end)
        headers += (transport[TCP_DATA_OFFSET] >> 4) * 4;
    else
        return false;
    packet->length = headers + segment;
    packet->is_udp_batch = protocol == IPPROTO_UDP;
    return true;
}

// Returns the checksum of an IPv4 header without options: 0 if the header contains the correct one.
static __always_inline __u16 checksum(const struct iphdr *ip) {
    const __u32 *words = (const void *)ip;
    __u64 sum = (__u64)words[0] + words[1] + words[2] + words[3] + words[4];
    sum = (sum >> 32) + (sum >> 16 & 0xffff) + (sum & 0xffff);
    sum = (sum >> 16) + (sum & 0xffff);
    return ~(sum + (sum >> 16));
}
