"""Stands in for the API server of a namespace with many meshed workloads, and for their sidecars' admin ports."""

import collections
import contextlib
import http.server
import json
import threading
import urllib.parse
from collections.abc import Iterator
from typing import Any

type Object = dict[str, Any]

NAMESPACE = "shop"
PORT = 8080
LISTED_KINDS = {"deployments": "Deployment", "services": "Service", "sidecarpolicies": "SidecarPolicy", "pods": "Pod"}


def edge(direction: str, peer: str, service: str) -> Object:
    names = {"peer": f"{NAMESPACE}/{peer}", "service": f"{NAMESPACE}/{service}"}
    counts = {"requests": 600, "encrypted": 600, "outcomes": {"success": 600}}
    return {"direction": direction, "port": PORT, "protocol": "Http", "transport": "Tls", **names, **counts}


def running_pod(deployment: Object, number: int) -> Object:
    name = deployment["metadata"]["name"]
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{name}-5d", "uid": name, "controller": True}
    mesh = {"sidecar.io/injected-policy": name, "sidecar.io/mesh": json.dumps({"capture": "Transparent"})}
    labels = {"app": name, "pod-template-hash": "5d", "sidecar.io/kv-group": name}
    metadata = {"name": f"{name}-0", "namespace": NAMESPACE, "labels": labels, "annotations": mesh}
    sidecar = {"name": "sidecar", "env": [{"name": "SIDECAR_MESH_PORTS", "value": f"{PORT}={name}:80"}]}
    containers = [*deployment["spec"]["template"]["spec"]["containers"], sidecar]
    address = f"127.1.{number // 250}.{number % 250 + 1}"
    ready = {"type": "Ready", "status": "True"}
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {**metadata, "ownerReferences": [owner]},
        "spec": {"serviceAccountName": name, "containers": containers},
        "status": {"phase": "Running", "podIPs": [{"ip": address}], "conditions": [ready]},
    }


class ClusterStub(http.server.ThreadingHTTPServer):
    """Has `objects`, and a pod for each Deployment. Every sidecar serves `admin_pages`, and reports its `calls`."""

    request_queue_size = 128

    def __init__(self, objects: list[Object], calls: dict[str, list[str]], admin_pages: dict[str, str]) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        deployments = [item for item in objects if item["kind"] == "Deployment"]
        objects = objects + [running_pod(deployment, number) for number, deployment in enumerate(deployments)]
        self.lists = {
            plural: json.dumps({"metadata": {}, "items": [item for item in objects if item["kind"] == kind]})
            for plural, kind in LISTED_KINDS.items()
        }
        self.admin_pages = admin_pages
        self.edges: dict[str, list[Object]] = collections.defaultdict(list)
        for caller, callees in calls.items():
            for callee in callees:
                self.edges[f"{caller}-0"].append(edge("Outbound", callee, callee))
                self.edges[f"{callee}-0"].append(edge("Inbound", caller, callee))

    def find(self, path: list[str]) -> str | None:
        match path:
            case ["version"]:
                return json.dumps({"major": "1", "minor": "34"})
            case [*_, "pods", pod, "proxy", "mesh"]:
                return json.dumps({"seconds": 60, "edges": self.edges[pod.partition(":")[0]]})
            case [*_, "pods", _, "proxy", page]:
                return self.admin_pages.get(page)
            case [*_, "namespaces", _, plural] | ["api", "v1", plural] | ["apis", _, _, plural]:
                return self.lists.get(plural, json.dumps({"metadata": {}, "items": []}))
        return None

    @contextlib.contextmanager
    def running(self) -> Iterator[str]:
        """Yields a kubeconfig for this server."""
        threading.Thread(target=self.serve_forever, daemon=True).start()
        cluster = {"name": "stub", "cluster": {"server": f"http://127.0.0.1:{self.server_port}"}}
        context = {"name": "stub", "context": {"cluster": "stub", "namespace": NAMESPACE}}
        try:
            yield json.dumps({"clusters": [cluster], "contexts": [context], "current-context": "stub"})
        finally:
            self.shutdown()
            self.server_close()


class Handler(http.server.BaseHTTPRequestHandler):
    server: ClusterStub
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        found = self.server.find(urllib.parse.urlsplit(self.path).path.strip("/").split("/"))
        body = (found or json.dumps({"kind": "Status", "status": "Failure", "code": 404})).encode()
        self.send_response_only(404 if found is None else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
