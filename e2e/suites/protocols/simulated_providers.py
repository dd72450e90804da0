"""Simulates the identity providers of oauth2-proxy on loopback.

The server is an HTTPS proxy that terminates TLS itself, so programs keep the providers' real URLs and no request leaves
the machine. Over plain HTTP, it also serves an issuer, Google's metadata server and an application that echoes request
headers.
"""

import base64
import contextlib
import functools
import http.server
import json
import re
import ssl
import subprocess
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

import rsa

CLIENT_ID = "app"
CLIENT_SECRET = "secret"
FEDERATED_TOKEN = "federated-token"
GITHUB_ADMIN_TOKEN = "admin-token"
GOOGLE_ACCOUNT = "directory@example.com"
# The response that gives Google's default credentials access to the IAM API.
IAM_TOKEN = {"access_token": "iam", "token_type": "Bearer", "expires_in": 3600}

DOMAINS = [
    "example.com",
    "googleapis.com",
    "google.com",
    "github.com",
    "gitlab.com",
    "bitbucket.org",
    "digitalocean.com",
    "facebook.com",
    "linkedin.com",
    "login.gov",
    "int.identitysandbox.gov",
    "sr.ht",
    "microsoftonline.com",
    "microsoft.com",
    "windows.net",
    "okta.com",
    "sso.duosecurity.com",
]

Json = dict[str, Any]


@dataclass(frozen=True)
class User:
    name: str
    email: str | None
    verified: bool = True
    # A member belongs to every group, organization, team, project and tenant that a configuration requires.
    member: bool = True

    @property
    def groups(self) -> list[str]:
        return ["staff", "all"] if self.member else ["all"]


USERS = {
    user.name: user
    for user in [
        User("ada", "Ada@Example.com"),
        User("bob", "bob@example.com", member=False),
        User("eve", "eve@elsewhere.test"),
        User("uma", "uma@example.com", verified=False),
        User("nia", None),
    ]
}


@dataclass
class Request:
    host: str
    path: str
    query: dict[str, str]
    form: dict[str, str]
    authorization: str
    scheme: str
    body: str


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def decode(text: str) -> bytes:
    return base64.urlsafe_b64decode(text + "==")


def claims_of(token: str) -> Json:
    return json.loads(decode(token.split(".")[1]))


