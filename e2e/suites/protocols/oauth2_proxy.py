"""Sends the same requests to `sidecar login` and to oauth2-proxy, which have the same settings, and compares what comes back.

    oauth2_proxy.py serve                   prints its port, then serves an application that shows each request, until stdin ends
    oauth2_proxy.py PLACE=PORT,PORT...      exit code 0 if both respond alike, but for what ROWS say; the first port is the sidecar's
"""

import http.client
import http.server
import json
import re
import sys
import threading
import urllib.parse
from dataclasses import dataclass, field
from http.cookies import SimpleCookie

PAGE = {"Accept": "text/html,*/*;q=0.8", "Sec-Fetch-Mode": "navigate"}
FETCH = {"Accept": "application/json", "Sec-Fetch-Mode": "cors"}
SOCKET = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Version": "13", "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ=="}
CLAIMED = {"X-Forwarded-User": "root", "X-Forwarded-Email": "root", "X-Forwarded-Access-Token": "x", "Authorization": "Bearer x"}
ROBOT = {"Authorization": "Basic cm9ib3Q6cGFzc3dvcmQ="}

# Where browsers are at each place, and what a proxy in front of it adds.
PLACES = {
    "page": ("http://localhost", {}),
    "ingress": ("https://app.example.com", {}),
    "asked": ("https://app.example.com", {"Host": "login.internal", "X-Forwarded-Host": "app.example.com", "X-Forwarded-Proto": "https"}),
}


class Row:
    """A request, and what of the sidecar's response differs on purpose. `who` has a session; to LOG-IN is to go to the issuer and back."""

    def __init__(self, who: str, request: str, fields: dict[str, str], why: str = "", **ours: str) -> None:
        self.who, self.fields, self.why, self.ours = who, fields, why, ours
        self.method, self.path = request.rsplit(" ", 1)


def rd(target: str) -> str:
    return "LOG-IN /oauth2/start?rd=" + urllib.parse.quote(target, safe="")


NOT_BEGUN = ("nothing is believed of a login that was not begun here", {"status": "400"})
BOTH_OUT = ("otherwise the next login would need no password", {"location": "/end_session SITE/a"})
KEPT = "the next login replaces the cookie"
SIGNED_IN = "login  path=/ samesite=Lax max-age=900 httponly"
NOT_OPEN = "a client could have written X-Forwarded-Uri, where the proxy does not (CVE-2026-40575)"


def but(difference: tuple[str, dict[str, str]]) -> dict[str, str]:
    return {"why": difference[0], **difference[1]}


