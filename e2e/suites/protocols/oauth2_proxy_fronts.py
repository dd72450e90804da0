"""Runs nginx and Traefik in the ways that oauth2-proxy is commonly deployed behind them, and a visitor of such sites."""

import contextlib
import html
import json
import re
import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode, urljoin, urlsplit

from oauth2_proxy_providers import Browser, identity_headers, wait_until
from simulated_providers import USERS, Providers

FRONTS = ("nginx-error-page", "nginx-redirect", "traefik-static", "traefik-errors")
SITE = "http://app.example.com"
COPIED_HEADERS = ["Authorization", *(f"X-Auth-Request-{name}" for name in ("User", "Email", "Groups", "Access-Token"))]
# The query of the auth subrequest for each part of the site.
AREAS = {
    "": "",
    "staff": "?allowed_groups=other,staff",
    "either": "?allowed_groups=other&allowed_groups=staff",
    "bob": "?allowed_emails=bob@example.com",
    "domain": "?allowed_email_domains=elsewhere.test",
}
MAX_STEPS = 8


@dataclass(frozen=True)
class Layout:
    """The settings of the fronts that must agree with the login service's flags."""

    prefix: str = "/oauth2"
    # Whether the login service serves TLS. Only then do subrequests carry the scheme of the visitor's page.
    uses_tls: bool = False


@contextlib.contextmanager
def serve(command: list[str], port: int, directory: Path) -> Iterator[subprocess.Popen[bytes]]:
    log = directory / f"{port}.log"
    with log.open("w") as output, subprocess.Popen(command, cwd=directory, stdout=output, stderr=output) as process:

        def is_listening() -> bool:
            assert process.poll() is None, f"{command[0]} exited: {log.read_text()}"
            with socket.socket() as client:
                return client.connect_ex(("127.0.0.1", port)) == 0

        try:
            wait_until(is_listening, f"{command[0]} to start")
            yield process
        finally:
            process.kill()


def nginx_server(front: str, port: int, login: str, application: str, layout: Layout) -> str:
    prefix = layout.prefix
    scheme = "$http_x_forwarded_proto" if layout.uses_tls else ""
    on_401 = f"=403 {prefix}/sign_in" if front == "nginx-error-page" else "= @start"
    copies = "".join(
        f"auth_request_set $h{index} $upstream_http_{name.replace('-', '_')}; proxy_set_header {name} $h{index};"
        for index, name in enumerate(COPIED_HEADERS)
    )
    client = "proxy_set_header Host $host; proxy_set_header X-Real-IP $remote_addr;"
    areas = "".join(
        f"""
        location = {prefix}/auth{area} {{
            proxy_pass {login}{prefix}/auth{query};
            {client}
            proxy_set_header X-Forwarded-For $remote_addr;
            proxy_set_header X-Forwarded-Uri $request_uri;
            proxy_set_header X-Forwarded-Method $request_method;
            proxy_set_header X-Forwarded-Proto "{scheme}";
            proxy_set_header Content-Length "";
            proxy_pass_request_body off;
        }}
        location /{area} {{
            auth_request {prefix}/auth{area};
            error_page 401 {on_401};
            auth_request_set $cookie $upstream_http_set_cookie;
            add_header Set-Cookie $cookie;
            {copies}
            proxy_pass {application};
        }}"""
        for area, query in AREAS.items()
    )
    return f"""
    server {{
        listen 127.0.0.1:{port};
        location {prefix}/ {{ proxy_pass {login}; {client} proxy_set_header X-Auth-Request-Redirect $request_uri; }}
        location @start {{ return 302 {scheme or "$scheme"}://$host{prefix}/start?rd={scheme or "$scheme"}://$host$request_uri; }}
        {areas}
    }}"""


def add_traefik_site(config: dict[str, Any], front: str, port: int, login: str, prefix: str) -> None:
    name = f"p{port}"
    has_errors = front == "traefik-errors"
    config["services"][name] = {"loadBalancer": {"servers": [{"url": login}]}}
    config["routers"][name] = {"entryPoints": [name], "rule": f"PathPrefix(`{prefix}/`)", "service": name}
    config["middlewares"][name] = {
        "errors": {"status": ["401"], "service": name, "query": prefix + "/sign_in?rd={url}"}
    }
    for area, query in AREAS.items():
        config["middlewares"][f"{name}-{area}"] = {
            "forwardAuth": {
                "address": login + (f"{prefix}/auth" if has_errors else "/") + query,
                "tls": {"insecureSkipVerify": True},
                "trustForwardHeader": True,
                "preserveRequestMethod": has_errors,
                "authResponseHeaders": COPIED_HEADERS,
                "addAuthCookiesToResponse": ["_oauth2_proxy"],
            }
        }
        config["routers"][f"{name}-{area}"] = {
            "entryPoints": [name],
            "rule": f"PathPrefix(`/{area}`)",
            "service": "application",
            "middlewares": [name] * has_errors + [f"{name}-{area}"],
        }