class Providers:
    """The state and the APIs of all providers."""

    def __init__(self, directory: Path) -> None:
        self.key_file = directory / "key.pem"
        self.ca_file = directory / "ca.pem"
        self.certificate_file = directory / "server.pem"
        self.create_certificates()
        self.key = rsa.PrivateKey.load_pkcs1(self.key_file.read_bytes())
        # The issuer of the running configuration, and the provider whose peculiarities its tokens have.
        self.issuer = ""
        self.dialect = ""
        self.grants: list[tuple[User, dict[str, str]]] = []
        self.revoked: set[str] = set()

    def create_certificates(self) -> None:
        def openssl(*arguments: str | Path) -> None:
            subprocess.run(["openssl", *arguments], check=True, capture_output=True)

        openssl("genrsa", "-traditional", "-out", self.key_file, "2048")
        request = ["req", "-x509", "-key", self.key_file, "-days", "2"]
        openssl(*request, "-subj", "/CN=test CA", "-out", self.ca_file)
        names = ",".join(f"DNS:{domain},DNS:*.{domain}" for domain in DOMAINS)
        extensions = ["-addext", f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"]
        signer = ["-CA", self.ca_file, "-CAkey", self.key_file]
        openssl(*request, "-subj", "/CN=providers", *signer, *extensions, "-out", self.certificate_file)

    def sign(self, claims: Json) -> str:
        header = encode(b'{"alg":"RS256","kid":"k"}')
        payload = encode(json.dumps({"exp": int(time.time()) + 3600} | claims).encode())
        # Starting OpenSSL is faster than signing in Python.
        command = ["openssl", "dgst", "-sha256", "-sign", self.key_file]
        return f"{header}.{payload}." + encode(subprocess.check_output(command, input=f"{header}.{payload}".encode()))

    def is_signed(self, token: str) -> bool:
        message, _, signature = token.rpartition(".")
        try:
            rsa.verify(message.encode(), decode(signature), rsa.PublicKey(self.key.n, self.key.e))
        except rsa.VerificationError:
            return False
        return True

    def authorize(self, user: User, query: dict[str, str]) -> str:
        """Logs the user in, and returns the authorization code."""
        self.grants.append((user, query))
        return str(len(self.grants) - 1)

    def id_claims(self, user: User, scopes: list[str]) -> Json:
        claims: Json = {"iss": self.issuer, "aud": CLIENT_ID, "sub": f"id-{user.name}"}
        if user.email:
            claims |= {"email": user.email, "email_verified": user.verified}
        if "groups" in scopes or self.dialect == "entra":
            claims["groups"] = user.groups
        if self.dialect.startswith("entra"):
            tenant = "home" if user.member else "other"
            claims |= {"iss": self.issuer.replace("common", tenant), "tid": tenant}
        if self.dialect == "entra-overage":
            claims["_claim_names"] = {"groups": "src1"}
            claims["_claim_sources"] = {"src1": {"endpoint": "https://graph.windows.net/groups"}}
        return claims | {"upn": f"{user.name}@corp.example.com", "realm": {"teams": user.groups}}

    @functools.cache  # noqa: B019 (there is one instance)
    def access_token(self, user: User, issuer: str) -> str:
        roles = {"roles": ["admin"] if user.member else []}
        identity = {"iss": issuer, "aud": CLIENT_ID, "sub": f"id-{user.name}"}
        return self.sign(identity | {"realm_access": roles, "resource_access": {"app": roles}})

    def is_client(self, request: Request) -> bool:
        if assertion := request.form.get("client_assertion"):
            return assertion == FEDERATED_TOKEN or (
                self.is_signed(assertion) and claims_of(assertion)["iss"] == CLIENT_ID
            )
        # Accepting only the form makes both programs fall back from Basic credentials.
        return (request.form.get("client_id"), request.form.get("client_secret")) == (CLIENT_ID, CLIENT_SECRET)

    def redeem_assertion(self, assertion: str) -> tuple[int, Any]:
        """Serves Google's token endpoint for service accounts."""
        claims = claims_of(assertion)
        if not self.is_signed(assertion) or claims["iss"] != GOOGLE_ACCOUNT:
            return 400, {}
        if claims["scope"].endswith("/cloud-platform") and "sub" not in claims:
            return 200, IAM_TOKEN
        is_delegated = claims["sub"] == "admin@example.com" and claims["aud"] == "https://oauth2.googleapis.com/token"
        return (200, {"access_token": "directory", "token_type": "Bearer"}) if is_delegated else (400, {})

    def iam_api(self, request: Request, token: str) -> tuple[int, Any]:
        """Serves Google's IAM Credentials API."""
        method = request.path.removeprefix(f"/v1/projects/-/serviceAccounts/{GOOGLE_ACCOUNT}:")
        if method == "generateAccessToken" and token == "federated":
            return 200, {"accessToken": IAM_TOKEN["access_token"], "expireTime": "2100-01-01T00:00:00Z"}
        # Google's library signs its own access token if it has a key.
        if method == "signJwt" and (token == IAM_TOKEN["access_token"] or ("." in token and self.is_signed(token))):
            return 200, {"signedJwt": self.sign(json.loads(json.loads(request.body)["payload"]))}
        return 403, {}

    def issue_tokens(self, request: Request) -> tuple[int, Any]:
        form = request.form
        if assertion := form.get("assertion"):
            return self.redeem_assertion(assertion)
        if form.get("subject_token") == FEDERATED_TOKEN and form["audience"] == "pool":
            return 200, IAM_TOKEN | {"access_token": "federated"}
        if form.get("refresh_token") == "gcloud":
            return 200, IAM_TOKEN
        if not self.is_client(request):
            return 401, {"error": "invalid_client"}
        code = form.get("code") or form["refresh_token"]
        user, query = self.grants[int(code)]
        if user.name in self.revoked:
            return 400, {"error": "invalid_grant"}
        nonce = {"nonce": query["nonce"]} if "nonce" in query else {}
        tokens = {
            "token_type": "Bearer",
            "expires_in": 3600,
            "expires_on": str(int(time.time()) + 3600),
            "access_token": self.access_token(user, self.issuer),
            "id_token": self.sign(self.id_claims(user, query.get("scope", "").split()) | nonce),
        }
        is_offline = self.dialect != "google" or query.get("access_type") == "offline"
        return 200, tokens | ({"refresh_token": code} if is_offline else {})

    def discovery(self, request: Request) -> Json:
        issuer = f"{request.scheme}://{request.host}{request.path.removesuffix('/.well-known/openid-configuration')}"
        base = f"{issuer}/oauth" if "gitlab" in issuer else issuer
        is_microsoft = "microsoftonline" in issuer
        return {
            "issuer": self.issuer.replace("common", "{tenantid}") if self.issuer.startswith(issuer) else issuer,
            "authorization_endpoint": f"{base}/authorize",
            "token_endpoint": f"{base}/token",
            "jwks_uri": f"{base}/keys",
            "userinfo_endpoint": "https://graph.microsoft.com/oidc/userinfo" if is_microsoft else f"{base}/userinfo",
            "id_token_signing_alg_values_supported": ["RS256"],
        }

    def respond(self, request: Request) -> tuple[int, Any]:
        path = request.path
        if path.endswith("/openid-configuration"):
            return 200, self.discovery(request)
        if path.endswith(("/keys", "/certs")):
            modulus = encode(self.key.n.to_bytes(256, "big"))
            return 200, {"keys": [{"kty": "RSA", "kid": "k", "use": "sig", "alg": "RS256", "e": "AQAB", "n": modulus}]}
        if "grant_type" in request.form:
            return self.issue_tokens(request)
        token = request.query.get("access_token") or request.authorization.partition(" ")[2]
        if request.host == "iamcredentials.googleapis.com":
            return self.iam_api(request, token)
        if token == "directory":
            return directory_api(request)
        if token == GITHUB_ADMIN_TOKEN:
            return (204, None) if USERS[path.rpartition("/")[2]].member else (404, {})
        user = USERS[claims_of(token)["sub"].removeprefix("id-")] if token else None
        if not user or user.name in self.revoked:
            return 401, {}
        if path.endswith("/userinfo"):
            return 200, self.user_info(user)
        body = user_api(request, user)
        return (404, {}) if body is None else (200, body)

    def user_info(self, user: User) -> Json:
        info: Json = {"sub": f"id-{user.name}", "preferred_username": user.name, "nickname": user.name}
        if user.email:
            info |= {"email": user.email, "email_verified": user.verified}
        if self.dialect == "cidaas":
            return info | {"groups": [{"groupId": group, "roles": ["r"]} for group in user.groups], "roles": ["user"]}
        return info | ({"groups": user.groups} if self.dialect in ("gitlab", "keycloak") else {})


def metadata_api(path: str) -> tuple[int, Any]:
    """Serves the metadata of a Google Cloud workload."""
    name = path.removeprefix("/computeMetadata/v1/instance/service-accounts/default/")
    result = {"email": GOOGLE_ACCOUNT, "token": IAM_TOKEN}.get(name)
    return (200, result) if result else (404, {})


def directory_api(request: Request) -> tuple[int, Any]:
    """Serves Google's Directory API."""
    email = (request.query.get("userKey") or request.path.rpartition("/")[2]).lower()
    user = next(user for user in USERS.values() if (user.email or "").lower() == email)
    if "/hasMember/" in request.path:
        return (200, {"isMember": user.member}) if email.endswith("@example.com") else (400, {"error": {"code": 400}})
    if "/members/" in request.path:
        return 200, {"status": "ACTIVE"}
    if "/users/" in request.path:
        return 200, {"externalIds": [{"type": "organization", "value": f"staff-{user.name}"}]}
    return 200, {"groups": [{"email": f"{group}@example.com"} for group in user.groups]}


def user_api(request: Request, user: User) -> Any:
    """Serves the APIs that describe the user. Returns None for an unknown or hidden resource."""
    path = re.sub(r"^/api/v[13]", "", request.path).rstrip("/")
    email = {"email": user.email} if user.email else {}
    is_gitea = request.host.startswith("gitea")
    organization = {"name": "acme"} if is_gitea else {"login": "acme"}
    is_listed = user.member and request.query.get("page", "1") == "1"
    if path == "/v1.0/me/transitiveMemberOf":
        index = int(request.query.get("skip", 0))
        group = user.groups[::-1][index]
        link = {"@odata.nextLink": f"https://{request.host}{path}?skip={index + 1}"}
        return {"value": [{"id": group, "displayName": group.title()}]} | (link if index + 1 < len(user.groups) else {})
    return {
        "": {},
        "/user": {"login": user.name},
        "/user/emails": [email | {"primary": True, "verified": user.verified}] if email else [],
        "/user/orgs": [organization] if is_listed else [],
        "/user/teams": [{"name": "dev" if is_gitea else "Dev", "slug": "dev", "organization": organization}]
        * is_listed,
        "/repos/acme/site": {"private": False, "permissions": {"pull": True, "push": user.member}},
        "/api/v4/projects/acme/site": {"permissions": {"project_access": {"access_level": 30 if user.member else 10}}},
        "/2.0/user/emails": {"values": [email | {"is_primary": True}] if email else []},
        "/2.0/teams": {"values": [{"username": "acme"}] * user.member},
        "/2.0/user/workspaces": {"values": [{"workspace": {"slug": "acme"}}] * user.member},
        "/2.0/repositories/acme": {"values": [{"full_name": "acme/site"}] * user.member},
        "/v2/account": {"account": email},
        "/v2.5/me": email,
        "/v2/me": {},
        "/v2/emailAddress": {"elements": [{"handle~": {"emailAddress": user.email}}] if email else []},
        "/ocs/v2.php/cloud/user": {"ocs": {"data": email | {"id": user.name, "groups": user.groups}}},
        "/query": {"data": {"me": email | {"username": user.name}}},
        "/profile": {},
        "/oauth2/v1/tokeninfo": {},
    }.get(path)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1
    server: Server

    def do_CONNECT(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.flush()
        self.close_connection = True
        # A client may close an idle connection at any time.
        with contextlib.suppress(OSError), self.server.tls.wrap_socket(self.connection, server_side=True) as stream:
            Handler(stream, self.client_address, self.server)

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        url = urlsplit(self.path)
        scheme = "https" if isinstance(self.connection, ssl.SSLSocket) else "http"
        result: Any
        if url.path.startswith("/computeMetadata/"):
            status, result = metadata_api(url.path) if self.headers["Metadata-Flavor"] == "Google" else (403, {})
        elif scheme == "http" and not url.path.startswith("/issuer/"):
            status, result = 200, {"echo": {name.lower(): value for name, value in self.headers.items()}}
        else:
            query, form = dict(parse_qsl(url.query)), dict(parse_qsl(body))
            authorization = self.headers["Authorization"] or ""
            request = Request(self.headers["Host"], unquote(url.path), query, form, authorization, scheme, body)
            status, result = self.server.providers.respond(request)
        content = b"" if result is None else (result if isinstance(result, str) else json.dumps(result)).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_POST = do_OPTIONS = do_GET

    def log_message(self, *arguments: object) -> None:
        pass


class Server(http.server.ThreadingHTTPServer):
    def __init__(self, providers: Providers) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.providers = providers
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(providers.certificate_file, providers.key_file)
        threading.Thread(target=self.serve_forever, daemon=True).start()
