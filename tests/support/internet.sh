# Builds sites for tests. The current namespace plays the internet, 192.0.2.0/24, and forwards nothing.
# Hosts and routers are named namespaces. Site N has the range 198.19.N.0/24, and its router the address 192.0.2.10N.
# Every host and router has a strict reverse path filter, as on RHEL, and its packets have real checksums.

internet() {
  ip link add internet type bridge
  ip address add 192.0.2.254/24 dev internet
  # A capture on the bridge then sees all frames.
  ip link set internet up promisc on
}

# strict PLACE INTERFACE: a veth with offloads would pass packets with any checksum.
strict() {
  ip netns exec "$1" sh -c 'echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter'
  ip netns exec "$1" ethtool -K "$2" rx off tx off >/dev/null
}

# public PLACE NUMBER: adds an interface with the address 192.0.2.NUMBER and the default route.
public() {
  ip link add "to-$1" type veth peer name wan netns "$1"
  ip link set "to-$1" master internet up
  ip -n "$1" address add "192.0.2.$2/24" dev wan
  ip -n "$1" link set wan up
  ip -n "$1" route replace default via 192.0.2.254
  # With scatter-gather, a kernel decrypts the pages that a capture still refers to.
  ip netns exec "$1" ethtool -K wan sg off >/dev/null
  strict "$1" wan
  # The host may keep the lab's network as a private one.
  ! ip -n "$1" link show eth0 >/dev/null 2>&1 || strict "$1" eth0
}

# rented HOST NUMBER: a host with only a public address.
rented() {
  ip -n "$1" link delete eth0
  public "$1" "$2"
}

# ipv6 HOST NUMBER [only]: a rented host also has the address 2001:db8::NUMBER, or only that.
ipv6() {
  [ -z "${3:-}" ] || ip -n "$1" -4 address flush dev wan
  ip address replace 2001:db8::fe/64 dev internet nodad
  ip -n "$1" address add "2001:db8::$2/64" dev wan nodad
  ip -n "$1" route add default via 2001:db8::fe
}

# site N [fully-random]: a router that masquerades, and admits only replies.
site() {
  ip netns add "site$1"
  public "site$1" "10$1"
  ip -n "site$1" link add lan type bridge
  ip -n "site$1" address add "198.19.$1.254/24" dev lan
  ip -n "site$1" link set lan up
  ip netns exec "site$1" sh -c 'cd /proc/sys/net; echo 1 >ipv4/ip_forward; [ ! -d bridge ] || echo 0 >bridge/bridge-nf-call-iptables'
  ip netns exec "site$1" nft "table ip router {
    chain before { type nat hook prerouting priority -100; }
    chain after { type nat hook postrouting priority 100; oifname wan masquerade ${2:-}; }
    chain in { type filter hook input priority 0; ct state new iifname wan drop; }
  }"
}

# behind N HOST NUMBER [RANGE]: the host has only the address 198.19.N.NUMBER, or one in the range of another site.
behind() {
  range=198.19.${4:-$1}
  ip -n "site$1" address replace "$range.254/24" dev lan
  ip -n "$2" link delete eth0
  ip -n "site$1" link add "$2" type veth peer name eth0 netns "$2"
  ip -n "site$1" link set "$2" master lan up
  ip -n "$2" address add "$range.$3/24" dev eth0
  ip -n "$2" link set eth0 up
  ip -n "$2" route add default via "$range.254"
  strict "$2" eth0
}

# second_line N HOST NUMBER: the host is also behind that router, with a default route of lower priority.
second_line() {
  ip -n "site$1" link add "$2" type veth peer name wwan0 netns "$2"
  ip -n "site$1" link set "$2" master lan up
  ip -n "$2" address add "198.19.$1.$3/24" dev wwan0
  ip -n "$2" link set wwan0 up
  ip -n "$2" route add default via "198.19.$1.254" metric 700
  strict "$2" wwan0
}

