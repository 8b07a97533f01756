"""Opens flows one after the other, and prints the name of the server that answers each.

Arguments: tcp or udp, the server's address and port, the first source port, the flows of each client, and the clients.
A client is the name of a network namespace, or a source address.
"""

import ctypes
import os
import socket
import sys

CLONE_NEWNET = 0x40000000


def enter(namespace: str) -> None:
    descriptor = os.open(f"/run/netns/{namespace}", os.O_RDONLY)
    if ctypes.CDLL(None).setns(descriptor, CLONE_NEWNET):
        sys.exit(f"cannot enter {namespace}")
    os.close(descriptor)


protocol, address, port, first_source, flows, *clients = sys.argv[1:]
for client in clients:
    is_address = client[0].isdigit()
    if not is_address:
        enter(client)
    for number in range(int(flows)):
        flow = socket.socket(type=socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM)
        flow.settimeout(30)
        flow.bind((client if is_address else "", int(first_source) + number))
        flow.connect((address, int(port)))
        flow.send(b"who\n")
        print(flow.recv(200).split()[0].decode())
        flow.close()