ROWS = {
    "page": [
        Row("nobody", "GET /a?b=c", PAGE),
        Row("nobody", "HEAD /a", PAGE),
        Row("nobody", "GET /a", FETCH),
        Row("nobody", "GET /a", {"X-Requested-With": "XMLHttpRequest"}),
        Row("nobody", "POST /a", PAGE),
        Row("nobody", "GET /a", SOCKET),
        Row("nobody", "OPTIONS /a", {}),
        Row("nobody", "GET /public/a", CLAIMED),
        Row("nobody", "POST /public/a", FETCH),
        Row("nobody", "GET /ping", {}),
        Row("nobody", "GET /ready", {}),
        Row("nobody", "GET /robots.txt", {}),
        Row("nobody", "GET /oauth2/sign_in", PAGE),
        Row("nobody", "GET /oauth2/auth", {}),
        Row("nobody", "GET /oauth2/userinfo", FETCH),
        Row("nobody", "GET /oauth2/sign_out?rd=/a", PAGE, **but(BOTH_OUT)),
        Row("nobody", "GET /oauth2/callback?code=a&state=b:c", PAGE, **but(NOT_BEGUN)),
        Row("nobody", "GET /oauth2/callback?error=access_denied&state=b:c", PAGE, **but(NOT_BEGUN)),
        Row("ada", "LOG-IN /a?b=c", PAGE),
        Row("eve", "LOG-IN /a", PAGE),
        Row("ada", "LOG-IN /oauth2/start", PAGE | {"X-Auth-Request-Redirect": "/a?b=c"}),
        Row("ada", "LOG-IN /oauth2/sign_in?rd=/b", PAGE | {"X-Auth-Request-Redirect": "/a"}),
        Row("ada", rd("/a?b=c&d=e#f"), PAGE),
        Row("ada", rd("https://example.com/a"), PAGE),
        Row("ada", rd("https://shop.example.com/a"), PAGE),
        Row("ada", rd("https://shop.example.com:8443/a"), PAGE),
        Row("ada", rd("https://elsewhere.test/"), PAGE),
        Row("ada", rd("//elsewhere.test"), PAGE),
        Row("ada", rd("/\\elsewhere.test"), PAGE),
        Row("ada", rd("/a//b"), PAGE, "it is a page of this site", location="SITE/a//b"),
        Row("ada", rd("/a?" + "b" * 3600), PAGE, "a cookie has to hold it", location="SITE/a"),
        Row("ada", "GET /a?b=c", PAGE | CLAIMED),
        Row("ada", "POST /a", FETCH),
        Row("ada", "GET /a", SOCKET),
        Row("ada", "GET /public/a", CLAIMED),
        Row("ada", "GET /a?allowed_groups=staff", PAGE, "the query is the application's", status="200"),
        Row("ada", "GET /oauth2/auth", {}),
        Row("ada", "GET /oauth2/auth?allowed_groups=staff", {}),
        Row("ada", "GET /oauth2/auth?allowed_groups=", {}, "an empty list names nobody", status="403"),
        Row("ada", "GET /oauth2/auth?allowed_emails=Ada@Example.com", {}),
        Row("ada", "GET /oauth2/auth?allowed_email_domains=elsewhere.test,.com", {}),
        Row("ada", "GET /oauth2/auth?allowed_email_domains=elsewhere.test", {}),
        Row("ada", "GET /oauth2/userinfo", FETCH),
        Row("ada", "GET /oauth2/sign_out?rd=/a", PAGE, **but(BOTH_OUT)),
        Row("forger", "GET /a", PAGE, KEPT, cookies=SIGNED_IN),
        Row("forger", "GET /oauth2/auth", {}, KEPT, cookies=""),
        Row("nobody", "GET /a", ROBOT),
        Row("nobody", "GET /oauth2/auth", ROBOT),
        Row("nobody", "GET /oauth2/userinfo", ROBOT),
        Row("nobody", "GET /a", FETCH | {"Authorization": "Basic cm9ib3Q6eA=="}),
    ],
    "ingress": [
        Row("nobody", "GET /a", PAGE),
        Row("ada", "LOG-IN /a", PAGE),
        Row("ada", "GET /a", PAGE),
        Row("nobody", "GET /a", PAGE | {"X-Forwarded-Host": "elsewhere.test", "X-Forwarded-Proto": "http"}),
    ],
    "asked": [
        Row("nobody", "GET /", PAGE | {"X-Forwarded-Uri": "/a?b=c"}),
        Row("nobody", "GET /", FETCH | {"X-Forwarded-Uri": "/a?b=c"}),
        Row("nobody", "GET /", PAGE | {"X-Forwarded-Uri": "/public/a"}, NOT_OPEN, status="302"),
        Row("nobody", "GET /oauth2/auth", {"X-Forwarded-Uri": "/public/a"}, NOT_OPEN, status="401"),
        Row("ada", "LOG-IN /", PAGE | {"X-Forwarded-Uri": "/a?b=c"}),
        Row("ada", "LOG-IN /oauth2/sign_in", PAGE | {"X-Forwarded-Uri": "/oauth2/sign_in"}),
        Row("ada", "LOG-IN /oauth2/sign_in?rd=https://shop.example.com/a", PAGE),
        Row("ada", "GET /", PAGE | {"X-Forwarded-Uri": "/a?b=c"}),
        Row("ada", "GET /?allowed_groups=staff", PAGE, "the page names the account", type="text/html"),
        Row("ada", "GET /oauth2/auth", {"X-Forwarded-Uri": "/a"}),
        Row("nobody", "GET /oauth2/sign_out?rd=/a", PAGE, **but(BOTH_OUT)),
    ],
}


