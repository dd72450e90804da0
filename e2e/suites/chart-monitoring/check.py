#!/usr/bin/env python3
"""Tests the chart's alerts and dashboard, and deploy/prometheus.yaml, with a real Prometheus.

  check.py DIRECTORY    DIRECTORY contains the sidecar and operator binaries

Prometheus discovers pods through a real API server. The pods' addresses point to sidecars that run on loopback.
"""

import json
import re
import shutil
import sys
import tempfile
import urllib.error
import urllib.parse
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from harness import REPO, free_port, tool
from servers import ApiServer, Servers, fetch, run, wait_for
from traffic import Traffic

CHART = REPO / "charts/sidecar-operator"
# Every panel in these rows must return data for the traffic that this test generates.
ROWS_WITH_TRAFFIC = {"HTTP traffic", "HTTP latency", "Routes", "TCP", "UDP", "Key-value store", "S3 cache"}
VARIABLES = {
    "$__rate_interval": "5m",
    "$namespace": "default",
    "$policy": "reports",
    "$pod": ".*",
    "$listener": ".*",
}


def render(template: str, *values: str) -> str:
    options = ["--namespace=sidecar-system", f"--show-only=templates/{template}", *(f"--set={v}" for v in values)]
    return run(tool("helm"), "template", "sidecar-operator", CHART, *options)


def check_alerts(directory: Path) -> str:
    """Runs the alerts' unit tests, and returns the rules."""
    rules = render("rules.yaml", "monitoring.rules.enabled=true").split("\nspec:\n")[1]
    (directory / "rules.yaml").write_text(rules)
    tests = Path(shutil.copy(Path(__file__).with_name("alerts.yaml"), directory))
    for alert in re.findall(r"- alert: (\w+)", rules):
        assert f'alertname="{alert}"' in tests.read_text(), f"alerts.yaml does not test {alert}"
    run("promtool", "check", "rules", directory / "rules.yaml")
    run("promtool", "test", "rules", tests)
    return rules


