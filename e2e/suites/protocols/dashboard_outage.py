"""Keeps the dashboard open in Chromium while a workload loses its pods and gets new ones.

dashboard_outage.py OPERATOR_BINARY
"""

import json
import os
import pathlib
import sys
import tempfile
import threading
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime

from dashboard_page import Page, dashboard, laptop_browser, request
from mock_cluster import api_server

# Stands for `kubectl exec ... sidecar tap`, and ends when its pod's file is removed.
KUBECTL = """#!/bin/sh
[ -e "$PODS/$5" ] || { echo "pod $5 not found"; exit 1; }
echo tap started
while [ -e "$PODS/$5" ]; do
  echo '{"time":"2026-01-01T00:00:00Z","listener":"l","method":"GET","path":"/from-'$5'","status":200,"durationSeconds":0.1}'
  sleep 0.5
done
"""
POLICY = {
    "apiVersion": "sidecar.io/v1alpha1",
    "kind": "SidecarPolicy",
    "metadata": {"namespace": "shop", "name": "mesh"},
    "spec": {"mesh": {}, "tcp": [{"name": "db", "service": {"name": "db", "port": 80}}]},
}


@dataclass
class Shop:
    """A namespace in which `web` calls `backend` through the mesh, and `db` through a listener with a standby."""

    directory: pathlib.Path
    pods: dict[str, list[str]] = field(default_factory=dict)
    is_responding: threading.Event = field(default_factory=threading.Event)
    has_proxy: bool = True

    def scale(self, app: str, *suffixes: str) -> None:
        for name in self.pods.get(app, []):
            (self.directory / name).unlink()
        self.pods[app] = [f"{app}-5d-{suffix}" for suffix in suffixes]
        for name in self.pods[app]:
            (self.directory / name).touch()

    def respond(self, path: str) -> object:
        self.is_responding.wait(60)
        if path == "/version":
            return {"major": "1", "minor": "33"}
        match path.partition("/namespaces/shop/")[2].split("/"):
            case ["pods", name, "proxy", page] if self.has_proxy:
                return self.report(page) if name.startswith("web") else {"metrics": "# EOF\n"}.get(page, {})
            case ["pods", name]:
                return self.pod(name.split("-")[0], name)
            case [kind] if kind or path.endswith("s"):
                return {"metadata": {}, "items": self.items(kind)}
        return None

    def items(self, kind: str) -> list[object]:
        def metadata(app: str) -> dict[str, object]:
            return {"namespace": "shop", "name": app, "labels": {"app": app}}

        ended = {
            "metadata": metadata("ended"),
            "reason": "ProblemEnded",
            "message": "<b>cart</b> is failing. Ended after 2m.",
            "eventTime": datetime.now(UTC).isoformat(),
        }
        objects: dict[str, list[object]] = {
            "pods": [self.pod(app, name) for app, names in self.pods.items() for name in names],
            "services": [
                {"metadata": metadata(app), "spec": {"selector": {"app": app}, "ports": [{"port": 80}]}}
                for app in ("backend", "db")
            ],
            "endpointslices": [
                {
                    "metadata": metadata(app) | {"labels": {"kubernetes.io/service-name": app}},
                    "endpoints": [{"addresses": ["192.0.2.1"]}],
                }
                for app, names in self.pods.items()
                if names
            ],
            "deployments": [
                {"metadata": metadata(app), "spec": {"template": {"metadata": metadata(app)}}} for app in self.pods
            ],
            "sidecarpolicies": [POLICY],
            "events": [ended],
        }
        return objects.get(kind, [])

    def pod(self, app: str, name: str) -> object:
        owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{app}-5d", "uid": app, "controller": True}
        return {
            "metadata": {
                "namespace": "shop",
                "name": name,
                "labels": {"app": app, "pod-template-hash": "5d"},
                "annotations": {"sidecar.io/injected-policy": "mesh", "sidecar.io/mesh": '{"capture":"Transparent"}'},
                "ownerReferences": [owner],
            },
            "spec": {"serviceAccountName": app, "containers": []},
            "status": {
                "phase": "Running",
                "podIPs": [{"ip": f"192.0.2.{list(self.pods).index(app) + 1}"}],
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        }

    def report(self, page: str) -> object:
        site = "primary" if self.pods["db"] else "standby"
        metrics = f"""sidecar_tcp_backend_up{{listener="db",site="{site}",backend="192.0.2.99:80"}} 1
sidecar_http_cache_requests_total{{listener="s3",result="Miss"}} {10**12}
sidecar_http_cache_requests_total{{listener="s3",result="Hit"}} {10**12 + int(time.monotonic())}
# EOF
"""
        edge = {"direction": "Outbound", "port": 80, "protocol": "Http", "transport": "Tls", "requests": 600}
        calls = edge | {"peer": "shop/backend", "service": "shop/backend", "outcomes": {"success": 600}}
        if not self.pods["backend"]:
            calls |= {"peer": "", "transport": "NoBackend", "failures": 600, "outcomes": {"refused": 600}}
        queries = edge | {"service": "shop/db", "protocol": "Tcp", "requests": 120}
        return {
            "metrics": metrics,
            "mesh": {"seconds": 60, "edges": [calls, queries | {"peer": "shop/db", "outcomes": {"success": 120}}]},
        }.get(page, {})


def check_history(page: Page, url: str, shop: Shop) -> None:
    page.open(f"{url}#namespace=shop")
    page.expect(".label[data-to='deploy/db']", r"120/min\s*opened")
    page.click(".node[data-id='deploy/backend']")
    page.expect("[aria-label=History]", r"Success\s*low 100%")
    shop.scale("backend")
    page.expect("[aria-label=History]", r"Success\s*low 0%\s*0%")
    page.expect("#detail .problem", "Service backend has no endpoints")
    page.expect_row("Backends", "svc/backend\tno endpoints")
    shop.scale("backend", "b")
    page.expect("[aria-label=History]", r"Success\s*low 0%\s*100%")
    points = json.loads(request(f"{url}api/history?namespace=shop&node=deploy/backend")[1])
    assert [points[0]["success"], points[-1]["success"]] == [1, 1], points


def check_tap(page: Page, shop: Shop) -> None:
    page.click("#detail a", "Live tap")
    page.type("[name=path]", "/from")
    page.browser.call("/refresh", {})
    page.expect_row("Busiest paths", "/from-backend-5d-b")
    assert page.evaluate("all('[name=path]')[0].value") == "/from", "a reload dropped the filter"
    shop.scale("backend")
    page.expect("#tap [role=status]", "Waiting for a pod")
    assert not page.text("[aria-label='Busiest paths']"), "the old rates remain"
    shop.scale("backend", "c")
    page.expect_row("Requests", "/from-backend-5d-c")
    shop.pods["backend"].append("backend-5d-d")
    (shop.directory / "backend-5d-d").touch()
    page.expect("#tap [role=status]", "Tapping 2 pods")
    page.expect_row("Busiest paths", "/from-backend-5d-d")
    page.click("[name=paused]")
    page.expect("#tap [role=status]", "Paused")
    assert "/from-backend-5d-d" in page.text("[aria-label='Busiest paths']"), "pausing dropped the totals"
    page.browser.run("location.hash = 'namespace=shop&node=deploy/web&tap=on'")
    page.expect_row("Requests", "/from-web-5d-a")
    assert not page.evaluate("all('[name=paused]')[0].checked"), "the pause carried over"


def check_failover(page: Page, shop: Shop) -> None:
    page.click("#tabs a", "Backends")
    page.expect_row("Backends", "db\tprimary\t")
    shop.scale("db")
    page.expect_row("Backends", "db\tstandby\t")
    page.expect("[aria-label=Backends] .status.error", "no endpoints")
    page.expect("#summary", "100% success")


def check_cache(page: Page) -> None:
    """Every recent read is a hit, but only half of those that the row counts."""
    page.click("#tabs a", "Cache")
    page.expect_row("Caches", r"web\ts3\t50(\.0)?%")
    page.expect("#summary", r"50(\.0)?% cache hits")


def check_causes(page: Page, url: str, shop: Shop) -> None:
    page.click("#tabs a", "Problems")
    page.expect("[aria-label=Earlier]", "<b>cart</b> is failing. Ended after 2m")
    shop.is_responding.clear()
    started_at = time.monotonic()
    page.expect("#error", "slow to respond.*Showing the values of")
    assert time.monotonic() - started_at < 18, "old values passed for live ones"
    shop.has_proxy = False
    shop.is_responding.set()
    page.click("#tabs a", "Cache")
    page.expect("#content", "pods/proxy")
    assert "Add" not in page.text("#content") and not page.text("#error")

    page.browser.tools("Emulation.setDeviceMetricsOverride", width=900, height=810, deviceScaleFactor=1, mobile=False)
    page.click("#tabs a", "Graph")
    page.wait("the legend", lambda: page.evaluate("all('.key').every(key => key.offsetWidth > 0)"))
    page.open(f"{url}#namespace=shpo&tab=cache")
    page.expect("#content", "does not exist")


def main(plugin: str) -> None:
    with tempfile.TemporaryDirectory() as directory:
        shop = Shop(pathlib.Path(directory))
        for app in ("web", "backend", "db"):
            shop.scale(app, "a")
        shop.is_responding.set()
        kubectl = shop.directory / "kubectl"
        kubectl.write_text(KUBECTL)
        kubectl.chmod(0o755)
        os.environ.update(PODS=directory, PATH=f"{directory}:{os.environ['PATH']}")
        with (
            api_server(shop.respond) as server,
            laptop_browser() as page,
            dashboard(plugin, "--kubeconfig", os.devnull, "--server", server) as url,
        ):
            check_history(page, url, shop)
            check_tap(page, shop)
            check_failover(page, shop)
            check_cache(page)
            check_causes(page, url, shop)


if __name__ == "__main__":
    main(*sys.argv[1:])
