"""Compares `sidecar login` with oauth2-proxy behind nginx (auth_request) and Traefik (ForwardAuth).

Usage: oauth2_proxy_subrequests.py SIDECAR OAUTH2_PROXY NGINX TRAEFIK PORT,PORT... [SETUP...]
"""

import random
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

from oauth2_proxy_fronts import AREAS, FRONTS, SITE, Visitor, run_fronts
from oauth2_proxy_providers import run, wait_until, write_files
from oauth2_proxy_setups import CLUSTER, ISSUER, JSON, OIDC, PROVIDER_PAGES, ROBOT, Setup
from simulated_providers import Providers, Server

COMMON_FLAGS = "--reverse-proxy --upstream=static://202 --cookie-secure=false --set-xauthrequest --whitelist-domain=app.example.com"
TOKEN = {"iss": ISSUER, "aud": "app", "sub": "ci", "email": "ci@example.com"}
SKIP_RULES = "--skip-auth-route=GET=^/hook --skip-auth-regex=\\.css$ --skip-auth-preflight"


@dataclass
class Request:
    """A request without a session, and the fronts behind which it must reach the application."""

    path: str
    passes: tuple[str, ...] = ()
    headers: dict[str, str] = field(default_factory=dict)
    token: dict[str, object] | None = None
    method: str = "GET"
    # oauth2-proxy lets this request pass, but the sidecar must not.
    is_stricter: bool = False


@dataclass
class Scenario:
    setup: Setup
    users: str = "ada"
    requests: list[Request] = field(default_factory=list)
    fronts: tuple[str, ...] = FRONTS
    sidecar_flags: str = ""
    return_urls: int = 0
    page: str = f"{SITE}/page?a=b"


def oidc(name: str, flags: str, admitted: str = "ada") -> Setup:
    return Setup(name, admitted, f"{OIDC} --skip-provider-button {flags}", issuer=ISSUER)


