"""Tests the settings of `sidecar login`, and its sessions in cookies and in real Redis servers.

Usage: oauth2_proxy_sessions.py SIDECAR OAUTH2_PROXY PORT,PORT... [TEST...]
"""

import contextlib
import json
import signal
import subprocess
import sys
import tempfile
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from oauth2_proxy_fronts import SITE, Visitor, serve
from oauth2_proxy_providers import TIMEOUT_SECONDS, Browser, run, wait_until
from oauth2_proxy_setups import ISSUER, JSON, OIDC, Setup
from simulated_providers import CLIENT_ID, Json, Providers, Request, Server, User, claims_of, decode

SIDECAR, OAUTH2_PROXY, PORTS, *TESTS = sys.argv[1:]
LOGIN = (SIDECAR, "login", "--threads=2")
PASSWORD = "hunter2"
TOKENS = "--pass-access-token --pass-authorization-header"
REDIS = "--session-store-type=redis"
# The sidecar set this cookie before it could compress sessions. Its clock was in 2100, so it does not expire.
UNCOMPRESSED_COOKIE = (
    "1zkq98BJiaIrBw8a8qfaRuKuJDPyEptcGz7G7_wSzhwNJOUX1lVoe5XaE7XN-5G0NCnW7Iv9jey84tKI985JbsNFb15aFNeDFlrA2JQzkrTAFi"
    "bDTOf1rFgE0NSsqaaCYg73DIhooqswrZ6CKz_EdCqJe3E3gSRHeGW5TnK-txCeceIG-wKRHzINxP9ZxaJj_BPBbtNoYaOskKNWPDgr2eG3D87T"
    "3lJz4NkOWX-ijae7s6A"
)


