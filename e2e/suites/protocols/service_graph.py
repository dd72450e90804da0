"""Checks the dashboard in Chromium with graphs of 50 workloads, hostile names and requests from other sites.

service_graph.py OPERATOR_BINARY
"""

import os
import socket
import sys
import urllib.parse

from dashboard_page import Page, dashboard, laptop_browser, request
from mock_cluster import CALLS, api_server

HELPERS = """
const css = element => getComputedStyle(element);
const box = element => element.getBoundingClientRect();
const graph = all('#graph')[0];
const boxes = all('.node rect, .label:not(.crowded) rect').map(box);
const isInside = (a, b) => a.left >= b.left && a.right <= b.right && a.top >= b.top && a.bottom <= b.bottom;
const overlap = (a, b) => a.left + 1 < b.right && b.left + 1 < a.right && a.top + 1 < b.bottom && b.top + 1 < a.bottom;
const luminance = color => color.match(/[\\d.]+/g).slice(0, 3)
  .map(value => ((value / 255 + 0.055) / 1.055) ** 2.4)
  .reduce((sum, value, channel) => sum + value * [0.2126, 0.7152, 0.0722][channel], 0.05);
const paper = luminance(css(document.body).backgroundColor);
const contrast = color => Math.max(luminance(color) / paper, paper / luminance(color));
"""
CHECKS = {
    "the graph has 50 workloads": "all('.node').length == 50",
    "it fits the window": "isInside(box(graph), new DOMRect(0, 0, innerWidth, innerHeight))",
    "nothing is cut off": "boxes.every(one => isInside(one, box(graph)))",
    "nothing overlaps": "boxes.every(one => boxes.every(other => one == other || !overlap(one, other)))",
    "names fit": "all('.node text').every(text => isInside(box(text), box(text.parentNode.querySelector('rect'))))",
    "chips fit": "all('.chip').every(chip => chip.scrollWidth <= chip.clientWidth && box(chip).right <= innerWidth)",
    "names are large enough": "all('.name').every(text => box(text).height >= 11)",
    "nine in ten edges show figures": "all('.label:not(.crowded)').length >= 0.9 * all('.edge').length",
    "problems always show figures": "!all('.crowded:is(.failing, .plain)').length",
    "text has contrast": "all('#graph text').every(text => contrast(css(text).fill) >= 4.5)",
    "lines have contrast": "all('.line').every(line => contrast(css(line).stroke) >= 3)",
    "plaintext is dashed": "all('.line').every(e => (css(e).strokeDasharray != 'none') == e.matches('.plain *'))",
    "failures are thick": "all('.line').every(e => parseFloat(css(e).strokeWidth) > 2 == e.matches('.failing *'))",
}


def check_shapes(page: Page) -> None:
    failures = []
    for namespace in ["fan-out", "fan-in", "chain", "pairs", "tree", "layers", "shop"]:
        page.click("#namespace option", namespace)
        is_drawn = f"document.title.includes('{namespace}') && all('.edge').length == {len(CALLS[namespace])}"
        page.wait(namespace, lambda is_drawn=is_drawn: page.evaluate(is_drawn))
        for scheme in ("dark", "light"):
            page.set_scheme(scheme)
            page.screenshot(f"{namespace}-{scheme}")
            results = zip(CHECKS, page.evaluate(f"[{', '.join(CHECKS.values())}]", HELPERS), strict=True)
            failures += [f"{namespace}, {scheme}: expected that {claim}" for claim, holds in results if not holds]
    assert not failures, "\n".join(failures)
    assert page.evaluate("[all('.edge.failing').length, all('.edge.plain').length]") == [2, 1]
    page.type("#search", "moderation")
    page.expect(".name", r"^moderation\nreviews$")


def check_markup(page: Page, url: str) -> None:
    page.open(f"{url}#namespace=markup")
    page.click(".chip", "<img")
    page.expect("#detail .problem", r"Failing methods: <img src=x onerror=alert\(1\)>")
    assert not page.evaluate("all('img').length") and "\u202e" not in page.text("body")


def check_listeners_without_mesh(page: Page, url: str) -> None:
    page.open(f"{url}#namespace=unmeshed")
    page.expect(".label[data-from='sts/web'][data-to='sts/dns']", r"[\d.]+/s\s*opened")
    page.click(".node[data-id='sts/web']")
    page.expect_row("TCP and UDP listeners", r"dns\tUDP\t3\t")
    page.expect_row("Backends", r"192.0.2.99:5432\tdown")
    page.expect(".chip", "Listener db has no healthy backend")
    for problem in ["Raise cache.local.capacity", "store of web is cut off"]:
        page.expect("#detail .problem", problem)


def check_other_sites(url: str) -> None:
    port = urllib.parse.urlsplit(url).port
    hosts = ["example.com", f"localhost.example.com:{port}", f"127.0.0.1.example.com:{port}", "localhost:@example.com"]
    origins = ["http://example.com", "null", "http://127.0.0.1:1"]
    for headers in [{"Host": host} for host in hosts] + [{"Origin": origin} for origin in origins]:
        for method, path in [("GET", ""), ("GET", "api/snapshot?namespace=shop"), ("POST", "api/tap")]:
            assert request(url + path, method, headers)[0] == 403, (path, headers)
    assert request(f"{url}api/context", headers={"Sec-Fetch-Site": "cross-site"})[0] == 403
    assert request(url, headers={"Host": "localhost:8084", "Origin": "http://localhost:8084"})[0] == 200
    assert request(f"{url}api/snapshot?namespace=shop/secrets%3F")[0] == 400
    # This would fail if the dashboard listened on all addresses.
    socket.create_server(("127.0.0.2", port)).close()


def main(plugin: str) -> None:
    with api_server() as server, laptop_browser() as page:
        with dashboard(plugin, "--kubeconfig", os.devnull, "--server", server) as url:
            check_other_sites(url)
            page.open(url)
            check_shapes(page)
            check_markup(page, url)
            check_listeners_without_mesh(page, url)
        page.expect("#error", "does not respond.*Showing the values of")


if __name__ == "__main__":
    main(*sys.argv[1:])
