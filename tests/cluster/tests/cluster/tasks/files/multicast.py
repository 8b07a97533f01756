"""Discovery by a program that names no interface.

`announce` sends until it is killed. `hear` prints a sender's address for each destination.
"""

import socket
import sys
import time

PORT = 5405
GROUP4, BROADCAST, GROUP6 = "239.1.2.3", "255.255.255.255", "ff05::123"
DESTINATIONS = [GROUP4, BROADCAST, GROUP6]


def open_socket(destination: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in destination else socket.AF_INET, socket.SOCK_DGRAM)


def announce() -> None:
    while True:
        for destination in DESTINATIONS:
            with open_socket(destination) as sender:
                sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
                sender.sendto(b"here", (destination, PORT))
        time.sleep(0.1)


def hear(destination: str) -> str:
    with open_socket(destination) as listener:
        listener.settimeout(60)
        listener.bind((destination, PORT))
        group, any_interface = socket.inet_pton(listener.family, destination), bytes(4)
        if destination == GROUP4:
            listener.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group + any_interface)
        elif destination == GROUP6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, group + any_interface)
        return str(listener.recvfrom(16)[1][0])


if sys.argv[1] == "announce":
    announce()
else:
    print(*map(hear, DESTINATIONS))
