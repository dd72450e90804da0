"""Finds the faults of ../scenarios/dashboard.yaml in the dashboard, on the cluster in KUBECONFIG.

dashboard_tour.py OPERATOR_BINARY NAMESPACE
"""

import json
import sys

from dashboard_page import Page, dashboard, laptop_browser, request, serve

FAULTS = {
    "payments is failing": r"calls from checkout .*failed.*server errors.*\s+Fix: Read",
    "checkout rejects requests": r"calls from frontend .*status 400",
    "crawler is denied by payments": r"Fix: .*\{to: \[payments\], from: \[\S+/crawler\]\}",
    "Cache s3 of reports rarely hits": r"Fix: .*cache\.group",
}


def find_faults(page: Page, url: str) -> None:
    for title, explanation in FAULTS.items():
        page.open(url)
        page.click("#tabs a", "Problems")
        page.click(".problem a", title)
        page.expect("#detail .problem", explanation)
    page.screenshot("problems")


def check_workload(page: Page) -> None:
    page.click("#tabs a", "Graph")
    page.expect(".label[data-to='deploy/storage']", r"[\d.]+/s\s*[\d.]+%\s*[\d.]+m?s")
    page.screenshot("graph")
    page.click(".node[data-id='deploy/checkout']")
    page.expect_row("Callers", r"frontend\t8080\t.*mTLS")
    page.expect_row("Callees", r"payments\t8080\t.*mTLS")
    page.expect_row("Routes", r"basket\tfrontend")
    page.expect_row("Pods", r"checkout-\S+\tRunning")
    page.wait("a line in the history", lambda: page.evaluate("all('figure path[d*=L]').length == 3"))
    page.screenshot("workload")

    page.click("#detail a", "Live tap")
    page.expect_row("Requests", r"from \S+\s+GET /<img/src=x/onerror=alert\(1\)>\?token=REDACTED")
    assert not page.evaluate("all('img').length"), "a path became markup"
    page.expect_row("Busiest paths", r"GET /basket/\{id\}")
    page.screenshot("tap")
    page.click("[name=errors]")
    page.expect_row("Requests", r"POST /charge\s+501")
    assert "\t200\t" not in page.text("[aria-label=Requests]")


def check_parts(page: Page) -> None:
    for tab, table, row in [
        ("Backends", "Backends", r"frontend\ts3\t.*storage-\S+\tup"),
        ("TCP and UDP", "TCP and UDP listeners", r"checkout\tdb\tTCP\t1\t"),
        ("Cache", "Caches", r"frontend\ts3\t[1-9][\d.]+%\t.*[KM]iB"),
        ("Store", "Members of the key-value store", r"db-\S+\tshop\tin sync\t[1-6]\t"),
    ]:
        page.click("#tabs a", tab)
        page.expect_row(table, row)
        page.screenshot(tab)


def check_namespace_user(page: Page, url: str) -> None:
    page.open(url)
    page.click(".node[data-id='deploy/payments']")
    page.expect("#detail .problem", FAULTS["crawler is denied by payments"])
    page.click("#detail a", "Live tap")
    page.expect("#tap", r"(?s)did not start.*pods/exec.*[Ff]orbidden")
    page.type("#namespace", "kube-system")
    page.expect("#error", "lack permission to list the pods and Services of namespace kube-system")
    assert not page.text("#summary")


def check_operator(page: Page, url: str, namespace: str) -> None:
    page.open(f"{url}dashboard#namespace={namespace}")
    page.click(".node[data-id='svc/payments']")
    page.expect("#detail .problem", "crawler is denied by payments")
    page.screenshot("operator")
    page.wait("the link to the graph", lambda: 'href="dashboard"' in request(url)[1])
    assert request(f"{url}api/tap?namespace={namespace}&node=deploy/checkout", "POST")[0] == 404
    _, text = request(f"{url}api/snapshot?namespace={namespace}")
    snapshot = json.loads(text)
    assert not any(node["pods"] or node["listeners"] for node in snapshot["nodes"].values()), text
    assert all(link["traffic"]["p99"] is None for link in snapshot["links"]), text
    assert f"{namespace}/crawler" not in text, "the page names a ServiceAccount"


def main(plugin: str, namespace: str) -> None:
    with laptop_browser() as page:
        with dashboard(plugin, "-n", namespace) as url:
            find_faults(page, url)
            check_workload(page)
            check_parts(page)
        with dashboard(plugin, "-n", namespace, "--as", "viewer") as url:
            check_namespace_user(page, url)
        with serve(["kubectl", "-n", "sidecar-system", "port-forward", "deploy/sidecar-operator", ":8080"]) as url:
            check_operator(page, url, namespace)


if __name__ == "__main__":
    main(*sys.argv[1:])
