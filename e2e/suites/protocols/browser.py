"""Opens a page over https in Chromium, as a user does who trusts one authority more.

    browser.py URL ROOT      prints the certificate that the page has shown. For each line of stdin, the page connects again, and a new
                             browser opens it too, whose certificate is printed
"""

import pathlib
import subprocess
import sys
import tempfile
import urllib.parse

from page import Browser, chromium


def trust(home: str, root: str) -> None:
    """Chromium takes a user's own authorities from there."""
    database = pathlib.Path(home, ".pki/nssdb")
    database.mkdir(parents=True)
    for arguments in (["-N", "--empty-password"], ["-A", "-n", "tests", "-t", "C,,", "-i", root]):
        subprocess.run(["certutil", "-d", f"sql:{database}", *arguments], check=True)


def show(browser: Browser, url: str) -> None:
    browser.tools("Network.enable")
    # Chromium aborts a load if any of the machine's addresses changes, as when a pod starts.
    for _ in range(20):
        browser.call("/url", {"url": url})
        text = browser.run("return document.body.innerText")
        if "ERR_NETWORK_CHANGED" not in text:
            break
    assert browser.run("return isSecureContext"), text
    origin = urllib.parse.urljoin(url, "/").rstrip("/")
    print(browser.tools("Network.getCertificate", origin=origin)["tableNames"][0], flush=True)


def main(url: str, root: str) -> None:
    here = f"--host-resolver-rules=MAP {urllib.parse.urlsplit(url).hostname} 127.0.0.1"
    with tempfile.TemporaryDirectory() as home:
        trust(home, root)
        with chromium(here, home=home) as browser:
            show(browser, url)
            for _ in sys.stdin:
                # Without credentials it takes another connection.
                assert browser.run("return fetch(location, {credentials: 'omit', cache: 'no-store'}).then(response => response.ok)")
                # A browser that resumes its session of TLS is shown no certificate.
                with chromium(here, home=home) as other:
                    show(other, url)


if __name__ == "__main__":
    main(*sys.argv[1:])
