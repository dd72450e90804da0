"""An API server with more workloads than the test cluster has room for. Each namespace is one shape of graph."""

import contextlib
import json
import threading
import time
import zlib
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

MARKUP = "<img src=x onerror=alert(1)>\u202e"
SHOP = {
    "gateway": "frontend admin search-api mobile-api partner-api",
    "frontend": "cart catalog checkout currency ads recommendations-and-promotions accounts",
    "admin": "catalog inventory reports accounts audit",
    "search-api": "search-index catalog spelling",
    "mobile-api": "cart accounts push wishlist reviews",
    "partner-api": "feeds webhooks quotas inventory",
    "cart": "cart-redis",
    "catalog": "catalog-db images prices",
    "checkout": "cart currency payments shipping mail orders tax",
    "recommendations-and-promotions": "catalog features",
    "accounts": "accounts-db sessions",
    "payments": "fraud ledger",
    "shipping": "quotes inventory labels",
    "orders": "orders-db queue",
    "reports": "orders-db ledger warehouse",
    "fraud": "features payments",
    "queue": "queue",
    "reviews": "reviews-db moderation",
    "indexer": "search-index",
    "backup": "archive snapshots",
    "images": "thumbnails",
}
NAMES = [f"worker-{number}" for number in range(50)]
CALLS = {
    "shop": [(caller, callee) for caller, callees in SHOP.items() for callee in callees.split()],
    "fan-out": [(NAMES[0], name) for name in NAMES[1:]],
    "fan-in": [(name, NAMES[0]) for name in NAMES[1:]],
    "chain": [(NAMES[index], NAMES[index + 1]) for index in range(49)],
    "pairs": [(NAMES[index], NAMES[index + 1]) for index in range(0, 50, 2)],
    "tree": [(NAMES[(index - 1) // 3], NAMES[index]) for index in range(1, 50)],
    "layers": [
        (NAMES[index], NAMES[index // 10 * 10 + 10 + (index * step + step // 7) % 10])
        for index in range(40)
        for step in (3, 7)
    ],
    "markup": [("web", MARKUP)],
    "unmeshed": [("web", "dns")],
}
EDGE_FIELDS = {
    "payments": {"failures": 31, "outcomes": {"serverError": 31}},
    "mail": {"transport": "Blocked"},
    "catalog-db": {"protocol": "Tcp", "openConnections": 8},
    MARKUP: {"failures": 40, "outcomes": {"serverError": 40}, "failedMethods": {MARKUP: 1}},
}


def apps(namespace: str) -> list[str]:
    return sorted({name for call in CALLS.get(namespace, []) for name in call} - {MARKUP})


def pod(namespace: str, app: str) -> dict[str, object]:
    annotations = {"sidecar.io/injected-policy": "mesh"}
    if namespace != "unmeshed":
        annotations["sidecar.io/mesh"] = '{"capture":"Transparent"}'
    owner = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": app, "uid": app, "controller": True}
    return {
        "metadata": {
            "namespace": namespace,
            "name": f"{app}-0",
            "labels": {"app": app},
            "annotations": annotations,
            "ownerReferences": [owner],
        },
        "spec": {"serviceAccountName": app, "containers": []},
        "status": {
            "phase": "Running",
            "podIPs": [{"ip": f"192.0.2.{apps(namespace).index(app) + 1}"}],
            "conditions": [{"type": "Ready", "status": "True"}],
        },
    }


def service(namespace: str, app: str) -> dict[str, object]:
    return {
        "metadata": {"namespace": namespace, "name": app},
        "spec": {"selector": {"app": app}, "ports": [{"port": 80}]},
    }


def edge(namespace: str, callee: str) -> dict[str, object]:
    name = f"{namespace}/{callee}"
    requests = 100 + zlib.crc32(name.encode()) % 3000
    key = {"direction": "Outbound", "peer": name, "service": name, "port": 80, "protocol": "Http", "transport": "Tls"}
    latency = [0] * (4 + 2 * (requests % 6)) + [requests]
    return key | {"requests": requests, "fineLatency": latency} | EDGE_FIELDS.get(callee, {})


def metrics(namespace: str, name: str) -> str:
    if (namespace, name) != ("unmeshed", "web-0:15470"):
        return "# EOF\n"
    return f"""sidecar_udp_sessions{{listener="dns"}} 3
sidecar_udp_backend_sessions{{listener="dns",backend="192.0.2.1:53"}} 3
sidecar_udp_sent_datagrams_total{{listener="dns",backend="192.0.2.1:53"}} {int(time.monotonic() * 10)}
sidecar_tcp_backend_up{{listener="db",backend="192.0.2.99:5432"}} 0
sidecar_http_cache_requests_total{{listener="s3",result="Miss"}} 100
sidecar_cache_evicted_total{{store="disk",reason="unused"}} {int(time.monotonic())}
sidecar_kv_peers 2
# EOF
"""


def status(namespace: str, name: str) -> object:
    if (namespace, name) == ("markup", "web-0:15470"):
        failing = {"code": "ServerErrors", "service": f"markup/{MARKUP}", "failedCalls": 40, "calls": 400}
        return {"problems": [failing | {"subject": MARKUP, "message": "they got a 5xx status"}]}
    problems = [
        {"code": "NoBackends", "severity": "error", "subject": "listener db", "backend": "192.0.2.99:5432"},
        {"code": "CacheMisses", "subject": "cache s3", "fix": "raise `cache.local.capacity`"},
        {"code": "StoreIsolated", "severity": "error", "subject": "the key-value store"},
    ]
    return {"problems": problems if (namespace, name) == ("unmeshed", "web-0:15470") else []}


def respond(path: str) -> object:
    match path.removeprefix("/api/v1").strip("/").split("/"):
        case ["version"]:
            return {"major": "1", "minor": "33"}
        case ["pods"]:
            return {"metadata": {}, "items": [pod(namespace, apps(namespace)[0]) for namespace in CALLS]}
        case ["namespaces", namespace, "pods" | "services" as kind]:
            return {
                "metadata": {},
                "items": [(pod if kind == "pods" else service)(namespace, app) for app in apps(namespace)],
            }
        case ["namespaces", namespace, "pods", name, "proxy", "mesh"]:
            callees = [callee for caller, callee in CALLS[namespace] if name == f"{caller}-0:15470"]
            return {"seconds": 60, "edges": [edge(namespace, callee) for callee in callees]}
        case ["namespaces", namespace, "pods", name, "proxy", "metrics"]:
            return metrics(namespace, name)
        case ["namespaces", namespace, "pods", name, "proxy", "status"]:
            return status(namespace, name)
    return None


class Server(ThreadingHTTPServer):
    request_queue_size = 128
    respond: Callable[[str], object]


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_GET(self) -> None:
        body = self.server.respond(self.path.split("?")[0])
        self.send_response(404 if body is None else 200)
        self.end_headers()
        self.wfile.write((body if isinstance(body, str) else json.dumps(body)).encode())

    def log_message(self, *_: object) -> None:
        """Keeps the requests out of the test's output."""


@contextlib.contextmanager
def api_server(responder: Callable[[str], object] = respond) -> Iterator[str]:
    with Server(("127.0.0.1", 0), Handler) as server:
        server.respond = responder
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
