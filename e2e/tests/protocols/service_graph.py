"""Checks the service graph on the operator's page in Chromium, in the light and the dark color scheme.

service_graph.py URL NAME     exits with 0 if the graph is readable and has a node labeled NAME

If SCREENSHOTS names a directory, a picture of each scheme is saved there.
"""

import base64
import os
import pathlib
import sys

from page import Browser, chromium

HELPERS = """
const all = selector => [...document.querySelectorAll('svg.graph ' + selector)];
const css = element => getComputedStyle(element);
const style = selector => css(all(selector)[0]);
const isDashed = line => css(line).strokeDasharray != 'none';
const thickness = edge => parseFloat(style(edge + ' > .line').strokeWidth);
const luminance = color => color.match(/[\\d.]+/g).slice(0, 3)
  .map(value => ((value / 255 + 0.055) / 1.055) ** 2.4)
  .reduce((sum, value, channel) => sum + value * [0.2126, 0.7152, 0.0722][channel], 0.05);
const contrast = (a, b) => Math.max(luminance(a) / luminance(b), luminance(b) / luminance(a));
const paper = getComputedStyle(document.body).backgroundColor;
"""
CHECKS = {
    "the graph has 30 Services": "all('.node').length >= 30",
    "names stay text": "document.querySelectorAll('main b, main script').length == 0",
    "labels fit": "all('.node text').every(text => text.getBBox().width < all('rect')[0].getBBox().width)",
    "labels are large enough": "all('.node text').every(text => text.getBoundingClientRect().height >= 11)",
    "labels have contrast": "all('text').every(text => contrast(css(text).fill, style('rect').fill) >= 4.5)",
    "lines have contrast": "all('.line').every(line => contrast(css(line).stroke, paper) >= 3)",
    "plaintext is dashed": "all('.line').every(line => isDashed(line) == line.matches('.plain *'))",
    "failures are marked": "all('.edge').every(edge => !!edge.querySelector('.cross') == edge.matches('.failing'))",
    "failures are thicker": "thickness('.failing') >= 2 * thickness(':not(.failing, .plain)')",
    "only the graph scrolls sideways": "document.documentElement.scrollWidth <= innerWidth",
}


def check_graph(browser: Browser, url: str, name: str) -> None:
    browser.call("/url", {"url": url})
    browser.wait("drawn", "document.querySelector('svg.graph')")
    labels = browser.run(HELPERS + "return all('.node text').map(text => text.textContent)")
    assert isinstance(labels, list)
    assert name in labels, labels
    failures: list[str] = []
    for scheme in ("light", "dark"):
        browser.tools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        if directory := os.environ.get("SCREENSHOTS"):
            picture = browser.tools("Page.captureScreenshot")
            assert isinstance(picture, dict)
            pathlib.Path(directory, f"{scheme}.png").write_bytes(base64.b64decode(picture["data"]))
        for claim, condition in CHECKS.items():
            if not browser.run(f"{HELPERS} return {condition}"):
                failures.append(f"{scheme}: expected that {claim}")
    browser.run("document.querySelector('details').open = true; window.shown = document.querySelector('main')")
    browser.wait("refreshed", "document.querySelector('main') != window.shown")
    assert browser.run("return document.querySelector('details').open"), "a refresh closed the table"
    complaints = browser.call("/se/log", {"type": "browser"})
    assert not complaints, complaints
    assert not failures, failures


if __name__ == "__main__":
    with chromium("--window-size=1500,1400") as session:
        check_graph(session, *sys.argv[1:])