SCENARIOS = [
    Scenario(Setup("defaults", "ada", OIDC, issuer=ISSUER), "ada uma nia", return_urls=4),
    Scenario(oidc("button", "--skip-provider-button=false"), requests=[Request("/"), Request("/", headers=JSON)]),
    Scenario(oidc("return-urls", "--whitelist-domain=.example.org,shop.test:8443,any.test:*,*"), return_urls=20),
    Scenario(
        oidc(
            "central",
            "--redirect-url=http://auth.example.com/oauth2/callback --cookie-domain=.example.com --cookie-name=sso",
        ),
        fronts=FRONTS[1:],
    ),
    Scenario(oidc("secure", "--cookie-secure")),
    Scenario(
        oidc("tls-in-front", "--skip-provider-button=false"), fronts=FRONTS[:1], page="https://app.example.com/page"
    ),
    Scenario(oidc("relative", "--redirect-url=/oauth2/callback --relative-redirect-url --cookie-csrf-per-request")),
    Scenario(
        oidc(
            "emails",
            "--email-domain=elsewhere.test --authenticated-emails-file=$DIR/emails --insecure-oidc-allow-unverified-email",
            "eve uma",
        ),
        "bob eve uma",
    ),
    Scenario(
        oidc("groups", "--allowed-group=all --pass-access-token --set-authorization-header", "bob eve"), "bob eve"
    ),
    Scenario(
        oidc(
            "claims",
            "--oidc-email-claim=upn --oidc-groups-claim=realm.teams --allowed-group=staff --email-domain=.example.com --skip-claims-from-profile-url",
            "nia",
        ),
        "bob nia",
    ),
    Scenario(
        oidc("algorithm", "--oidc-enabled-signing-alg=RS256 --insecure-oidc-skip-nonce=false --api-route=^/api"),
        requests=[Request("/api/a"), Request("/a")],
    ),
    Scenario(replace(oidc("refresh", "--cookie-refresh=1s --cookie-expire=1h"), refreshes=True), fronts=FRONTS[::2]),
    Scenario(
        oidc("skip", SKIP_RULES),
        requests=[
            Request("/hook/1?a=b", FRONTS),
            Request("/a.css", FRONTS),
            Request("/a?b=.css"),
            Request("/a", headers={"X-Forwarded-Uri": "/hook", "X-Forwarded-Method": "OPTIONS"}),
            Request("/a", ("traefik-errors",), method="OPTIONS"),
            Request("/hook", method="POST", is_stricter=True),
            Request("/hook/../a", is_stricter=True),
        ],
        sidecar_flags="--trust-forwarded-uri",
    ),
    Scenario(oidc("skip-untrusted", SKIP_RULES), "", [Request("/hook", is_stricter=True), Request("/a")]),
    Scenario(
        oidc("skip-others", "--skip-auth-route=!=^/page"),
        requests=[Request("/a", FRONTS), Request("/page")],
        sidecar_flags="--trust-forwarded-uri",
    ),
    Scenario(
        oidc("no-proxy", f"{SKIP_RULES} --reverse-proxy=false"),
        "",
        [Request("/hook")],
        sidecar_flags="--trust-forwarded-uri",
    ),
    Scenario(oidc("trusted-ip", "--trusted-ip=127.0.0.1"), "", [Request("/", FRONTS)]),
    Scenario(
        oidc("address-header", "--trusted-ip=127.0.0.1 --real-client-ip-header=X-Forwarded-For"),
        "",
        [Request("/", FRONTS)],
    ),
    Scenario(
        oidc("other-ip", "--trusted-ip=192.0.2.0/24 --force-json-errors"),
        "",
        [Request("/", headers={"X-Real-IP": "192.0.2.1"})],
    ),
    Scenario(
        oidc(
            "passwords",
            "--htpasswd-file=$DIR/htpasswd --htpasswd-user-group=staff --allowed-group=staff --set-basic-auth --basic-auth-password=pw",
        ),
        requests=[
            Request("/staff", FRONTS, ROBOT),
            Request("/bob", (), ROBOT),
            Request("/", (), {"Authorization": "Basic cm9ib3Q6eA=="}),
        ],
    ),
    Scenario(
        oidc("bearer", f"--skip-jwt-bearer-tokens --oidc-extra-audience=api --extra-jwt-issuers={CLUSTER}=cluster"),
        "",
        [
            Request("/", FRONTS, token=TOKEN | {"aud": "api"}),
            Request("/", FRONTS, token=TOKEN | {"iss": CLUSTER, "aud": "cluster"}),
            Request("/", token=TOKEN | {"aud": "other"}),
            Request("/", token=TOKEN | {"exp": 1}),
            Request("/staff", token=TOKEN),
        ],
    ),
    Scenario(
        oidc("bearer-only", "--skip-jwt-bearer-tokens --bearer-token-login-fallback=false --oidc-audience-claim=azp"),
        "",
        [Request("/", FRONTS, token=TOKEN | {"azp": "app"}), Request("/", token=TOKEN | {"azp": "other"})],
    ),
    # A provider's membership flags apply at the callback, so one front each is enough.
    *(
        Scenario(replace(setup, refreshes=False), "ada bob", fronts=(FRONTS[index % len(FRONTS)],))
        for index, setup in enumerate(PROVIDER_PAGES)
        if not {"ada", "bob"} <= set(setup.admitted.split()) and not setup.environment and setup.name != "oidc-dex"
    ),
]


def generate_urls(seed: str, count: int) -> Iterator[str]:
    """Generates pages of the site, and links that start a login with an allowed or a forbidden return URL."""
    choose = random.Random(seed).choice
    hosts = [
        "app.example.com",
        "example.org",
        "a.b.example.org",
        "badexample.org",
        "example.org.other.test",
        "example.org:8443",
        "example.org@other.test",
        "shop.test",
        "shop.test:8443",
        "any.test",
        "any.test:81",
    ]
    segments = ["a", "a%20b", "%C3%BC", "a+b", "a;b=c", "@a", "a:b", "~a.b", "(a),'b'", "a/"]
    queries = [
        "",
        "?a=b&c=d",
        "?a=%26%3D%25",
        "?a[]=1",
        "?a=b+c",
        "?a=b@c",
        "?a=b?c",
        "?a=b\\c",
        "?a={b|c}",
        "?" + "a" * 900,
    ]
    for index in range(count):
        page = f"/x/{choose(segments)}{choose(queries)}"
        origin = choose(
            [
                "",
                "//other.test",
                "/\\other.test",
                "javascript:",
                *(choose(["http://", "https://"]) + host for host in hosts),
            ]
        )
        target = origin + page + choose(["", "#top", "#/a?b=c"])
        link = f"/oauth2/{choose(['start', 'sign_in'])}?rd={quote(target, safe='')}"
        yield SITE + (link if index % 3 else page)