class Application(http.server.BaseHTTPRequestHandler):
    """Responds with the head of the request, or in the protocol that it wants."""

    protocol_version = "HTTP/1.1"

    def respond(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = json.dumps({"line": self.requestline, "fields": self.headers.items()}).encode()
        if upgrade := self.headers.get("Upgrade"):
            self.send_response(101)
            self.send_header("Upgrade", upgrade)
            self.send_header("Connection", "Upgrade")
            self.close_connection = True
        else:
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if not upgrade and self.command != "HEAD":
            self.wfile.write(body)

    do_GET = do_HEAD = do_POST = do_OPTIONS = respond

    def log_message(self, *arguments: object) -> None:
        pass


def serve() -> None:
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Application)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(server.server_port, flush=True)
    sys.stdin.read()


@dataclass
class Browser:
    """What a browser does at one of the two programs."""

    place: str
    port: int
    cookies: dict[str, str] = field(default_factory=dict)

    @property
    def site(self) -> str:
        return PLACES[self.place][0] + (f":{self.port}" if self.place == "page" else "")

    def send(self, method: str, path: str, fields: dict[str, str]) -> http.client.HTTPResponse:
        fields = {"Host": urllib.parse.urlsplit(self.site).netloc} | PLACES[self.place][1] | fields
        if self.cookies:
            fields["Cookie"] = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        response = exchange(self.port, method, path, fields)
        for line in response.headers.get_all("Set-Cookie", []):
            for name, cookie in SimpleCookie(line).items():
                self.cookies.pop(name, None)
                if cookie.value:
                    self.cookies[name] = cookie.value
        return response

    def log_in(self, user: str, path: str, fields: dict[str, str]) -> http.client.HTTPResponse:
        """From a page to the issuer, and back, if it is sent there."""
        first = self.send("GET", path, fields)
        if first.status != 302:
            return first
        url = urllib.parse.urlsplit(first.headers["Location"])
        asked = exchange(url.port, "GET", f"{url.path}?{url.query}", {})
        page = urllib.parse.urlsplit(asked.headers["Location"])
        form = {"id": urllib.parse.parse_qs(page.query)["authRequestID"][0], "username": user, "password": "password"}
        fields = {"Content-Type": "application/x-www-form-urlencoded"}
        known = exchange(url.port, "POST", page.path, fields, urllib.parse.urlencode(form))
        agreed = urllib.parse.urlsplit(known.headers["Location"])
        sent = exchange(url.port, "GET", f"{agreed.path}?{agreed.query}", {})
        back = urllib.parse.urlsplit(sent.headers["Location"])
        return self.send("GET", f"{back.path}?{back.query}", PAGE)

    def run(self, row: Row) -> dict[str, str]:
        response = self.log_in(row.who, row.path, row.fields) if row.method == "LOG-IN" else self.send(row.method, row.path, row.fields)
        return seen(response, self.site)


def exchange(port: int, method: str, path: str, fields: dict[str, str], body: str = "") -> http.client.HTTPResponse:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=20)
    connection.request(method, path, body or None, {"Host": f"localhost:{port}"} | fields)
    response = connection.getresponse()
    response.text = response.read().decode()
    connection.close()
    return response