def check_mesh_panels(directory: Path) -> None:
    """Evaluates the mesh's panels on given series, because the sidecars on loopback form no mesh."""
    pod = 'namespace="default", policy="reports", pod="web", service="default/cart", port="80"'
    series = []
    for edge in ["Outbound Tls", "Outbound Blocked", "Inbound Tls", "Inbound Rejected"]:
        direction, transport = edge.split()
        labels = f'{pod}, direction="{direction}", transport="{transport}"'
        for name, values in [
            (f"requests_total{{{labels}}}", "0+240x10"),
            (f"failures_total{{{labels}}}", "0+60x10"),
            (f"denied_total{{{labels}}}", "0+60x10"),
            (f"open_connections{{{labels}}}", "3+0x10"),
            (f'request_duration_seconds_bucket{{{labels}, le="1"}}', "0+240x10"),
            (f'request_duration_seconds_bucket{{{labels}, le="+Inf"}}', "0+240x10"),
        ]:
            series.append({"series": f"sidecar_mesh_{name}", "values": values})
    panels = {panel["title"]: panel for panel in json.loads((CHART / "dashboards/sidecars.json").read_text())["panels"]}
    totals = {
        "Mesh calls": 8,
        "Mesh success rate": 0.75,
        "Mesh p99 latency": 0.99,
        "Denied calls": 2,
        "Plaintext calls": 4,
        "Open plaintext connections": 3,
    }
    cases = [
        {
            "expr": f"round(sum({expand_variables(panels[title]['targets'][0]['expr'])}), 0.01)",
            "eval_time": "10m",
            "exp_samples": [{"labels": "{}", "value": total}],
        }
        for title, total in totals.items()
    ]
    path = directory / "panels.yaml"
    path.write_text(json.dumps({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": cases}]}))
    run("promtool", "test", "rules", path)


def create_pods(api: ApiServer, binaries: Path, admin_ports: list[int]) -> None:
    """Creates an injected pod for each sidecar, and a pod from the operator's Deployment."""
    examples = REPO / "deploy/examples"
    inputs = ["-f", examples / "inject-offline.yaml", "--policy", examples / "inject-offline-policy.yaml"]
    injected = api.parse(run(binaries / "operator", "inject", *inputs))
    for number, port in enumerate(admin_ports):
        api.create_running_pod(injected, "default", f"sidecar-{number}", {"sidecar-admin": port})
    api.kubectl("create", "namespace", "sidecar-system")
    template = api.parse(render("deployment.yaml"))["spec"]["template"]
    api.create_running_pod(template, "sidecar-system", "operator", {})


def fail_webhook_calls(api: ApiServer) -> None:
    """Registers the webhook without its Service, and creates pods until both failure policies have been applied."""
    api.kubectl("apply", "-f-", stdin=render("webhook.yaml"))
    api.kubectl("create", "namespace", "lenient")
    api.kubectl("label", "namespace", "lenient", "sidecar.io/enforcement=warn")
    create = ["run", "client", "--image=none", "--annotations=sidecar.io/inject=true", "--dry-run=server"]
    wait_for("a pod is rejected", lambda: "failed calling webhook" in api.kubectl(*create, check=False))
    api.kubectl(*create, "--namespace=lenient")


def start_prometheus(servers: Servers, api: ApiServer) -> int:
    """Starts Prometheus with deploy/prometheus.yaml, changing only how it reaches the API server."""
    config = (REPO / "deploy/prometheus.yaml").read_text()
    config = config.replace("- role: pod\n", f"- role: pod\n    kubeconfig_file: {api.kubeconfig}\n")
    config = config.replace("/var/run/secrets/kubernetes.io/serviceaccount", str(api.credentials))
    # Endpoints cannot hold a loopback address.
    labels = "{__meta_kubernetes_service_name: kubernetes, __meta_kubernetes_endpoint_port_name: https}"
    static = f"static_configs: [{{targets: ['127.0.0.1:{api.port}'], labels: {labels}}}]\n"
    config, count = re.subn(r"kubernetes_sd_configs:\n  - role: endpoints\n.*\n", static, config)
    assert count == 1, "the API server's job was not found"
    path = servers.directory / "prometheus.yaml"
    path.write_text("global: {scrape_interval: 2s}\n" + config)
    port = free_port()
    storage = f"--storage.tsdb.path={servers.directory}/tsdb"
    servers.start(
        "prometheus", tool("prometheus"), f"--config.file={path}", storage, f"--web.listen-address=127.0.0.1:{port}"
    )
    wait_for("Prometheus is ready", lambda: fetch(port, "/-/ready"))
    return port


def expand_variables(expression: str) -> str:
    for name, value in VARIABLES.items():
        expression = expression.replace(name, value)
    return expression


def query(port: int, expression: str) -> list[dict[str, Any]]:
    """Evaluates a query, and returns the series whose value is a number."""
    expression = expand_variables(expression)
    try:
        response = fetch(port, "/api/v1/query?" + urllib.parse.urlencode({"query": expression}))
    except urllib.error.HTTPError as error:
        raise AssertionError(f"{expression}: {error.read().decode()}") from error
    return [series for series in json.loads(response)["data"]["result"] if series["value"][1] != "NaN"]


def check_targets(port: int) -> None:
    expected = {
        ("sidecars", "default", "sidecar-0", "sidecar", "reports"),
        ("sidecars", "default", "sidecar-1", "sidecar", "reports"),
        ("sidecar-operator", "sidecar-system", "operator", "operator", None),
        ("apiserver-webhooks", None, None, None, None),
    }
    wait_for("all targets are scraped", lambda: len(query(port, "up")) >= len(expected))
    names = ["job", "namespace", "pod", "container", "policy"]
    targets = [tuple(map(series["metric"].get, names)) for series in query(port, "up")]
    assert len(targets) == len(expected) and set(targets) == expected, targets


def check_dashboard(port: int, traffic: Traffic) -> None:
    dashboard = json.loads((CHART / "dashboards/sidecars.json").read_text())
    row = ""
    for panel in dashboard["panels"]:
        if panel["type"] == "row":
            row = panel["title"]
        for target in panel.get("targets", []):

            def has_data(expression: str = target["expr"]) -> list[dict[str, Any]]:
                traffic.send()
                return query(port, expression)

            if row not in ROWS_WITH_TRAFFIC:
                query(port, target["expr"])
                continue
            series = wait_for(f"the panel {panel['title']!r} has data", has_data)
            for label in re.findall(r"{{(\w+)}}", target["legendFormat"]):
                assert any(label in one["metric"] for one in series), f"{panel['title']} has no label {label}"
    assert {panel["title"] for panel in dashboard["panels"]} >= ROWS_WITH_TRAFFIC
    for variable in dashboard["templating"]["list"]:
        if variable["type"] == "query":
            selector, label = re.findall(r"label_values\((.*), (\w+)\)", variable["query"]["query"])[0]
            values = {series["metric"][label] for series in query(port, selector)}
            assert values and (label != "listener" or values >= {"web", "stream", "datagrams"}), (label, values)


def main(binaries: Path) -> None:
    with tempfile.TemporaryDirectory() as name, ExitStack() as stack:
        servers = Servers(Path(name), stack)
        rules = check_alerts(servers.directory)
        check_mesh_panels(servers.directory)
        api = ApiServer(servers)
        traffic = Traffic(servers, binaries / "sidecar")
        create_pods(api, binaries, traffic.admin_ports)
        fail_webhook_calls(api)
        port = start_prometheus(servers, api)
        check_targets(port)
        for selector in re.findall(r"apiserver_\w+{.*?}", rules):
            wait_for(f"{selector} has data", lambda selector=selector: query(port, selector))
        check_dashboard(port, traffic)
    print("the alerts, dashboard and scrape configuration work")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve())