# cloud N HOST NUMBER [hairpin]: likewise, and the router maps 192.0.2.NUMBER to it one to one.
cloud() {
  behind "$1" "$2" "$3"
  from='iifname wan'
  [ -z "${4:-}" ] || from=
  ip -n "site$1" address add "192.0.2.$3/32" dev wan
  ip netns exec "site$1" nft "add rule ip router before $from ip daddr 192.0.2.$3 dnat to 198.19.$1.$3
    insert rule ip router after ip saddr 198.19.$1.$3 snat to 192.0.2.$3"
}

# forward N NUMBER: the router passes weft's two ports to that host.
forward() {
  ip netns exec "site$1" nft "add rule ip router before iifname wan udp dport { 2377, 4500 } dnat to 198.19.$1.$2"
}

# vpn N M [FAR]: the routers of two sites pass private addresses to each other. Site N reaches site FAR there instead of M.
vpn() {
  ip -n "site$1" link add "vpn$2" up type veth peer name "vpn$1" netns "site$2"
  ip -n "site$2" link set "vpn$1" up
  for n in "$1" "$2"; do
    ip netns exec "site$n" sh -c 'echo 0 >/proc/sys/net/ipv4/conf/all/rp_filter'
  done
  ip -n "site$1" route add "198.19.${3:-$2}.0/24" via "198.19.$2.254" dev "vpn$2" onlink
  ip -n "site$2" route add "198.19.$1.0/24" via "198.19.$1.254" dev "vpn$1" onlink
}

# spoke HOST NUMBER off|on: the host has only the address 198.19.9.NUMBER/24, and a hub routes within that subnet.
# With ARP off, its link is like one of WireGuard. With ARP on, the hub answers for the other hosts.
spoke() {
  [ -e /run/netns/hub ] || ip netns add hub
  mac=02:00:00:00:09:0$2
  ip -n "$1" link delete eth0
  ip -n hub link add "$1" address "$mac" type veth peer name eth0 address "$mac" netns "$1"
  ip -n hub link set "$1" arp "$3" up
  ip -n hub address add 198.19.9.254 peer "198.19.9.$2" dev "$1"
  ip netns exec hub sh -c "cd /proc/sys/net/ipv4; echo 1 >ip_forward; echo 1 >conf/$1/proxy_arp; echo 0 >neigh/$1/proxy_delay"
  ip -n "$1" address add "198.19.9.$2/24" dev eth0
  ip -n "$1" link set eth0 arp "$3" up
  strict "$1" eth0
}

# redial N NUMBER: the router changes to 192.0.2.NUMBER. A new conntrack zone makes it forget all mappings.
redial() {
  ip -n "site$1" -4 address flush dev wan
  # Otherwise the neighbours' ARP caches keep the former address alive.
  ip -n "site$1" link set wan address "02:00:00:00:00:$(printf %02x "$2")"
  ip netns exec "site$1" nft "add table ip line; delete table ip line; table ip line {
    chain before { type filter hook prerouting priority -300; ct zone set $2; }
  }"
  ip -n "site$1" address add "192.0.2.$2/24" dev wan
  ip -n "site$1" route add default via 192.0.2.254
}

# only_ports HOST PORTS: the host's firewall admits no other UDP.
only_ports() {
  ip netns exec "$1" nft "add table inet own; delete table inet own; table inet own {
    chain in { type filter hook input priority 0; iif lo accept; udp dport != { $2 } drop; }
  }"
}

# separate N [NUMBER [MATCH]]: site N's router receives nothing from 192.0.2.NUMBER, or none of the packets that match.
# Without a number, it receives all again.
separate() {
  ip netns exec "site$1" nft "add table ip apart; delete table ip apart; table ip apart {
    chain before { type filter hook prerouting priority -400; ${2:+ip saddr 192.0.2.$2 ${3:-} drop;} }
  }"
}
