"""Runs a sidecar with every kind of listener, a key-value peer and a cache store, and sends traffic through them."""

import contextlib
import http.server
import json
import socket
import socketserver
import threading
from pathlib import Path

from harness import free_port, tool
from servers import Servers, fetch, wait_for

STORE_SECRET = "not-a-real-secret"
OBJECT = bytes(2 << 20)


class Origin(http.server.BaseHTTPRequestHandler):
    """Serves a cacheable object at /bucket/object, and a small response at all other paths."""

    def do_GET(self) -> None:
        body = OBJECT if self.path == "/bucket/object" else b"ok"
        is_current = self.headers["If-None-Match"] == '"1"'
        self.send_response(304 if is_current else 200)
        self.send_header("ETag", '"1"')
        self.send_header("Last-Modified", "Thu, 01 Jan 2015 00:00:00 GMT")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        with contextlib.suppress(ConnectionError):
            self.wfile.write(b"" if is_current else body)

    def log_message(self, *_: object) -> None:
        pass


class Echo(socketserver.DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(self.rfile.read())


def serve(servers: Servers, server: socketserver.TCPServer) -> int:
    threading.Thread(target=server.serve_forever, daemon=True).start()
    servers.stack.callback(server.shutdown)
    return int(server.server_address[1])


def backends(port: int) -> list[dict[str, list[str]]]:
    return [{"addresses": [f"127.0.0.1:{port}"]}]


def start_store(servers: Servers) -> dict[str, str]:
    """Starts MinIO, and returns the cache settings that use it."""
    port, secret, data = free_port(), servers.directory / "secret", servers.directory / "minio"
    secret.write_text(STORE_SECRET)
    (data / "cache").mkdir(parents=True)
    servers.start(
        "minio",
        *(tool("minio"), "server", "--quiet", f"--address=127.0.0.1:{port}", data),
        MINIO_ROOT_USER=STORE_SECRET,
        MINIO_ROOT_PASSWORD=STORE_SECRET,
        MINIO_BROWSER="off",
        MINIO_UPDATE="off",
    )
    wait_for("MinIO is ready", lambda: fetch(port, "/minio/health/cluster") == b"")
    files = dict.fromkeys(["accessKeyFile", "secretKeyFile", "sealKeyFile"], str(secret))
    return {"endpoint": f"http://127.0.0.1:{port}", "bucket": "cache", "timeout": "5s", **files}


class Traffic:
    def __init__(self, servers: Servers, sidecar: Path) -> None:
        origin = backends(serve(servers, http.server.ThreadingHTTPServer(("127.0.0.1", 0), Origin)))
        echo = backends(serve(servers, socketserver.UDPServer(("127.0.0.1", 0), Echo)))
        closed = backends(free_port())
        names = ["web", "objects", "stream", "broken-stream", "datagrams", "broken-datagrams", "kv"]
        self.ports = {name: free_port() for name in names}
        self.admin_ports = [free_port(), free_port()]
        peer_ports = [free_port(), free_port()]

        def listener(name: str, **settings: object) -> dict[str, object]:
            return {"name": name, "port": self.ports[name], **settings}

        sites = [{"name": name, "backends": origin} for name in ("stable", "next")]
        route = {
            "name": "all",
            "backendRefs": [{"name": "stable"}, {"name": "next", "canary": True}],
            "filters": [{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": "next"}}}],
        }
        config = {
            "http": [
                listener("web", sites=sites, routes=[route]),
                listener("objects", sites=sites[:1], cache=start_store(servers)),
            ],
            "tcp": [listener("stream", backends=origin), listener("broken-stream", backends=closed)],
            "udp": [listener("datagrams", backends=echo), listener("broken-datagrams", backends=closed)],
        }
        path = servers.directory / "sidecar.yaml"
        path.write_text(json.dumps(config))
        servers.start("sidecar", sidecar, "run", f"--config={path}", f"--admin-address=127.0.0.1:{self.admin_ports[0]}")
        peers = ["--plain-text", "--peer-address=127.0.0.1", *(f"--peer=127.0.0.1:{port}" for port in peer_ports)]
        observed = [f"--port={self.ports['kv']}", f"--admin-address=127.0.0.1:{self.admin_ports[1]}"]
        servers.start("kv", sidecar, "kv", *peers, f"--peer-port={peer_ports[0]}", *observed)
        unobserved = [f"--port={free_port()}", f"--admin-address=127.0.0.1:{free_port()}"]
        servers.start("kv-peer", sidecar, "kv", *peers, f"--peer-port={peer_ports[1]}", *unobserved)
        for port in self.admin_ports:
            wait_for("the sidecar is ready", lambda port=port: fetch(port, "/ready") is not None)

    def send(self) -> None:
        fetch(self.ports["web"], "/")
        fetch(self.ports["objects"], "/bucket/object")
        fetch(self.ports["stream"], "/")
        fetch(self.ports["kv"], "/map?k=greeting", "PUT", b"hello")
        with contextlib.suppress(OSError):
            fetch(self.ports["broken-stream"], "/")
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            for name in ["datagrams", "broken-datagrams"] * 3:
                client.sendto(b"ping", ("127.0.0.1", self.ports[name]))
