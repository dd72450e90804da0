"""Runs `sidecar login` and oauth2-proxy with the same configurations, and compares whom they admit and as whom.

Usage: oauth2_proxy_providers.py SIDECAR OAUTH2_PROXY PORT,PORT,PORT,PORT [SETUP...]
"""

import contextlib
import http.client
import json
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

from oauth2_proxy_setups import SETUPS, Probe, Setup
from simulated_providers import CLIENT_ID, CLIENT_SECRET, FEDERATED_TOKEN, GOOGLE_ACCOUNT, USERS, Providers, Server

TIMEOUT_SECONDS = 60
COMPARED_PARAMETERS = ("client_id", "redirect_uri", "scope", "prompt", "access_type", "acr_values", "resource")
IDENTITY_HEADER = re.compile(
    "host|authorization|x-auth-request-.*|x-forwarded-(user|email|groups|preferred-username|access-token)"
)


def wait_until(condition: Callable[[], bool], description: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"timed out waiting for {description}")
        time.sleep(0.1)


class Browser:
    def __init__(self, port: int) -> None:
        self.port = port
        self.cookies: dict[str, str] = {}

    def send(self, path: str, headers: dict[str, str] | None = None, method: str = "GET") -> tuple[Any, bytes]:
        cookies = "; ".join(f"{name}={value}" for name, value in self.cookies.items())
        defaults = {"Host": "app.example.com", "X-Forwarded-Proto": "https", "Cookie": cookies}
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, TIMEOUT_SECONDS)) as connection:
            connection.request(method, path, headers=defaults | (headers or {}))
            response = connection.getresponse()
            body = response.read()
        for line in response.headers.get_all("Set-Cookie", []):
            name, _, value = line.partition(";")[0].partition("=")
            self.cookies.pop(name, None)
            if value:
                self.cookies[name] = value
        return response, body


class Instance:
    """One of the two programs, running one setup."""

    def __init__(self, port: int, setup: Setup, providers: Providers) -> None:
        self.port = port
        self.setup = setup
        self.providers = providers
        self.browsers = {name: Browser(port) for name in USERS}

    def log_in(self, name: str) -> dict[str, str]:
        """Logs a user in, and returns the authorization request."""
        browser = self.browsers[name]
        response, body = browser.send(f"{self.setup.prefix}/start")
        assert response.status == 302, f"{self.setup.name}: {response.status} {body!r}"
        url, _, text = response.headers["Location"].partition("?")
        query = dict(parse_qsl(text))
        code = self.providers.authorize(USERS[name], query)
        # AD FS decodes the state once more than other providers.
        state = unquote(query["state"]) if self.setup.name == "adfs" else query["state"]
        browser.send(f"{urlsplit(query['redirect_uri']).path}?{urlencode({'code': code, 'state': state})}")
        compared = [name for name in COMPARED_PARAMETERS if name not in self.setup.differing]
        return {"url": url} | {name: query.get(name, "") for name in compared}

    def identity(self, name: str) -> dict[str, Any] | None:
        response, body = self.browsers[name].send(f"{self.setup.prefix}/userinfo")
        info = json.loads(body) if response.status == 200 else None
        return info and info | {"groups": sorted(info.get("groups", []))}

    def wait_for_refresh(self, name: str) -> None:
        before = dict(self.browsers[name].cookies)
        wait_until(lambda: not self.identity(name) or self.browsers[name].cookies != before, "a session refresh")

    def probe(self, probe: Probe) -> dict[str, Any]:
        token = {"Authorization": f"Bearer {self.providers.sign(probe.token)}"} if probe.token else {}
        browser = self.browsers[probe.user] if probe.user else Browser(self.port)
        response, body = browser.send(probe.path, probe.headers | token, probe.method)
        echo = json.loads(body)["echo"] if body.startswith(b'{"echo"') else {}
        return {
            "status": response.status,
            "file": body if probe.path.startswith("/static/") and response.status < 300 else None,
            "request": identity_headers(echo),
            "response": identity_headers(response.headers),
        }


def identity_headers(headers: Any) -> dict[str, str]:
    selected = {name.lower(): value for name, value in headers.items() if IDENTITY_HEADER.fullmatch(name.lower())}
    return {name: re.sub(r"\bey[\w.-]{40,}", "TOKEN", value) for name, value in selected.items()}


def write_files(directory: Path, providers: Providers) -> None:
    account = {
        "type": "service_account",
        "client_email": GOOGLE_ACCOUNT,
        "private_key": providers.key_file.read_text(),
        "token_uri": "https://oauth2.googleapis.com/token",
    }
    iam_url = f"https://iamcredentials.googleapis.com/v1/projects/-/serviceAccounts/{GOOGLE_ACCOUNT}"
    federation = {
        "type": "external_account",
        "audience": "pool",
        "subject_token_type": "urn:ietf:params:oauth:token-type:jwt",
        "token_url": "https://sts.googleapis.com/v1/token",
        "service_account_impersonation_url": f"{iam_url}:generateAccessToken",
        "credential_source": {"file": str(directory / "federated"), "format": {"type": "text"}},
    }
    gcloud = {"type": "authorized_user", "client_id": "a", "client_secret": "b", "refresh_token": "gcloud"}
    (directory / "account.json").write_text(json.dumps(account))
    (directory / "federation.json").write_text(json.dumps(federation))
    (directory / ".config/gcloud").mkdir(parents=True)
    (directory / ".config/gcloud/application_default_credentials.json").write_text(json.dumps(gcloud))
    (directory / "federated").write_text(FEDERATED_TOKEN)
    (directory / "emails").write_text("# Staff\nada@example.com\n uma@example.com\n")
    (directory / "htpasswd").write_text("robot:$2b$04$abcdefghijklmnopqrstuughE8Ev8uGFaUgY2cNEySvxngrb/Jzdm\n")


