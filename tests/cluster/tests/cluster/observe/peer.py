"""Echo server and its clients: `serve`, or `tcp|udp|flood HOST PORT COUNT BYTES`, or `listen HOST PORT`.

The functions in `OTHER_CLIENTS` describe further clients.
"""

import socket
import struct
import sys
import threading
import time

# As in gRPC, it looks like a client's port. This server talks first.
HIGH_PORT = 50051


def answer(connection, port):
    with connection:
        while port == HIGH_PORT:
            connection.sendall(b"tick")
            time.sleep(0.1)
        while data := connection.recv(1 << 16):
            connection.sendall(data)


def accept(listener):
    while True:
        threading.Thread(target=answer, args=(listener.accept()[0], listener.getsockname()[1])).start()


def serve():
    datagrams = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    datagrams.bind(("::", 514))
    listeners = [socket.create_server(("127.0.0.1", 81))]
    for port in HIGH_PORT, 80:
        listeners.append(socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True))
    for listener in listeners:
        threading.Thread(target=accept, args=(listener,)).start()
    while True:
        data, client = datagrams.recvfrom(1 << 16)
        datagrams.sendto(data[:10], client)


def connect(kind, host, port):
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    client = socket.socket(family, socket.SOCK_STREAM if kind in ("tcp", "listen") else socket.SOCK_DGRAM)
    client.settimeout(30)
    client.connect((host, int(port)))
    return client


def ask(kind, host, port, count="1", size="0"):
    data = b"secret".ljust(int(size), b".")
    for _ in range(int(count)):
        with connect(kind, host, port) as client:
            client.sendall(data)
            if kind == "udp":
                assert client.recv(100) == data[:10]
            elif kind != "flood":
                client.shutdown(socket.SHUT_WR)
                assert client.makefile("rb").read() == data


def chat(kind, host, port, count, size):
    """Asks several times through one socket."""
    data = b"secret".ljust(int(size), b".")
    with connect(kind, host, port) as client, client.makefile("rb") as answers:
        for _ in range(int(count)):
            client.sendall(data)
            assert answers.read(len(data)) == data


def streams(host, port):
    """Sends datagrams for ever, in flows that start within a second."""
    address, clients = (socket.gethostbyname(host), int(port)), []
    while True:
        if len(clients) < 50:
            clients.append(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        for client in clients:
            client.sendto(b"secret", address)
        time.sleep(0.02)


def gossip(host, port):
    """Sends datagrams for ever, from the same port."""
    peer = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)
    peer.bind(("::" if ":" in host else "", int(port)))
    while True:
        peer.sendto(b"secret", (host, int(port)))
        time.sleep(0.01)


def reset(host, port, count):
    """Aborts connections after an answer."""
    for _ in range(int(count)):
        with connect("tcp", host, port) as client:
            client.sendall(b"who\n")
            assert client.recv(100)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


OTHER_CLIENTS = {"chat": chat, "streams": streams, "gossip": gossip, "reset": reset}

if sys.argv[1] == "serve":
    serve()
elif sys.argv[1] in OTHER_CLIENTS:
    OTHER_CLIENTS[sys.argv[1]](*sys.argv[2:])
else:
    ask(*sys.argv[1:])