def seen(response: http.client.HTTPResponse, site: str) -> dict[str, str]:
    """What users, scripts and proxies see of a response, and what the application has got."""
    fields = response.headers
    reported = {name.lower(): value for name, value in fields.items() if name.lower().startswith("x-auth-request-")}
    result = {
        "status": str(response.status),
        "location": location(fields["Location"], site) if "Location" in fields else "",
        "cookies": ", ".join(sorted({cookie(line) for line in fields.get_all("Set-Cookie", [])})),
        "reported": shown(reported),
    }
    if response.text.startswith('{"line"'):
        request = json.loads(response.text)
        identity = re.compile("x-forwarded-(user|email|groups|preferred-username|access-token)|authorization|host", re.I)
        got = {name.lower(): value for name, value in request["fields"] if identity.fullmatch(name)}
        result["application"] = f"{request['line']} {shown(got)}".replace(site.split("//")[1], "HOST")
    elif response.status != 302 and response.text:
        result["type"] = fields.get_content_type()
        is_json = result["type"] == "application/json"
        result["body"] = "" if response.status >= 400 else json.dumps(json.loads(response.text), sort_keys=True) if is_json else response.text.strip()
    return result


def shown(fields: dict[str, str]) -> str:
    """Tokens are others each time."""
    return " ".join(re.sub(r"\bey[\w.-]{40,}", "TOKEN", f"{name}={value}") for name, value in sorted(fields.items()))


def location(url: str, site: str) -> str:
    """Where a browser goes. Of what the issuer is asked, without what is random."""
    parts = urllib.parse.urlsplit(url)
    query = urllib.parse.parse_qs(parts.query)
    if parts.path == "/end_session":
        return f"{parts.path} {query['post_logout_redirect_uri'][0]}".replace(site, "SITE")
    if "redirect_uri" not in query:
        return urllib.parse.urljoin(site, url).replace(site, "SITE")
    names = ["response_type", "client_id", "redirect_uri", "scope", "code_challenge_method"]
    return " ".join([parts.path, *(f"{name}={query.get(name, [''])[0]}" for name in names)]).replace(site, "SITE")


def cookie(line: str) -> str:
    """What a cookie is for, and its attributes."""
    name, morsel = next(iter(SimpleCookie(line).items()))
    values = [f"{attribute}={morsel[attribute]}" for attribute in ("path", "domain", "samesite", "max-age") if morsel[attribute]]
    flags = [flag for flag in ("secure", "httponly") if morsel[flag]]
    return " ".join(["login" if "_csrf" in name else "session", "" if morsel.value else "removed", *values, *flags])


def compare(place: str, ports: list[int]) -> list[str]:
    sessions = []
    for port in ports:
        browser = Browser(place, port)
        browser.log_in("ada", "/", PAGE)
        forged = {name: value[:40] + ("A" if value[40] != "A" else "B") + value[41:] for name, value in browser.cookies.items()}
        sessions.append({"ada": browser.cookies, "forger": forged})
    complaints = []
    for row in ROWS[place]:
        has_session = row.method != "LOG-IN"
        both = [Browser(place, port, dict(known.get(row.who, {}) if has_session else {})) for port, known in zip(ports, sessions)]
        ours, theirs = (browser.run(row) for browser in both)
        expected = theirs | row.ours
        # Another status is another response.
        aspects = ["status"] if "status" in row.ours else sorted(ours.keys() | theirs.keys())
        wrong = [aspect for aspect in aspects if ours.get(aspect, "") != expected.get(aspect, "")]
        wrong += [aspect for aspect in row.ours if ours.get(aspect, "") == theirs.get(aspect, "")]
        for aspect in wrong:
            what = f"{place}: {row.who} {row.method} {row.path[:80]} {row.fields}: {aspect}"
            complaints.append(f"{what}\n  sidecar:      {ours.get(aspect, '')}\n  oauth2-proxy: {theirs.get(aspect, '')}\n  {row.why}")
    return complaints


def main(arguments: list[str]) -> None:
    complaints = []
    for argument in arguments:
        place, ports = argument.split("=")
        complaints += compare(place, [int(port) for port in ports.split(",")])
    if complaints:
        raise SystemExit("\n".join(complaints))


if __name__ == "__main__":
    serve() if sys.argv[1:] == ["serve"] else main(sys.argv[1:])