@contextlib.contextmanager
def run(command: list[str], ports: list[int], setup: Setup, server: Server, directory: Path) -> Iterator[Instance]:
    def expand(text: str) -> str:
        return text.replace("$SERVER", server.url).replace("$DIR", str(directory)).replace("$FREE_PORT", str(ports[1]))

    server.providers.issuer = expand(setup.issuer)
    server.providers.dialect = setup.dialect
    (directory / "config").write_text(expand(setup.config))
    flags = [f"--http-address=127.0.0.1:{ports[0]}", f"--config={directory}/config", *expand(setup.flags).split()]
    if setup.uses_tls:
        flags += [
            f"--https-address=127.0.0.1:{ports[0]}",
            f"--tls-key-file={server.providers.key_file}",
            f"--tls-cert-file={server.providers.certificate_file}",
        ]
    # Provider pages omit the settings that every installation has.
    for key, flag in [("email", "--email-domain=*"), ("upstream", f"--upstream={server.url}/")]:
        if not re.search(rf"(--|\n *|^){key}", setup.flags + "\n" + setup.config):
            flags.append(flag)
    environment = {
        "OAUTH2_PROXY_CLIENT_ID": CLIENT_ID,
        "OAUTH2_PROXY_CLIENT_SECRET": CLIENT_SECRET,
        "OAUTH2_PROXY_COOKIE_SECRET": "0123456789abcdef",
        # Neither program may find the Google credentials of this machine.
        "GCE_METADATA_HOST": server.url.removeprefix("http://"),
        "HOME": str(directory / "home"),
        "TMPDIR": str(directory),
        "HTTPS_PROXY": server.url,
        "HTTP_PROXY": server.url,
        "SSL_CERT_FILE": str(server.providers.ca_file),
    } | {name: expand(value) for name, value in setup.environment.items()}
    log = directory / f"{ports[0]}.log"
    with (
        log.open("w") as output,
        subprocess.Popen(command + flags, env=environment, stdout=output, stderr=output) as process,
    ):

        def is_serving() -> bool:
            assert process.poll() is None, f"{setup.name}: {command[0]} exited: {log.read_text()}"
            with contextlib.suppress(ConnectionError):
                if setup.uses_tls:
                    socket.create_connection(("127.0.0.1", ports[0]), TIMEOUT_SECONDS).close()
                    return True
                return bool(Browser(ports[0]).send("/robots.txt"))
            return False

        try:
            wait_until(is_serving, f"{command[0]} to start")
            yield Instance(ports[0], setup, server.providers)
        finally:
            process.kill()


def compare(ours: Instance, theirs: Instance) -> Iterator[str]:
    def expect_same(subject: str, our_result: object, their_result: object) -> Iterator[str]:
        if our_result != their_result:
            yield f"{subject}\n  sidecar:      {our_result}\n  oauth2-proxy: {their_result}"

    def compare_identity(name: str) -> Iterator[str]:
        our_user, their_user = ours.identity(name), theirs.identity(name)
        if bool(their_user) != (name in ours.setup.admitted.split()):
            yield f"oauth2-proxy unexpectedly {'admits' if their_user else 'rejects'} {name}"
        if our_user and their_user:
            # The sidecar fills in names that oauth2-proxy leaves empty for some providers.
            our_user = {field: value for field, value in our_user.items() if their_user.get(field) or field == "groups"}
            their_user = {field: value for field, value in their_user.items() if value or field == "groups"}
        yield from expect_same(f"user {name}", our_user, their_user)

    for name in USERS:
        requests = ours.log_in(name), theirs.log_in(name)
        yield from compare_identity(name)
    yield from expect_same("authorization request", *requests)
    for probe in ours.setup.probes:
        result = theirs.probe(probe)
        if result["status"] != probe.status:
            yield f"oauth2-proxy unexpectedly responds with {result['status']} to {probe}"
        yield from expect_same(str(probe), ours.probe(probe), result)
    if ours.setup.refreshes:
        for instance in (ours, theirs):
            instance.wait_for_refresh("ada")
        yield from compare_identity("ada")
        ours.providers.revoked.add("ada")
        wait_until(lambda: not ours.identity("ada"), "the revoked session to end")
        ours.providers.revoked.clear()


def main(sidecar: str, oauth2_proxy: str, port_list: str, *selected: str) -> None:
    ports = [int(port) for port in port_list.split(",")]
    differences = []
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        server = Server(Providers(directory))
        write_files(directory, server.providers)
        for setup in (setup for setup in SETUPS if not selected or setup.name in selected):
            with (
                run([sidecar, "login", "--threads=1"], ports[:2], setup, server, directory) as ours,
                run([oauth2_proxy], ports[2:], setup, server, directory) as theirs,
            ):
                differences += [f"{setup.name}: {difference}" for difference in compare(ours, theirs)]
    if differences:
        raise SystemExit("\n".join(differences))


if __name__ == "__main__":
    main(*sys.argv[1:])
