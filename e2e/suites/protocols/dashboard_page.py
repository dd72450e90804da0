"""Starts `kubectl sidecar dashboard`, and uses its page in Chromium.

If SCREENSHOTS names a directory, the tests save pictures there.
"""

import base64
import contextlib
import json
import os
import pathlib
import re
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator

from page import Browser, chromium

TIMEOUT_SECONDS = 120
HELPERS = "const all = selector => [...document.querySelectorAll(selector)];"


@contextlib.contextmanager
def serve(command: list[str], executable: str | None = None) -> Iterator[str]:
    """Runs a command that prints a loopback address, and yields its URL."""
    with subprocess.Popen(command, executable=executable, stdout=subprocess.PIPE, text=True) as process:
        try:
            address = re.search(r"127\.0\.0\.1:\d+", process.stdout.readline())
            assert address, f"{command} printed no address"
            yield f"http://{address[0]}/"
        finally:
            process.terminate()


def dashboard(plugin: str, *flags: str) -> contextlib.AbstractContextManager[str]:
    return serve(["kubectl-sidecar", "dashboard", "--no-browser", "--port=0", *flags], plugin)


def request(url: str, method: str = "GET", headers: dict[str, str] | None = None) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(
            urllib.request.Request(url, None, headers or {}, method=method), timeout=60
        ) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()


class Page:
    def __init__(self, browser: Browser) -> None:
        self.browser = browser

    def evaluate(self, expression: str, helpers: str = "") -> object:
        return self.browser.run(f"{HELPERS} {helpers} return {expression}")

    def wait(self, description: str, condition: Callable[[], object]) -> None:
        """Waits for a condition. The driver's errors are retried, because a refresh can replace an element."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            with contextlib.suppress(urllib.error.HTTPError):
                if condition():
                    return
            time.sleep(0.3)
        raise AssertionError(f"timed out waiting for {description}:\n{self.text('body')}")

    def open(self, url: str) -> None:
        """Loads a page until it is complete. Chromium aborts its requests whenever a pod's interface appears."""

        def load() -> object:
            self.browser.call("/url", {"url": "about:blank"})
            self.browser.call("/url", {"url": url})
            return self.evaluate(
                "!!window.dagre && all('#tabs a').length && getComputedStyle(document.body).display == 'flex'"
            )

        self.wait(url, load)

    def text(self, selector: str) -> str:
        return str(self.evaluate(f"all({json.dumps(selector)}).map(e => e.innerText ?? e.textContent).join('\\n')"))

    def expect(self, selector: str, pattern: str) -> None:
        self.wait(f"{pattern!r} in {selector}", lambda: re.search(pattern, self.text(selector)))

    def expect_row(self, table: str, pattern: str) -> None:
        self.expect(f"[aria-label='{table}'] tbody tr", pattern)

    def click(self, selector: str, text: str = "") -> None:
        self.wait(f"{text!r} in {selector}", lambda: self.send("click", selector, text, {}))

    def type(self, selector: str, keys: str) -> None:
        """Replaces the text of a field, and presses Enter."""
        self.wait(selector, lambda: self.send("value", selector, "", {"text": f"\ue009a\ue000{keys}\ue007"}))

    def send(self, command: str, selector: str, text: str, body: dict[str, object]) -> bool:
        element = self.evaluate(f"all({json.dumps(selector)}).find(e => e.textContent.includes({json.dumps(text)}))")
        if element:
            self.browser.call(f"/element/{next(iter(element.values()))}/{command}", body)
        return bool(element)

    def set_scheme(self, scheme: str) -> None:
        self.browser.tools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])

    def screenshot(self, name: str) -> None:
        if directory := os.environ.get("SCREENSHOTS"):
            self.browser.tools("Input.dispatchMouseEvent", type="mouseMoved", x=0, y=0)
            picture = self.browser.tools("Page.captureScreenshot")
            pathlib.Path(directory, f"{name}.png").write_bytes(base64.b64decode(picture["data"]))


@contextlib.contextmanager
def laptop_browser() -> Iterator[Page]:
    """Yields a page, and then fails on any script error or violation of the content security policy."""
    with chromium() as browser:
        browser.tools("Emulation.setDeviceMetricsOverride", width=1440, height=810, deviceScaleFactor=1, mobile=False)
        try:
            yield Page(browser)
        finally:
            errors = [entry for entry in browser.call("/se/log", {"type": "browser"}) if entry["source"] != "network"]
            assert not errors, errors
