"""Looks at a page as a user with a browser does, by Chromium and its WebDriver.

    page.py URL NAME     exit code 0 if the page shows NAME as text, draws lines by itself, and says so when the server no longer responds
"""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator

PATIENCE = 30
# The first ones keep Chromium from asking for anything but the page.
FLAGS = [
    "--headless",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-quic",
    "--no-first-run",
    "--disable-gpu",
]


class Browser:
    """A session of Chromium without a window."""

    def __init__(self, driver: str, profile: str, more: tuple[str, ...]) -> None:
        chromium = os.environ.get("CHROMIUM") or shutil.which("chromium") or shutil.which("chromium-browser")
        flags = [*FLAGS, *more, f"--user-data-dir={profile}"]
        if os.geteuid() == 0:
            # It does not start as root otherwise, and looks only at the sidecar.
            flags.append("--no-sandbox")
        options = {"binary": chromium, "args": flags}
        wanted = {"goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"}}
        self.url = driver + "/session"
        session = self.call("", {"capabilities": {"alwaysMatch": wanted}})
        self.url += "/" + session["sessionId"]

    def call(self, command: str, body: dict[str, object]) -> object:
        request = urllib.request.Request(self.url + command, json.dumps(body).encode(), {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=60) as response:
            return json.load(response)["value"]

    def run(self, script: str) -> object:
        return self.call("/execute/sync", {"script": script, "args": []})

    def tools(self, command: str, **parameters: object) -> object:
        """What only developers' tools can ask for."""
        return self.call("/goog/cdp/execute", {"cmd": command, "params": parameters})

    def wait(self, what: str, script: str) -> None:
        end = time.monotonic() + PATIENCE
        while not self.run(f"return {script}"):
            if time.monotonic() > end:
                raise SystemExit(f"not {what} after {PATIENCE} s:\n{self.run('return document.body.innerText')}")
            time.sleep(0.2)


def look(browser: Browser, url: str, name: str) -> None:
    browser.call("/url", {"url": url})
    rows = browser.run("return [...document.querySelectorAll('th[scope=row]')].map(row => row.textContent)")
    assert name in rows, rows
    browser.wait("live", "document.querySelectorAll('polyline').length > 0")
    assert browser.run("return document.querySelectorAll('main script, main b').length") == 0, "a name became more than text"
    assert browser.run("return document.getElementById('stale').hidden")
    complaints = browser.call("/se/log", {"type": "browser"})
    assert not complaints, complaints
    browser.run("window.fetch = () => Promise.reject(new Error('nobody there'))")
    browser.wait("shown as stale", "!document.getElementById('stale').hidden")


@contextlib.contextmanager
def chromium(*flags: str, home: str | None = None) -> Iterator[Browser]:
    """A browser that nothing is left of. It trusts what the certificates in `home` say, as a user's does."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        variables = os.environ | ({"HOME": home} if home else {})
        driver = subprocess.Popen(["chromedriver", "--port=0"], stdout=subprocess.PIPE, text=True, env=variables)
        try:
            port = next(found[1] for line in driver.stdout if (found := re.search(r"successfully on port (\d+)", line)))
            browser = Browser(f"http://127.0.0.1:{port}", profile, flags)
            try:
                yield browser
            finally:
                request = urllib.request.Request(browser.url, method="DELETE")
                urllib.request.urlopen(request, timeout=60).close()
        finally:
            driver.terminate()
            driver.wait()


if __name__ == "__main__":
    with chromium() as browser:
        look(browser, *sys.argv[1:])
