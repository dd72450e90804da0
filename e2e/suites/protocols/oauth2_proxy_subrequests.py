"""Compares `sidecar login` with oauth2-proxy behind nginx (auth_request) and Traefik (ForwardAuth).

Usage: oauth2_proxy_subrequests.py SIDECAR OAUTH2_PROXY NGINX TRAEFIK PORT,PORT... [SETUP...]
"""

import random
import re
import sys
import tempfile
from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from http.cookies import SimpleCookie
from itertools import groupby
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote, urlsplit

from oauth2_proxy_fronts import AREAS, FRONTS, SITE, Layout, Visitor, run_fronts, serve
from oauth2_proxy_providers import run, wait_until, write_files
from oauth2_proxy_setups import CLUSTER, ISSUER, JSON, OIDC, PROVIDER_PAGES, ROBOT, Setup
from simulated_providers import Providers, Server

COMMON_FLAGS = "--reverse-proxy --upstream=static://202 --cookie-secure=false --set-xauthrequest --whitelist-domain=app.example.com"
TOKEN = {"iss": ISSUER, "aud": "app", "sub": "ci", "email": "ci@example.com"}
SKIP_RULES = "--skip-auth-route=GET=^/hook --skip-auth-regex=\\.css$ --skip-auth-preflight"
SECURE_PAGE = "https://app.example.com/page?a=b"
FLAG_TABLE = Path(__file__).parents[3] / "docs/reference/oauth2-proxy-flags.md"
# The supported flags that need no scenario, by the reason why.
EXEMPT_FLAGS = {
    "every run sets them": "client-id client-secret config cookie-secret http-address",
    "they change only output": "auth-logging banner config-test footer metrics-address request-logging version",
    "a subrequest has no upstream": "disable-keep-alives pass-host-header ssl-upstream-insecure-skip-verify upstream-timeout",
    "every run with TLS sets them": "https-address tls-cert-file tls-key-file",
    "they only locate a secret": "client-secret-file cookie-secret-file jwt-key",
    "they only say how to reach Redis": """
        redis-ca-path redis-cluster-connection-urls redis-insecure-skip-tls-verify redis-password
        redis-sentinel-connection-urls redis-sentinel-master-name redis-sentinel-password redis-use-cluster
        redis-use-sentinel redis-username""",
}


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
    oauth2_proxy_flags: str = ""
    return_urls: int = 0
    page: str = f"{SITE}/page?a=b"
    # The cookie attributes and the parameters of the authorization request to compare.
    cookie_attributes: str = ""
    parameters: str = ""
    # How many logins a browser starts at once, to compare how many of them it can complete.
    pending_logins: int = 0

    @property
    def layout(self) -> Layout:
        return Layout(self.setup.prefix, self.setup.uses_tls)