def observe(scenario: Scenario, front: str, port: int, providers: Providers, is_sidecar: bool) -> dict[str, Any]:
    """Returns what one program does behind one front, and checks the outcomes that the scenario states."""
    seen: dict[str, Any] = {}
    context = f"{scenario.setup.name}, {front}, {'sidecar' if is_sidecar else 'oauth2-proxy'}"
    for user in scenario.users.split():
        visitor = Visitor(port, providers, user)
        visit = seen[user] = visitor.open(scenario.page)
        is_admitted = user in scenario.setup.admitted.split()
        assert is_admitted == ("url" in visit), f"{context}: {user}: {visit}"
        if not is_admitted:
            continue
        # After a callback over HTTPS, only oauth2-proxy goes back to HTTP, so the scheme is not compared.
        url = visit.pop("url")
        assert urlsplit(url)[1:] == urlsplit(scenario.page)[1:], f"{context}: {url}"
        if scenario.setup.name.startswith(("azure", "bitbucket")):
            # oauth2-proxy leaves the name empty for these providers.
            visit["sees"].pop("x-auth-request-user", None)
        seen[f"areas of {user}"] = {area: visitor.send(f"/{area}")[0].status for area in AREAS}
        if scenario.setup.refreshes:
            wait_for_new_cookie(visitor)
        signed_out, _ = visitor.send("/oauth2/sign_out?rd=/bye")
        seen[f"sign-out of {user}"] = (signed_out.headers["Location"], visitor.send("/page", JSON)[0].status)
    for request in scenario.requests:
        token = {"Authorization": f"Bearer {providers.sign(request.token)}"} if request.token else {}
        response, _ = Visitor(port, providers).send(request.path, request.headers | token, request.method)
        if is_sidecar:
            assert (response.status == 200) == (front in request.passes), f"{context}: {request}: {response.status}"
        if not request.is_stricter:
            seen[str(request)] = response.status
    for url in generate_urls(scenario.setup.name + front, scenario.return_urls):
        seen[url] = Visitor(port, providers).open(url)
    return seen


def wait_for_new_cookie(visitor: Visitor) -> None:
    before = dict(visitor.cookies)
    wait_until(lambda: visitor.send("/")[0].status == 200 and visitor.cookies != before, "a refreshed cookie")


def main(sidecar: str, oauth2_proxy: str, nginx: str, traefik: str, port_list: str, *selected: str) -> None:
    our_port, their_port, *ports = map(int, port_list.split(","))
    sites = {(front, login): ports.pop() for front in FRONTS for login in (our_port, their_port)}
    differences = []
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        server = Server(Providers(directory))
        write_files(directory, server.providers)
        with run_fronts(nginx, traefik, sites, server.url, directory):
            for scenario in (scenario for scenario in SCENARIOS if not selected or scenario.setup.name in selected):
                setup = replace(scenario.setup, flags=f"{COMMON_FLAGS} {scenario.setup.flags}")
                command = [sidecar, "login", "--threads=1", *scenario.sidecar_flags.split()]
                with (
                    run(command, [our_port, 0], setup, server, directory),
                    run([oauth2_proxy], [their_port, 0], setup, server, directory),
                ):
                    for front in scenario.fronts:
                        try:
                            theirs = observe(scenario, front, sites[front, their_port], server.providers, False)
                            ours = observe(scenario, front, sites[front, our_port], server.providers, True)
                        except AssertionError as error:
                            differences.append(str(error))
                            continue
                        differences += [
                            f"{setup.name}, {front}: {subject}\n  sidecar:      {ours[subject]}\n  oauth2-proxy: {expected}"
                            for subject, expected in theirs.items()
                            if ours[subject] != expected
                        ]
    if differences:
        raise SystemExit("\n".join(differences))


if __name__ == "__main__":
    main(*sys.argv[1:])
