"""Sends four HTTP requests for each argument `[SOURCE>]ADDRESS:PORT`, and prints the arguments with a failure."""

import socket
import sys
from concurrent.futures import ThreadPoolExecutor


def fails(request):
    source, _, target = request.rpartition(">")
    address, port = target.split(":")
    try:
        with socket.create_connection((address, int(port)), 1.5, (source, 0)) as connection:
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return not connection.recv(100)
    except OSError:
        return True


requests = [request for request in sys.argv[1:] for _ in range(4)]
results = ThreadPoolExecutor(len(requests)).map(fails, requests)
print(*sorted({request for request, failed in zip(requests, results, strict=True) if failed}))