def provider_page(name: str, flags: str = "") -> Setup:
    setup = next(setup for setup in PROVIDER_PAGES if setup.name == name)
    return replace(setup, flags=f"{setup.flags} {flags}")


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
    Scenario(
        oidc("trusted-proxy", "--trusted-ip=127.0.0.1"),
        "",
        [Request("/", FRONTS)],
        sidecar_flags="--trusted-proxy-ip=127.0.0.1",
    ),
    # oauth2-proxy 7.15.1 lacks --trusted-proxy-ip, so it trusts either every proxy or none.
    Scenario(
        oidc("other-proxy", SKIP_RULES),
        "",
        [Request("/hook")],
        sidecar_flags="--trust-forwarded-uri --trusted-proxy-ip=192.0.2.1",
        oauth2_proxy_flags="--reverse-proxy=false",
    ),
    Scenario(
        oidc("health", "--ping-path=/oauth2/alive --ready-path=/oauth2/up --gcp-healthchecks"),
        "",
        [
            *(Request(path, FRONTS) for path in ("/oauth2/alive", "/oauth2/up")),
            *(Request(path) for path in ("/ping", "/ready", "/liveness_check")),
            Request("/", headers={"User-Agent": "GoogleHC/1.0"}, is_stricter=True),
        ],
    ),
    Scenario(
        oidc(
            "cookies",
            "--cookie-path=/page --cookie-samesite=strict --cookie-csrf-samesite=lax --cookie-httponly=false"
            " --cookie-expire=2h --cookie-csrf-expire=5m --cookie-domain=example.org,example.com --cookie-csrf-per-request",
        ),
        cookie_attributes="domain path samesite httponly secure max-age",
        pending_logins=3,
    ),
    # Beyond two logins, oauth2-proxy fails the oldest ones, and the sidecar starts them again.
    Scenario(oidc("login-limit", "--cookie-csrf-per-request --cookie-csrf-per-request-limit=1"), "", pending_logins=2),
    Scenario(oidc("redis", "--session-store-type=redis --redis-connection-url=unix://$DIR/redis.sock")),
    Scenario(
        oidc(
            "identity",
            "--user-id-claim=upn --email-domain=corp.example.com --prefer-email-to-user --pass-authorization-header"
            " --set-authorization-header --skip-auth-strip-headers --backend-logout-url=$SERVER/logout",
        )
    ),
    Scenario(
        oidc(
            "no-discovery",
            f"--skip-oidc-discovery --login-url={ISSUER}/authorize --redeem-url={ISSUER}/token --oidc-jwks-url={ISSUER}/keys"
            " --pass-user-headers=false --pass-basic-auth=false --acr-values=mfa --prompt=login"
            " --auth-request-response-mode=query --code-challenge-method=plain",
        ),
        parameters="acr_values prompt response_mode code_challenge_method",
    ),
    Scenario(
        oidc("former-flags", "--approval-prompt=auto --force-code-challenge-method=plain"),
        "",
        parameters="approval_prompt code_challenge_method",
    ),
    *(
        Scenario(replace(oidc(name, flags), environment={"SSL_CERT_FILE": "/dev/null"}), fronts=FRONTS[1:3])
        for name, flags in [
            ("provider-ca", "--provider-ca-file=$DIR/ca.pem --use-system-trust-store"),
            ("unverified-provider", "--ssl-insecure-skip-verify"),
        ]
    ),
    # A provider's membership flags apply at the callback, so one front each is enough.
    *(
        Scenario(replace(setup, refreshes=False), "ada bob", fronts=(FRONTS[index % len(FRONTS)],))
        for index, setup in enumerate(PROVIDER_PAGES)
        if not {"ada", "bob"} <= set(setup.admitted.split()) and setup.name != "oidc-dex"
    ),
    Scenario(provider_page("azure-v1"), fronts=FRONTS[3:], parameters="resource"),
    Scenario(provider_page("google-directory", "--google-admin-api-user-scope=user"), fronts=FRONTS[:1]),
    Scenario(
        provider_page("login-gov", f"--redirect-url={SITE}/oauth2/callback --cookie-domain=example.com"),
        "ada eve",
        fronts=FRONTS[1:2],
    ),
    Scenario(
        Setup("bitbucket-workspace", "ada", "--provider=bitbucket"),
        "ada bob",
        fronts=FRONTS[2:3],
        sidecar_flags="--bitbucket-workspace=acme",
        oauth2_proxy_flags="--bitbucket-team=acme",
    ),
    # The fronts restart whenever the layout changes. oauth2-proxy accepts --force-https only if it serves TLS.
    *(
        Scenario(
            replace(oidc("force-https", "--force-https --cookie-secure --skip-auth-route=^/hook"), uses_tls=True),
            requests=[
                Request("/page?a=b"),
                Request("/hook"),
                Request("/hook", FRONTS, {"X-Forwarded-Proto": "https"}),
                Request("/oauth2/start?rd=%2Fa"),
                Request("/oauth2/start", headers={"Host": "app.example.com:8080"}),
                Request("/page", headers={"X-Forwarded-Proto": ""}),
                Request("/oauth2/sign_out", method="POST"),
            ],
            sidecar_flags="--trust-forwarded-uri",
            page=SECURE_PAGE,
            users=users,
            fronts=fronts,
        )
        # The errors middleware returns users to the scheme of Traefik's own entry point, which is HTTP here.
        for users, fronts in [("ada", FRONTS[:3]), ("", FRONTS[3:])]
    ),
    Scenario(
        replace(
            oidc("force-https-no-proxy", "--force-https --reverse-proxy=false --tls-min-version=TLS1.3"), uses_tls=True
        ),
        "",
        [Request("/page"), Request("/oauth2/start")],
    ),
    *(
        Scenario(
            replace(oidc(name, f"--proxy-prefix=/sso/v1 {SKIP_RULES} {flags}"), prefix="/sso/v1"),
            requests=[Request("/hook", FRONTS), Request("/oauth2/userinfo"), Request("/sso/v1/userinfo", headers=JSON)],
            sidecar_flags="--trust-forwarded-uri",
            return_urls=3,
            page=f"{SITE}/oauth2/page",
        )
        for name, flags in [("prefix", ""), ("prefix-button", f"--skip-provider-button=false --redirect-url={SITE}")]
    ),
]


