"""`serve FIRST LAST` answers on these UDP ports with the port's number.

`ask HOST FIRST LAST` prints the wrong answers.
"""

import resource
import selectors
import socket
import sys


def serve(ports: range) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, [resource.getrlimit(resource.RLIMIT_NOFILE)[1]] * 2)
    selector = selectors.DefaultSelector()
    servers = {port: socket.socket(type=socket.SOCK_DGRAM) for port in ports}
    for port, server in servers.items():
        server.bind(("", port))
        selector.register(server, selectors.EVENT_READ, port)
    while True:
        for key, _ in selector.select():
            server = servers[key.data]
            server.sendto(b"%d" % key.data, server.recvfrom(16)[1])


def ask(host: str, ports: range) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(5)
        for port in ports:
            client.sendto(b"?", (host, port))
            answer, sender = client.recvfrom(16)
            if (int(answer), sender) != (port, (host, port)):
                print(port, answer, sender)


numbers = range(int(sys.argv[-2]), int(sys.argv[-1]) + 1)
if sys.argv[1] == "serve":
    serve(numbers)
else:
    ask(sys.argv[2], numbers)
