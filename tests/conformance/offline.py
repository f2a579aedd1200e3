"""A network namespace without a route out, with a registry of stand-in images and an upstream DNS server."""

import ctypes
import os
import re
import socketserver
import subprocess
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler

from stand_ins import MANIFEST_TYPE, StandIns

# An address on the namespace's loopback interface, which nodes reach through their default route.
ADDRESS = "198.18.0.1"
# Docker cannot redirect a registry to another port.
REGISTRY_PORT = 80
CLONE_NEWNET = 0x40000000


def isolate() -> None:
    """Moves this process, and so everything that it starts, into a new network namespace."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise RuntimeError(f"failed to create a network namespace: {os.strerror(ctypes.get_errno())}")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "address", "add", f"{ADDRESS}/32", "dev", "lo"], check=True)
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            del os.environ[name]


def no_such_domain(query: bytes) -> bytes:
    """The NXDOMAIN response to a query. Without one, lookups of external names would wait for a timeout."""
    question = query[12 : query.find(b"\0", 12) + 5]
    return query[:2] + bytes.fromhex("8183 0001 0000 0000 0000") + question


class UdpResolver(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(no_such_domain(self.rfile.read()))


class TcpResolver(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        while length := self.rfile.read(2):
            response = no_such_domain(self.rfile.read(int.from_bytes(length, "big")))
            self.wfile.write(len(response).to_bytes(2, "big") + response)


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128


def serve(stand_ins: StandIns) -> None:
    """Starts the servers. They stop when the process exits."""
    lock = threading.Lock()

    class Registry(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path == "/v2/":
                # CRI-O checks the API version first.
                self.send_response(200)
                return self.end_headers()
            found = re.match(r"/v2.*/([^/]+)/(manifests|blobs)/(sha256:\w+|v?\d[\w.-]*|latest)(\?|$)", self.path)
            if not found or found[1] not in stand_ins.images:
                return self.send_error(404)
            with lock:
                path = stand_ins.blobs / (found[3] if ":" in found[3] else stand_ins.manifest(found[1], found[3]))
            if not path.exists():
                return self.send_error(404)
            self.send_response(200)
            self.send_header("Content-Type", MANIFEST_TYPE if found[2] == "manifests" else "application/octet-stream")
            self.send_header("Content-Length", str(path.stat().st_size))
            self.send_header("Docker-Content-Digest", path.name)
            with suppress(ConnectionError), path.open("rb") as blob:
                self.end_headers()
                if self.command == "GET":
                    self.connection.sendfile(blob)

        do_HEAD = do_GET

        def log_message(self, format: str, *args: object) -> None:
            """Pod events already report failed pulls."""

    resolvers = [socketserver.UDPServer((ADDRESS, 53), UdpResolver), Server((ADDRESS, 53), TcpResolver)]
    for server in [*resolvers, Server((ADDRESS, REGISTRY_PORT), Registry)]:
        threading.Thread(target=server.serve_forever, daemon=True).start()