def uncovered_flags() -> set[str]:
    supported = set(re.findall(r"`--([\w-]+)` \| Supported", FLAG_TABLE.read_text()))
    assert supported, f"{FLAG_TABLE} lists no flags"
    covered = set(" ".join(EXEMPT_FLAGS.values()).split())
    for scenario in SCENARIOS:
        covered.update(re.findall(r"--([\w-]+)", f"{COMMON_FLAGS} {scenario.setup.flags} {scenario.sidecar_flags}"))
        # The keys of lists are plural.
        covered.update(key.replace("_", "-") for key in re.findall(r"(\w+?)s? *=", scenario.setup.config))
    return supported - covered


def generate_urls(seed: str, count: int, prefix: str) -> Iterator[str]:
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
        link = f"{prefix}/{choose(['start', 'sign_in'])}?rd={quote(target, safe='')}"
        yield SITE + (link if index % 3 else page)


def observe(scenario: Scenario, front: str, port: int, providers: Providers, is_sidecar: bool) -> dict[str, Any]:
    """Returns what one program does behind one front, and checks the outcomes that the scenario states."""
    seen: dict[str, Any] = {}
    prefix = scenario.setup.prefix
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
        if scenario.setup.name.startswith(("azure", "bitbucket", "login-gov")):
            # oauth2-proxy leaves the name empty for these providers.
            visit["sees"].pop("x-auth-request-user", None)
        seen[f"areas of {user}"] = {area: visitor.send(f"/{area}")[0].status for area in AREAS}
        if scenario.setup.refreshes:
            wait_for_new_cookie(visitor)
        if scenario.cookie_attributes:
            seen[f"cookies of {user}"] = cookie_attributes(visitor, scenario.cookie_attributes.split())
        copied_cookies = dict(visitor.cookies)
        signed_out, _ = visitor.send(f"{prefix}/sign_out?rd=/bye")
        seen[f"sign-out of {user}"] = (signed_out.headers["Location"], visitor.send("/page", JSON)[0].status)
        visitor.cookies = copied_cookies
        seen[f"copied cookies of {user}"] = visitor.send("/page", JSON)[0].status
    if scenario.parameters:
        query = dict(parse_qsl(urlsplit(start_login(Visitor(port, providers), prefix)).query))
        seen["parameters"] = {name: query.get(name) for name in scenario.parameters.split()}
    if scenario.pending_logins:
        seen["completed logins"] = complete_logins(Visitor(port, providers), prefix, scenario.pending_logins)
    for request in scenario.requests:
        token = {"Authorization": f"Bearer {providers.sign(request.token)}"} if request.token else {}
        response, _ = Visitor(port, providers).send(request.path, request.headers | token, request.method)
        if is_sidecar:
            assert (response.status == 200) == (front in request.passes), f"{context}: {request}: {response.status}"
        if not request.is_stricter:
            https_url = response.headers["Location"] if response.status == 308 else ""
            # Each program replaces the requested port with its own.
            seen[str(request)] = (response.status, re.sub(r":(?!8080/)\d+", ":PORT", https_url))
    for url in generate_urls(scenario.setup.name + front, scenario.return_urls, prefix):
        seen[url] = Visitor(port, providers).open(url)
    return seen


