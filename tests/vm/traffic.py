"""Echoes a stream, single datagrams and batches, and checks every byte: `serve`, or `ask ADDRESS`."""

import os
import socket
import sys
import threading

PORT = 7000
STREAM_BYTES = 2 << 20
UDP_SEGMENT = 103
SEGMENT, SEGMENTS = 1200, 5


def echo_datagrams():
    with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as server:
        server.bind(("::", PORT))
        while True:
            server.sendto(*server.recvfrom(1 << 16))


def serve():
    threading.Thread(target=echo_datagrams).start()
    with socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True) as server:
        while True:
            with server.accept()[0] as client:
                while data := client.recv(1 << 16):
                    client.sendall(data)


def ask(address):
    data = os.urandom(STREAM_BYTES)
    with socket.create_connection((address, PORT), timeout=60) as client:
        threading.Thread(target=client.sendall, args=[data]).start()
        assert client.makefile("rb").read(len(data)) == data, "the stream differs"
        family = client.family
    with socket.socket(family, socket.SOCK_DGRAM) as client:
        client.settimeout(20)
        client.connect((address, PORT))
        for length in [1, 17, 64, 1000, 1402]:
            client.send(data[:length])
            assert client.recv(1 << 16) == data[:length], f"a datagram of {length} bytes differs"
        client.setsockopt(socket.SOL_UDP, UDP_SEGMENT, SEGMENT)
        batch = data[: SEGMENT * SEGMENTS]
        for _ in range(3):
            client.send(batch)
            echoes = [client.recv(1 << 16) for _ in range(SEGMENTS)]
            found = [(batch.find(echo), len(echo)) for echo in echoes]
            assert b"".join(echoes) == batch, f"a batch returns from {address} with the offsets and lengths {found}"


if __name__ == "__main__":
    if sys.argv[1] == "serve":
        serve()
    else:
        ask(sys.argv[2])