class Issuer(Providers):
    """Puts `groups` into both tokens, and accepts each refresh token only once."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.groups: list[str] = []
        self.is_client_public = False
        self.has_logout = False
        self.redeemed: list[str] = []
        self.may_refresh = threading.Event()
        self.may_refresh.set()

    def id_claims(self, user: User, scopes: list[str]) -> Json:
        return super().id_claims(user, scopes) | {"groups": self.groups}

    def access_token(self, user: User, issuer: str) -> str:
        return self.sign(self.id_claims(user, []))

    def discovery(self, request: Request) -> Json:
        logout = {"end_session_endpoint": f"{ISSUER}/logout"} if self.has_logout else {}
        return super().discovery(request) | logout

    def is_client(self, request: Request) -> bool:
        if self.is_client_public:
            return request.form.get("client_id") == CLIENT_ID and "client_secret" not in request.form
        return super().is_client(request)

    def issue_tokens(self, request: Request) -> tuple[int, Any]:
        if (token := request.form.get("refresh_token")) and self.is_client(request):
            self.redeemed.append(token)
            self.may_refresh.wait(TIMEOUT_SECONDS)
            if self.redeemed.count(token) > 1:
                return 400, {"error": "invalid_grant"}
            request.form["refresh_token"] = self.authorize(*self.grants[int(token)])
        return super().issue_tokens(request)


def status(browser: Browser, path: str = "/") -> int:
    return browser.send(path, JSON)[0].status


def copy_of(browser: Browser, port: int) -> Browser:
    copy = Browser(port)
    copy.cookies = dict(browser.cookies)
    return copy


class LoginTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.issuer = Issuer(self.directory)
        self.server = Server(self.issuer)
        self.ports = [int(port) for port in PORTS.split(",")]
        self.redis_servers: dict[int, subprocess.Popen[bytes]] = {}

    def running(
        self, port: int, flags: str, command: tuple[str, ...] = LOGIN
    ) -> contextlib.AbstractContextManager[object]:
        setup = Setup(flags, "", f"{OIDC} --cookie-secure=false {flags}", issuer=ISSUER)
        return run(list(command), [port, 0], setup, self.server, self.directory)

    def start(self, flags: str, command: tuple[str, ...] = LOGIN) -> int:
        port = self.ports.pop()
        self.enterContext(self.running(port, flags, command))
        return port

    def log_in(self, port: int, path: str = "/") -> Visitor:
        visitor = Visitor(port, self.issuer)
        self.assertIn("sees", visitor.open(SITE + path), self.log(port))
        return visitor

    def log(self, port: int) -> str:
        return (self.directory / f"{port}.log").read_text()

    def wait_for_log(self, port: int, text: str) -> None:
        wait_until(lambda: text in self.log(port), f"{text!r} in the log")

    def assert_tokens_arrive(self, browser: Browser) -> None:
        seen = json.loads(browser.send("/")[1])["echo"]
        self.assertEqual(seen["x-forwarded-groups"].split(","), self.issuer.groups)
        for token in (seen["x-forwarded-access-token"], seen["authorization"].removeprefix("Bearer ")):
            self.assertTrue(self.issuer.is_signed(token))
            self.assertEqual(claims_of(token)["groups"], self.issuer.groups)


class Settings(LoginTest):
    def test_accepts_values_that_oauth2_proxy_ignores(self) -> None:
        ignored = [
            "--whitelist-domain=*",
            "--whitelist-domain=https://a.test",
            "--cookie-domain=*",
            "--cookie-domain=*.example.com",
            "--cookie-path=app",
        ]
        flags = " ".join(ignored) + " --upstream=$SERVER/app/#/ --cookie-csrf-per-request-limit=1000"
        port = self.start(flags)
        for program in (port, self.start(flags, (OAUTH2_PROXY,))):
            visitor = self.log_in(program, "/app/a")
            self.assertEqual(status(visitor, "/other"), 404)
            response, _ = visitor.send("/oauth2/sign_out?rd=https://a.test/")
            self.assertEqual(response.headers["Location"], "/")
            self.assertNotIn("Domain", response.headers["Set-Cookie"])
        for flag in ignored:
            self.wait_for_log(port, f"ignoring {flag.replace('=', ' ')}:")

    def test_public_client_with_binary_cookie_secret(self) -> None:
        self.issuer.is_client_public = True
        (self.directory / "raw").write_bytes(b"\xff\n " + bytes(range(200, 229)))
        flags = "--client-secret= --client-secret-file=/dev/null --code-challenge-method=S256"
        flags += " --cookie-secret= --cookie-secret-file=$DIR/raw"
        self.log_in(self.start(flags, (OAUTH2_PROXY,)))
        self.log_in(self.start(flags))

    def test_warns_about_skip_routes_in_subrequests(self) -> None:
        flags = "--reverse-proxy --skip-auth-route=^/hook"
        self.wait_for_log(self.start(f"{flags} --upstream=static://202"), "--trust-forwarded-uri")
        port = self.start(flags)
        self.assertEqual(Browser(port).send("/oauth2/auth", {"X-Forwarded-Uri": "/hook"})[0].status, 401)
        self.wait_for_log(port, "--trust-forwarded-uri")

    def test_forwarded_uri_exempts_only_subrequests_of_trusted_proxies(self) -> None:
        flags = "--reverse-proxy --skip-auth-route=^/hook --trust-forwarded-uri"
        port = self.start(flags)
        untrusting = self.start(f"{flags} --trusted-proxy-ip=192.0.2.1")
        for target, path, expected in [
            (port, "/oauth2/auth", 202),
            (port, "/", 302),
            (untrusting, "/oauth2/auth", 401),
        ]:
            self.assertEqual(Browser(target).send(path, {"X-Forwarded-Uri": "/hook"})[0].status, expected)

    def test_limits_config_size(self) -> None:
        (self.directory / "large").write_text("#" * (2**20 + 1))
        self.assertRaisesRegex(
            AssertionError, "--config: .* has more than 1048576 bytes", self.start, "--config=$DIR/large"
        )

    def test_static_upstream_needs_no_backend(self) -> None:
        port = self.start("--upstream=static://202")
        self.assertEqual(Visitor(port, self.issuer).open(SITE), {"stopped": 202})
        self.wait_for_log(port, "id-ada")
        self.assertNotIn("no live backend", self.log(port))

    def test_invalid_store_settings_prevent_startup(self) -> None:
        (self.directory / "list").write_text(f'redis_password = ["{PASSWORD}", "b"]')
        sentinel = f"{REDIS} --redis-use-sentinel --redis-sentinel-connection-urls=redis://127.0.0.1:$FREE_PORT"
        for flags, message in [
            ("--config=$DIR/list", "redis_password supports only one value"),
            ("--session-store-type=memory", "'memory' for '--session-store-type"),
            ("--redis-use-cluster=maybe", "'maybe' for '--redis-use-cluster"),
            (f"--redis-password={PASSWORD}", "--session-store-type: required"),
            (f'--redis-cluster-connection-urls="{PASSWORD}', "--redis-cluster-connection-urls: "),
            (REDIS, "--redis-connection-url: required"),
            (
                f"{REDIS} --redis-connection-url=http://:{PASSWORD}@127.0.0.1",
                "--redis-connection-url: a Redis URL is invalid",
            ),
            (sentinel, "--redis-sentinel-master-name: required"),
            (f"{sentinel} --redis-sentinel-master-name=a --redis-use-cluster", "--redis-use-cluster: "),
            (f"{sentinel} --redis-sentinel-master-name=a --redis-ca-path=$DIR/none", "--redis-ca-path: "),
        ]:
            with self.subTest(flags):
                with self.assertRaises(AssertionError) as refusal:
                    self.enterContext(self.running(self.ports[-1], flags))
                _, _, output = str(refusal.exception).partition(" exited: ")
                self.assertIn(message, output)
                self.assertNotIn(PASSWORD, output)


class Cookies(LoginTest):
    def test_large_session_is_smaller_than_in_oauth2_proxy(self) -> None:
        ports = [self.start(TOKENS), self.start(TOKENS, (OAUTH2_PROXY,))]
        for count in (200, 400):
            self.issuer.groups = [str(uuid.uuid4()) for _ in range(count)]
            visitors = [self.log_in(port) for port in ports]
            self.assert_tokens_arrive(visitors[0])
            ours, theirs = (len(str(visitor.cookies)) for visitor in visitors)
            self.assertLess(ours, theirs)

    def test_session_that_fits_without_logout_hint_is_not_compressed(self) -> None:
        """Replicas of earlier releases read only uncompressed sessions."""
        group = "a" * 2000
        self.issuer.groups = [group]
        self.issuer.has_logout = True
        visitor = self.log_in(self.start(""))
        self.assertIn(len(visitor.cookies["_oauth2_proxy"]), range(len(group), 3400))

    def test_uncompressed_cookie_stays_valid(self) -> None:
        for flags in ("", f"{REDIS} --redis-connection-url=redis://127.0.0.1:{self.ports.pop()}"):
            browser = Browser(self.start(flags))
            browser.cookies = {"_oauth2_proxy": UNCOMPRESSED_COOKIE}
            self.assertEqual(json.loads(browser.send("/oauth2/userinfo")[1])["user"], "id-ada")


class Redis(LoginTest):
    def start_redis(self, *lines: str, port: int = 0, mode: tuple[str, ...] = ()) -> int:
        port = port or self.ports.pop()
        common = [f"port {port}", "bind 127.0.0.1", f"unixsocket {port}.sock", f"requirepass {PASSWORD}"]
        data = [] if mode else [f"dbfilename {port}.rdb", f"masterauth {PASSWORD}", "repl-diskless-sync-delay 0"]
        config = self.directory / f"{port}.conf"
        config.write_text("\n".join([*common, *data, *lines]).replace("$PORT", str(port)) + "\n")
        self.redis_servers[port] = self.enterContext(serve(["redis-server", str(config), *mode], port, self.directory))
        wait_until(lambda: self.redis(port, "PING") == "PONG", "Redis to start")
        return port

    def redis(self, port: int, command: str) -> str:
        arguments = ["redis-cli", "-s", f"{port}.sock", "-a", PASSWORD, *command.split()]
        return subprocess.run(
            arguments, check=False, cwd=self.directory, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
        ).stdout.strip()

    def start_with(self, redis: int, flags: str = "") -> int:
        return self.start(f"{REDIS} --redis-connection-url=redis://:{PASSWORD}@localhost:{redis} {flags}")

    def tls_settings(self) -> list[str]:
        command = "openssl req -x509 -key key.pem -CA redis-ca.pem -CAkey key.pem -subj /CN=redis -out redis.pem"
        command += " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        for line in ("openssl req -x509 -key key.pem -subj /CN=redis-ca -out redis-ca.pem", command):
            subprocess.run(line.split(), cwd=self.directory, check=True, capture_output=True)
        files = ["tls-cert-file redis.pem", "tls-key-file key.pem", "tls-ca-cert-file redis-ca.pem"]
        return ["port 0", "tls-port $PORT", "tls-auth-clients no", "tls-replication yes", *files]

    def test_replicas_share_encrypted_sessions_until_sign_out(self) -> None:
        redis = self.start_redis()
        first, second = (self.start_with(redis, f"{TOKENS} --cookie-expire=1h") for _ in range(2))
        self.issuer.groups = [str(uuid.uuid4()) for _ in range(400)]
        visitor = self.log_in(first)
        replaced = copy_of(visitor, second)
        visitor.open(f"{SITE}/oauth2/start")
        self.assertEqual(status(replaced), 401)
        self.assertLess(len(str(visitor.cookies)), 200)
        copy = copy_of(visitor, second)
        self.assert_tokens_arrive(copy)
        [key] = self.redis(redis, "KEYS *").split()
        self.assertIn(int(self.redis(redis, f"TTL {key}")), range(3000, 3601))
        value = self.redis(redis, f"GET {key}")
        self.assertNotIn(b"id-ada", value.encode() + decode(value))
        other = self.log_in(first)
        [other_key] = set(self.redis(redis, "KEYS *").split()) - {key}
        self.redis(redis, f"SET {other_key} {value}")
        self.assertEqual(status(other), 401, "a value must open only with its own ticket")
        response, _ = self.log_in(self.start_with(redis, "--whitelist-domain=a.test")).send(
            "/oauth2/sign_out?rd=https://a.test/{id_token}"
        )
        self.assertTrue(self.issuer.is_signed(response.headers["Location"].removeprefix("https://a.test/")))
        self.assertEqual(status(visitor, "/oauth2/sign_out"), 302)
        self.assertEqual((status(copy), self.redis(redis, "KEYS *")), (401, other_key))

    def test_replicas_refresh_once(self) -> None:
        redis = self.start_redis()
        ports = [self.start_with(redis, "--cookie-refresh=1s") for _ in range(3)]
        visitor = self.log_in(ports[0])
        with ThreadPoolExecutor(9) as pool:

            def has_refreshed_twice() -> bool:
                self.assertEqual(set(pool.map(status, [copy_of(visitor, port) for port in ports * 3])), {200})
                return len(self.issuer.redeemed) >= 2

            wait_until(has_refreshed_twice, "two refreshes")
        self.assertCountEqual(self.issuer.redeemed, set(self.issuer.redeemed))
        self.assertIn("Max-Age=60", visitor.send("/")[0].headers["Set-Cookie"])
        self.issuer.revoked.add("ada")
        wait_until(lambda: status(visitor) == 401, "the revoked session to end")
        wait_until(lambda: not self.redis(redis, "KEYS *"), "the session to be deleted")

    def test_refresh_does_not_undo_sign_out(self) -> None:
        redis = self.start_redis()
        self.issuer.may_refresh.clear()
        visitor = self.log_in(self.start_with(redis, "--cookie-refresh=1s"))
        wait_until(lambda: status(visitor) == 200 and bool(self.issuer.redeemed), "a refresh to start")
        self.assertEqual(status(copy_of(visitor, visitor.port), "/oauth2/sign_out"), 302)
        self.issuer.may_refresh.set()
        wait_until(lambda: not self.redis(redis, "KEYS *.lock"), "the refresh to end")
        self.assertEqual(status(visitor), 401)

    def test_sessions_survive_outages(self) -> None:
        redis = self.ports.pop()
        port = self.start_with(redis, "--skip-auth-route=^/public")
        self.assertEqual(Visitor(port, self.issuer).open(SITE), {"stopped": "at the callback"})
        self.start_redis(port=redis)
        wait_until(lambda: status(Browser(port), "/ready") == 200, "readiness")
        visitor = self.log_in(port)
        self.redis(redis, "CLIENT KILL TYPE normal")
        self.assertEqual(status(visitor), 200)
        self.redis_servers[redis].send_signal(signal.SIGSTOP)
        self.assertEqual(status(visitor), 503)
        self.redis_servers[redis].send_signal(signal.SIGCONT)
        wait_until(lambda: status(visitor) == 200, "recovery from a hang")
        self.redis(redis, "SHUTDOWN SAVE")
        self.redis_servers[redis].wait(TIMEOUT_SECONDS)
        expected = {"/": 503, "/oauth2/auth": 503, "/oauth2/sign_out": 503, "/ready": 503, "/ping": 200, "/public": 200}
        self.assertEqual({path: status(copy_of(visitor, port), path) for path in expected}, expected)
        self.start_redis(port=redis)
        wait_until(lambda: status(visitor) == 200, "recovery from a restart")
        self.wait_for_log(port, "Redis is available again")
        self.assertNotIn(PASSWORD, self.log(port))

    def test_tls_and_credentials(self) -> None:
        redis = self.start_redis(*self.tls_settings(), "user app on >other ~* +get +set +del +ping +select")
        url = f"{REDIS} --redis-connection-url=rediss://:wrong@127.0.0.1:{redis}/3"
        user = "--redis-username=app --redis-password=other"
        self.log_in(self.start(f"{url} {user} --redis-ca-path=$DIR/redis-ca.pem"))
        self.log_in(self.start(f"{url} {user} --redis-insecure-skip-tls-verify"))
        self.log_in(self.start(f"{REDIS} {user} --redis-connection-url=unix://$DIR/{redis}.sock?db=3"))
        self.assertEqual(self.redis(redis, "-n 3 DBSIZE"), "3")
        for flags, cause in [(user, "certificate"), ("--redis-insecure-skip-tls-verify", "WRONGPASS")]:
            port = self.start(f"{url} {flags}")
            self.assertEqual(status(Browser(port), "/ready"), 503)
            self.wait_for_log(port, cause)

    def test_follows_sentinel_failover(self) -> None:
        tls = self.tls_settings()
        master = self.start_redis(*tls)
        replica = self.start_redis(*tls, f"replicaof 127.0.0.1 {master}")
        wait_until(lambda: "state=online" in self.redis(master, "INFO replication"), "replication")
        monitor = [f"sentinel monitor main 127.0.0.1 {master} 1", f"sentinel auth-pass main {PASSWORD}"]
        sentinel = self.start_redis(*tls, *monitor, mode=("--sentinel",))
        port = self.start(
            f"{REDIS} --redis-use-sentinel --redis-sentinel-master-name=main --redis-ca-path=$DIR/redis-ca.pem"
            f" --redis-sentinel-connection-urls=rediss://127.0.0.1:{self.ports.pop()},rediss://127.0.0.1:{sentinel}"
            f" --redis-password={PASSWORD} --redis-sentinel-password={PASSWORD}"
        )
        visitor = self.log_in(port)
        wait_until(lambda: self.redis(replica, "DBSIZE") == "1", "the session to replicate")
        wait_until(lambda: self.redis(sentinel, "SENTINEL FAILOVER main") == "OK", "a failover")
        wait_until(lambda: status(visitor) == 200 and "cmd=get" in self.redis(replica, "CLIENT LIST"), "the new master")
        for stopped in (master, sentinel):
            self.redis_servers[stopped].kill()
        self.log_in(port)
        self.assertEqual((status(visitor), self.redis(replica, "DBSIZE")), (200, "2"))

    def test_spreads_sessions_over_cluster(self) -> None:
        settings = [*self.tls_settings(), "tls-cluster yes", "cluster-enabled yes", "cluster-config-file $PORT.nodes"]
        buses = [self.ports.pop(), self.ports.pop()]
        nodes = [self.start_redis(*settings, f"cluster-port {bus}") for bus in buses]
        self.redis(nodes[0], "CLUSTER ADDSLOTSRANGE 0 8191")
        self.redis(nodes[1], "CLUSTER ADDSLOTSRANGE 8192 16383")
        self.redis(nodes[0], f"CLUSTER MEET 127.0.0.1 {nodes[1]} {buses[1]}")
        wait_until(lambda: all("state:ok" in self.redis(node, "CLUSTER INFO") for node in nodes), "the cluster")
        port = self.start(
            f"{REDIS} --redis-use-cluster --redis-password={PASSWORD} --redis-ca-path=$DIR/redis-ca.pem"
            f" --redis-cluster-connection-urls=rediss://127.0.0.1:{self.ports.pop()},rediss://127.0.0.1:{nodes[0]}"
        )
        visitors = []

        def uses_both_nodes() -> bool:
            visitors.append(self.log_in(port))
            return all(self.redis(node, "DBSIZE") != "0" for node in nodes)

        wait_until(uses_both_nodes, "sessions on both nodes")
        for node in nodes:
            self.redis(node, "CLIENT KILL TYPE normal")
        for visitor in visitors:
            self.assertEqual([status(visitor, path) for path in ("/", "/ready", "/oauth2/sign_out")], [200, 200, 302])
        self.assertEqual([self.redis(node, "DBSIZE") for node in nodes], ["0", "0"])


if __name__ == "__main__":
    unittest.main(argv=[sys.argv[0], *TESTS], warnings="ignore")