def start_login(visitor: Visitor, prefix: str) -> str:
    return str(visitor.send(f"{prefix}/start?rd=/page")[0].headers["Location"])


def complete_logins(visitor: Visitor, prefix: str, count: int) -> int:
    urls = [start_login(visitor, prefix) for _ in range(count)]
    cookies = visitor.cookies
    completed = 0
    for url in urls:
        visitor.cookies = dict(cookies)
        completed += "sees" in visitor.open(url)
    return completed


def cookie_attributes(visitor: Visitor, names: list[str]) -> dict[str, list[str]]:
    cookies = (cookie for line in visitor.cookie_lines for cookie in SimpleCookie(line).values() if cookie.value)
    return {"login" if "csrf" in cookie.key else "session": [cookie[name] for name in names] for cookie in cookies}


def wait_for_new_cookie(visitor: Visitor) -> None:
    before = dict(visitor.cookies)
    wait_until(lambda: visitor.send("/")[0].status == 200 and visitor.cookies != before, "a refreshed cookie")


def compare(scenario: Scenario, front: str, our_site: int, their_site: int, providers: Providers) -> list[str]:
    try:
        theirs = observe(scenario, front, their_site, providers, False)
        ours = observe(scenario, front, our_site, providers, True)
    except AssertionError as error:
        return [str(error)]
    return [
        f"{scenario.setup.name}, {front}: {subject}\n  sidecar:      {ours[subject]}\n  oauth2-proxy: {expected}"
        for subject, expected in theirs.items()
        if ours[subject] != expected
    ]


def main(sidecar: str, oauth2_proxy: str, nginx: str, traefik: str, port_list: str, *selected: str) -> None:
    our_port, their_port, redis_port, *ports = map(int, port_list.split(","))
    sites = {(front, login): ports.pop() for front in FRONTS for login in (our_port, their_port)}
    scenarios = [scenario for scenario in SCENARIOS if not selected or scenario.setup.name in selected]
    differences = [f"--{flag} needs a scenario or an entry in EXEMPT_FLAGS" for flag in sorted(uncovered_flags())]
    redis = ["redis-server", "--bind", "127.0.0.1", "--port", str(redis_port), "--unixsocket", "redis.sock"]
    with tempfile.TemporaryDirectory() as name, serve(redis, redis_port, Path(name)):
        directory = Path(name)
        server = Server(Providers(directory))
        write_files(directory, server.providers)

        def start(command: list[str], port: int, setup: Setup, flags: str) -> AbstractContextManager[object]:
            setup = replace(setup, flags=f"{COMMON_FLAGS} {setup.flags} {flags}")
            return run(command, [port, 0], setup, server, directory)

        for layout, group in groupby(scenarios, lambda scenario: scenario.layout):
            with run_fronts(nginx, traefik, sites, server.url, directory, layout):
                for scenario in group:
                    with (
                        start([sidecar, "login", "--threads=1"], our_port, scenario.setup, scenario.sidecar_flags),
                        start([oauth2_proxy], their_port, scenario.setup, scenario.oauth2_proxy_flags),
                    ):
                        for front in scenario.fronts:
                            ours, theirs = sites[front, our_port], sites[front, their_port]
                            differences += compare(scenario, front, ours, theirs, server.providers)
    if differences:
        raise SystemExit("\n".join(differences))


if __name__ == "__main__":
    main(*sys.argv[1:])
