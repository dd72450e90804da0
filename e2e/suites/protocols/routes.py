"""Clients for the tests of routes. Each prints one line per request.

routes.py urllib URL...         prints the bodies, using Python's cookie jar
routes.py chromium URL...       prints the bodies, using the browser's cookies
routes.py fetch PAGE CALLS      prints the status that a script on PAGE sees for each [URL, OPTIONS] in CALLS
"""

import json
import sys
import urllib.request

from page import chromium


def visit_with_urllib(*urls: str) -> None:
    opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
    for url in urls:
        with opener.open(url, timeout=60) as response:
            print(response.read().decode())


def visit_with_chromium(*urls: str) -> None:
    with chromium() as browser:
        for url in urls:
            browser.call("/url", {"url": url})
            print(browser.run("return document.body.innerText"))


def fetch(page: str, calls: str) -> None:
    with chromium() as browser:
        browser.call("/url", {"url": page})
        for call in json.loads(calls):
            script = "return fetch(...arguments).then(response => response.status, () => 'blocked')"
            print(browser.call("/execute/sync", {"script": script, "args": call}))


if __name__ == "__main__":
    {"urllib": visit_with_urllib, "chromium": visit_with_chromium, "fetch": fetch}[sys.argv[1]](*sys.argv[2:])
