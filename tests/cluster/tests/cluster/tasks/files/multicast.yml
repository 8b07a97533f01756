services:
  member:
    image: localhost:1/box
    command: [sh, -c, "busybox ip route get 239.1.2.3; exec serve"]
    networks: [front, peers]
    deploy: {mode: global}
networks:
  front:
    ipam:
      config: [{subnet: 10.77.1.0/24}, {subnet: "fd77:1::/64"}]
  peers:
    internal: true
    attachable: true
    driver_opts: {weft.multicast: "true"}
    ipam:
      config: [{subnet: 10.77.2.0/24}, {subnet: "fd77:2::/64"}]
