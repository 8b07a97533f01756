"""Passes frames from an interface to a bridge, after half of the round trip (milliseconds) in a file."""

import collections
import pathlib
import select
import socket
import sys
import time

ETH_P_IP = 0x0800
SOL_PACKET, PACKET_VNET_HDR = 263, 15


def packet_socket(interface, protocol):
    opened = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
    # This header marks the checksums that the sender has left to the device.
    opened.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
    opened.bind((interface, protocol))
    return opened


source, bridge = packet_socket(sys.argv[1], ETH_P_IP), packet_socket(sys.argv[2], 0)
setting = pathlib.Path(sys.argv[3])
queue = collections.deque()
while True:
    timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
    if select.select([source], [], [], timeout)[0]:
        delay = int(setting.read_text() or 0) / 2000
        queue.append((time.monotonic() + delay, source.recv(1 << 16)))
    while queue and queue[0][0] <= time.monotonic():
        bridge.send(queue.popleft()[1])