@contextlib.contextmanager
def run_fronts(
    nginx: str, traefik: str, sites: dict[tuple[str, int], int], application: str, directory: Path, layout: Layout
) -> Iterator[None]:
    """`sites` maps a front and the port of a login service to the port on which that front listens."""
    servers = {}
    entry_points = []
    config = {
        "routers": {},
        "middlewares": {},
        "services": {"application": {"loadBalancer": {"servers": [{"url": application}]}}},
    }
    for (front, login_port), port in sites.items():
        login = f"{'https' if layout.uses_tls else 'http'}://127.0.0.1:{login_port}"
        if front.startswith("nginx"):
            servers[port] = nginx_server(front, port, login, application, layout)
        else:
            add_traefik_site(config, front, port, login, layout.prefix)
            entry_points.append(port)
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "nginx.conf").write_text(
        "daemon off; master_process off; user root root; pid nginx.pid; events {}"
        f"http {{ access_log off; {paths} {''.join(servers.values())} }}"
    )
    (directory / "routes.yaml").write_text(json.dumps({"http": config}))
    flags = ["--global.checkNewVersion=false", "--global.sendAnonymousUsage=false"]
    flags += [f"--entryPoints.p{port}.address=127.0.0.1:{port}" for port in entry_points]
    if layout.uses_tls:
        flags.append("--serversTransport.insecureSkipVerify")
        flags += [f"--entryPoints.p{port}.forwardedHeaders.trustedIPs=127.0.0.1" for port in entry_points]
    with (
        serve([nginx, "-p", str(directory), "-e", "stderr", "-c", "nginx.conf"], max(servers), directory),
        serve([traefik, f"--providers.file.filename={directory}/routes.yaml", *flags], entry_points[0], directory),
    ):

        def has_routes() -> bool:
            with contextlib.suppress(ConnectionError):
                return all(Browser(port).send("/")[0].status != 404 for port in entry_points)
            return False

        wait_until(has_routes, "Traefik to load its routes")
        yield


class Visitor(Browser):
    """A person who follows redirects, clicks the sign-in button and logs in. Every host resolves to `port`."""

    def __init__(self, port: int, providers: Providers, user: str = "ada") -> None:
        super().__init__(port)
        self.providers = providers
        self.user = user
        self.scheme = "http"
        self.cookie_lines: list[str] = []

    def send(self, path: str, headers: dict[str, str] | None = None, method: str = "GET") -> tuple[Any, bytes]:
        """Reports the scheme of the current page, as a load balancer that terminates TLS would."""
        response, body = super().send(path, {"X-Forwarded-Proto": self.scheme} | (headers or {}), method)
        self.cookie_lines += response.headers.get_all("Set-Cookie", [])
        return response, body

    def open(self, url: str) -> dict[str, Any]:
        """Returns where the visit ends, and whom the application sees there."""
        callback = None
        for _ in range(MAX_STEPS):
            # The programs differ in which invalid characters they leave for the browser to encode.
            url = quote(url, safe="%/:?#[]@!$&'()*+,;=")
            url = re.sub("%[0-9a-f]{2}", lambda escape: escape[0].upper(), url)
            parts = urlsplit(url)
            query = dict(parse_qsl(parts.query))
            if "client_id" in query:
                callback = query["redirect_uri"]
                code = self.providers.authorize(USERS[self.user], query)
                url = urljoin(SITE, f"{callback}?{urlencode({'code': code, 'state': query['state']})}")
                continue
            target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
            self.scheme = parts.scheme
            response, body = self.send(target, {"Host": parts.netloc, "Accept": "text/html"})
            if body.startswith(b'{"echo"'):
                return {"url": url, "callback": callback, "sees": identity_headers(json.loads(body)["echo"])}
            if 300 <= response.status < 400:
                url = urljoin(url, response.headers["Location"])
            elif not callback and (button := sign_in_button(body.decode())):
                url = urljoin(url, button)
            else:
                # oauth2-proxy reports some denied logins as server errors.
                return {"stopped": "at the callback" if "code" in query else response.status}
        return {"stopped": "in a loop"}


def sign_in_button(page: str) -> str | None:
    if form := re.search(r'action="([^"]*/start)".*?name="rd" value="([^"]*)"', page, re.DOTALL):
        return f"{form[1]}?{urlencode({'rd': html.unescape(form[2])})}"
    link = re.search(r'href="([^"]*)">(Found|Sign in)', page)
    return html.unescape(link[1]) if link else None
