"""Logs in as a person does, with Chromium, at an application behind the sidecar.

    login.py serve             prints its port, then serves the application until stdin ends
    login.py URL USER PASSWORD EMAIL      exit code 0 if the application knows the person after the login, and no longer after signing out
"""

import html
import http.server
import sys
import threading

from page import Browser, chromium


class Application(http.server.BaseHTTPRequestHandler):
    """Shows who the user is, as the sidecar says it."""

    def do_GET(self) -> None:
        email = html.escape(self.headers.get("X-Forwarded-Email", "nobody"))
        cookies = html.escape(self.headers.get("Cookie", "none"))
        page = f"<p id=email>{email}</p><p id=path>{html.escape(self.path)}</p><p id=cookies>{cookies}</p>".encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/html; charset=utf-8")
        self.send_header("Content-Length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)

    def log_message(self, *arguments: object) -> None:
        pass


def serve() -> None:
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Application)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(server.server_port, flush=True)
    sys.stdin.read()


def status(browser: Browser, path: str) -> int:
    """What a script of the page gets."""
    browser.run(f"window.got = 0; fetch('{path}').then(response => window.got = response.status)")
    browser.wait("a response", "window.got")
    return browser.run("return window.got")


def text(name: str) -> str:
    return f"document.getElementById('{name}')?.textContent"


def log_in(browser: Browser, user: str, password: str) -> None:
    browser.wait("the login page", "document.querySelector('input[type=password]') !== null")
    browser.run(
        f"document.querySelector('input[name=username]').value = '{user}';"
        f"document.querySelector('input[type=password]').value = '{password}';"
        "document.querySelector('form').requestSubmit()"
    )


def visit(browser: Browser, url: str, user: str, password: str, email: str) -> None:
    browser.call("/url", {"url": f"{url}/about"})
    assert browser.run(f"return {text('email')}") == "nobody"
    assert status(browser, "/api") == 401, "a script is sent to log in"

    browser.call("/url", {"url": f"{url}/orders?page=2"})
    log_in(browser, user, "wrong")
    log_in(browser, user, password)
    browser.wait("logged in", f"{text('email')} === '{email}'")
    assert browser.run(f"return {text('path')}") == "/orders?page=2"
    assert browser.run(f"return {text('cookies')}") == "none", "the application gets the cookies of the login"
    assert browser.run("return document.cookie") == "", "scripts can read the session"
    assert status(browser, "/api") == 200

    browser.call("/url", {"url": f"{url}/oauth2/sign_out"})
    browser.wait("signed out at the issuer", "document.body.innerText.includes('signed out')")
    browser.call("/url", {"url": f"{url}/orders"})
    browser.wait("the login page", "document.querySelector('input[type=password]') !== null")


if __name__ == "__main__":
    if sys.argv[1:] == ["serve"]:
        serve()
    else:
        with chromium() as browser:
            visit(browser, *sys.argv[1:])
