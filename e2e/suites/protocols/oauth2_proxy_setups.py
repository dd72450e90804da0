"""The configurations that oauth2_proxy_providers.py runs: those of oauth2-proxy's Helm chart, of Kubeflow and of each
provider page in oauth2-proxy's documentation, and further ones for flags that change access or headers.

Placeholders are filled in. $SERVER is the loopback server, $DIR holds the files, and $FREE_PORT is an unused port.
"""

from dataclasses import dataclass, field


@dataclass
class Probe:
    """A request whose outcome must be the same. `user` names a session, and `token` the claims of a bearer token."""

    path: str
    status: int
    user: str = ""
    headers: dict[str, str] = field(default_factory=dict)
    token: dict[str, object] | None = None
    method: str = "GET"


@dataclass
class Setup:
    name: str
    # The users who can log in.
    admitted: str
    flags: str = ""
    config: str = ""
    environment: dict[str, str] = field(default_factory=dict)
    issuer: str = ""
    dialect: str = ""
    probes: list[Probe] = field(default_factory=list)
    # Whether to wait for a session refresh, and compare the user again.
    refreshes: bool = False
    # Parameters of the authorization request that differ on purpose.
    differing: tuple[str, ...] = ()
    prefix: str = "/oauth2"
    uses_tls: bool = False


VERIFIED = "ada bob eve"
WITH_EMAIL = "ada bob eve uma"
MEMBERS = "ada eve"

ISSUER = "https://login.example.com"
OIDC = f"--provider=oidc --oidc-issuer-url={ISSUER}"
GOOGLE = {"issuer": "https://accounts.google.com", "dialect": "google"}
DIRECTORY = "--google-admin-email=admin@example.com --google-service-account-json=$DIR/account.json"
DEFAULT_CREDENTIALS = (
    "--google-admin-email=admin@example.com --google-use-application-default-credentials true"
    " --google-group=staff@example.com"
)
PRINCIPAL = "--google-target-principal=directory@example.com"
GITLAB = {"issuer": "https://gitlab.example.com", "dialect": "gitlab"}
GITLAB_FLAGS = "--provider=gitlab --oidc-issuer-url=https://gitlab.example.com"
KEYCLOAK = "https://keycloak.example.com/realms/acme"
KEYCLOAK_FLAGS = f"--provider=keycloak-oidc --oidc-issuer-url={KEYCLOAK} --code-challenge-method=S256"
ENTRA = "https://login.microsoftonline.com/home/v2.0"
ENTRA_CONFIG = f'provider="entra-id"\noidc_issuer_url="{ENTRA}"\n'
DUO = "https://sso-1.sso.duosecurity.com/oidc/app"
CLUSTER = "https://kubernetes.example.com"
JSON = {"Accept": "application/json"}
ROBOT = {"Authorization": "Basic cm9ib3Q6cGFzc3dvcmQ="}

CHART_FLAGS = "--https-address=0.0.0.0:4443 --metrics-address=127.0.0.1:$FREE_PORT"
CHART_CONFIG = 'email_domains = [ "*" ]\nupstreams = [ "file:///dev/null" ]'
SERVICE_VARIABLES = {
    "OAUTH2_PROXY_SERVICE_HOST": "10.96.0.7",
    "OAUTH2_PROXY_SERVICE_PORT": "80",
    "OAUTH2_PROXY_SERVICE_PORT_METRICS": "44180",
    "OAUTH2_PROXY_PORT": "tcp://10.96.0.7:80",
    "OAUTH2_PROXY_PORT_80_TCP_PROTO": "tcp",
}

KUBEFLOW_CONFIG = """
provider = "oidc"
oidc_issuer_url = "$SERVER/issuer/dex"
scope = "profile email groups openid"
email_domains = "*"
insecure_oidc_allow_unverified_email = "true"
upstreams = [ "static://200" ]
skip_auth_routes = [ "^/dex/" ]
api_routes = [ "/api/", "/apis/", "^/ml_metadata" ]
skip_oidc_discovery = true
login_url = "/dex/auth"
redeem_url = "$SERVER/issuer/dex/token"
oidc_jwks_url = "$SERVER/issuer/dex/keys"
skip_provider_button = false
provider_display_name = "Dex"
custom_sign_in_logo = "-"
banner = "-"
footer = "-"
prompt = "none"
set_authorization_header = true
set_xauthrequest = true
cookie_name = "oauth2_proxy_kubeflow"
cookie_expire = "24h"
cookie_refresh = 0
code_challenge_method = "S256"
redirect_url = "/oauth2/callback"
relative_redirect_url = true
"""

DEPLOYMENTS = [
    Setup("chart", VERIFIED, CHART_FLAGS, CHART_CONFIG, SERVICE_VARIABLES, probes=[Probe("/ready", 200)], **GOOGLE),
    Setup("chart-oidc", VERIFIED, f"{CHART_FLAGS} {OIDC}", CHART_CONFIG, SERVICE_VARIABLES, ISSUER),
    Setup(
        "kubeflow",
        WITH_EMAIL,
        config=KUBEFLOW_CONFIG,
        environment=SERVICE_VARIABLES
        | {
            "OAUTH2_PROXY_COOKIE_SECURE": "false",
            "OAUTH2_PROXY_SSL_INSECURE_SKIP_VERIFY": "true",
            "OAUTH2_PROXY_SKIP_JWT_BEARER_TOKENS": "true",
            "OAUTH2_PROXY_EXTRA_JWT_ISSUERS": f"{CLUSTER}={CLUSTER}",
        },
        issuer="$SERVER/issuer/dex",
        probes=[
            Probe("/", 403),
            Probe("/oauth2/sign_in", 200),
            Probe("/dex/auth", 200),
            Probe("/pipeline/apis/v1", 401),
            Probe("/pipeline/apis/v1", 200, "ada"),
            Probe("/apis/v1", 200, token={"iss": CLUSTER, "aud": [CLUSTER], "sub": "system:serviceaccount:a:b"}),
            Probe("/apis/v1", 401, token={"iss": CLUSTER, "aud": "app", "sub": "system:serviceaccount:a:b"}),
            Probe("/apis/v1", 401, token={"iss": ISSUER, "aud": CLUSTER, "sub": "system:serviceaccount:a:b"}),
        ],
    ),
]

PROVIDER_PAGES = [
    Setup("adfs", "ada bob eve nia", f"--provider=adfs --oidc-issuer-url={ISSUER} --resource=urn:app", issuer=ISSUER),
    Setup(
        "azure-v1",
        VERIFIED,
        "--provider=azure --azure-tenant=home --oidc-issuer-url=https://sts.windows.net/home/ --resource=urn:app",
        issuer="https://sts.windows.net/home/",
    ),
    Setup(
        "azure-v2",
        MEMBERS,
        f"--provider=azure --azure-tenant=home --oidc-issuer-url={ENTRA} --azure-graph-group-field=displayName "
        "--allowed-group=Staff",
        issuer=ENTRA,
    ),
    Setup("bitbucket", WITH_EMAIL, "--provider=bitbucket"),
    # Bitbucket has replaced teams with workspaces, which need another scope. oauth2-proxy 7.15.6 does the same.
    Setup("bitbucket-team", "ada eve uma", "--provider=bitbucket --bitbucket-team=acme", differing=("scope",)),
    Setup("bitbucket-repository", "ada eve uma", "--provider=bitbucket --bitbucket-repository=acme/site"),
    Setup(
        "cidaas",
        MEMBERS,
        f"--provider=cidaas --oidc-issuer-url={ISSUER} --allowed-group=staff:r",
        issuer=ISSUER,
        dialect="cidaas",
    ),
    Setup(
        "cisco-duo",
        VERIFIED,
        config=f"""
            provider = "oidc"
            provider_display_name = "Duo SSO"
            scope = "openid email profile"
            pass_access_token = true
            code_challenge_method = "S256"
            oidc_issuer_url = "{DUO}"
            oidc_jwks_url = "{DUO}/jwks"
            validate_url = "{DUO}/token_introspection"
            profile_url = "{DUO}/userinfo"
            redeem_url = "{DUO}/token"
        """,
        issuer=DUO,
        probes=[Probe("/", 200, "ada")],
    ),
    Setup("digitalocean", WITH_EMAIL, "--provider=digitalocean"),
    Setup("entra", VERIFIED, config=ENTRA_CONFIG + 'scope="openid"', issuer=ENTRA),
    Setup("entra-groups", MEMBERS, "--scope=openid --allowed-group=staff", ENTRA_CONFIG, issuer=ENTRA, dialect="entra"),
    Setup(
        "entra-federated-overage",
        MEMBERS,
        config=ENTRA_CONFIG + 'scope="openid User.Read"\nallowed_groups=["staff"]\nentra_id_federated_token_auth=true',
        environment={"AZURE_FEDERATED_TOKEN_FILE": "$DIR/federated", "OAUTH2_PROXY_CLIENT_SECRET": ""},
        issuer=ENTRA.replace("home", "common"),
        dialect="entra-overage",
        flags=f"--oidc-issuer-url={ENTRA.replace('home', 'common')} --insecure-oidc-skip-issuer-verification",
    ),
    Setup(
        "entra-multi-tenant",
        MEMBERS,
        config="""
            provider="entra-id"
            oidc_issuer_url="https://login.microsoftonline.com/common/v2.0"
            insecure_oidc_skip_issuer_verification=true
            scope="openid profile email User.Read"
            entra_id_allowed_tenants=["9188040d-6c67-4c5b-b112-36a304b66dad","home"]
            email_domains="*"
        """,
        issuer="https://login.microsoftonline.com/common/v2.0",
        dialect="entra",
    ),
    Setup("facebook", WITH_EMAIL, "--provider=facebook"),
    Setup(
        "gitea",
        MEMBERS,
        "--provider=github --provider-display-name=Gitea --redirect-url=https://app.example.com/oauth2/callback "
        "--login-url=https://gitea.example.com/login/oauth/authorize "
        "--redeem-url=https://gitea.example.com/login/oauth/access_token "
        "--validate-url=https://gitea.example.com/api/v1/user/emails --github-org=acme --github-team=dev",
    ),
    Setup("github", VERIFIED, "--provider=github --cookie-refresh=1s", refreshes=True),
    Setup("github-org", MEMBERS, "--provider=github --github-org=acme"),
    Setup("github-team", "", "--provider=github --github-org=acme --github-team=ops,qa"),
    Setup("github-teams", MEMBERS, "--provider=github --github-org= --github-team=other:ops,acme:dev"),
    Setup("github-repo", MEMBERS, "--provider=github --github-repo=acme/site"),
    Setup("github-token", MEMBERS, "--provider=github --github-repo=acme/site --github-token=admin-token"),
    Setup("github-user", "bob", "--provider=github --github-user=bob"),
    Setup(
        "github-enterprise",
        VERIFIED,
        "--provider=github --github-org=acme --github-user=bob --login-url=https://git.example.com/login/oauth/authorize "
        "--redeem-url=https://git.example.com/login/oauth/access_token --validate-url=https://git.example.com/api/v3",
    ),
    Setup("gitlab-group", MEMBERS, f"{GITLAB_FLAGS} --gitlab-group=staff,other", **GITLAB),
    Setup("gitlab-project", MEMBERS, f"{GITLAB_FLAGS} --gitlab-project=acme/site=30", **GITLAB),
    Setup("google", "ada bob", "--email-domain=example.com --cookie-refresh=1s", refreshes=True, **GOOGLE),
    Setup("google-group", MEMBERS, f"{DIRECTORY} --google-group=staff@example.com", **GOOGLE),
    Setup("google-directory", VERIFIED, f"{DIRECTORY} --google-use-organization-id=true", **GOOGLE),
    *(
        Setup(name, MEMBERS, f"{DEFAULT_CREDENTIALS} {flags}", "", environment, GOOGLE["issuer"], GOOGLE["dialect"])
        for name, flags, environment in [
            ("google-workload-identity", "", {}),
            ("google-default-key", "", {"GOOGLE_APPLICATION_CREDENTIALS": "$DIR/account.json"}),
            ("google-federation", PRINCIPAL, {"GOOGLE_APPLICATION_CREDENTIALS": "$DIR/federation.json"}),
            ("google-gcloud", PRINCIPAL, {"HOME": "$DIR"}),
        ]
    ),
    Setup(
        "keycloak",
        "ada eve uma",
        f"--provider=keycloak --keycloak-group=staff --login-url={KEYCLOAK}/auth --redeem-url={KEYCLOAK}/token "
        f"--profile-url={KEYCLOAK}/userinfo --validate-url={KEYCLOAK}/userinfo",
        dialect="keycloak",
    ),
    Setup(
        "keycloak-oidc",
        "ada",
        f"{KEYCLOAK_FLAGS} --email-domain=example.com --allowed-role=app:admin --allowed-group=/other "
        "--redirect-url=https://app.example.com/oauth2/callback --cookie-refresh=1s",
        issuer=KEYCLOAK,
        refreshes=True,
    ),
    Setup("linkedin", WITH_EMAIL, "--provider=linkedin"),
    Setup(
        "login-gov",
        "ada bob",
        "--provider login.gov --redirect-url=http://localhost:4180/oauth2/callback --cookie-secure=false "
        "--oidc-issuer-url=https://idp.int.identitysandbox.gov/ --email-domain=example.com --cookie-domain=localhost "
        "--pubjwk-url=https://idp.int.identitysandbox.gov/api/openid_connect/certs --jwt-key-file=$DIR/key.pem "
        "--profile-url=https://idp.int.identitysandbox.gov/api/openid_connect/userinfo",
        environment={"OAUTH2_PROXY_CLIENT_SECRET": ""},
        issuer="https://idp.int.identitysandbox.gov/",
    ),
    Setup(
        "nextcloud",
        WITH_EMAIL,
        "--provider nextcloud --login-url=https://cloud.example.com/index.php/apps/oauth2/authorize "
        "--redeem-url=https://cloud.example.com/index.php/apps/oauth2/api/v1/token "
        "--validate-url=https://cloud.example.com/ocs/v2.php/cloud/user?format=json",
    ),
    Setup(
        "oidc-dex",
        "eve",
        "--provider oidc --provider-display-name Dex --redirect-url http://127.0.0.1:4180/oauth2/callback "
        "--oidc-issuer-url $SERVER/issuer/dex --cookie-secure=false --email-domain elsewhere.test",
        issuer="$SERVER/issuer/dex",
    ),
    Setup(
        "oidc-dex-files",
        VERIFIED,
        "--provider oidc --oidc-issuer-url $SERVER/issuer/dex --upstream file://$DIR/#/static/ "
        "--skip-provider-button=false",
        issuer="$SERVER/issuer/dex",
        probes=[
            Probe("/static/emails", 403),
            Probe("/static/emails", 200, "ada"),
            Probe("/static/emails", 206, "ada", {"Range": "bytes=2-6"}),
            Probe("/static/missing", 404, "ada"),
            Probe("/static", 301, "ada"),
            Probe("/emails", 404, "ada"),
        ],
    ),
    Setup(
        "oidc-okta",
        "ada bob",
        config="""
            provider = "oidc"
            redirect_url = "https://app.example.com/oauth2/callback"
            oidc_issuer_url = "https://corp.okta.com/oauth2/abCd1234"
            email_domains = ["example.com"]
            pass_access_token = true
            skip_provider_button = true
        """,
        issuer="https://corp.okta.com/oauth2/abCd1234",
    ),
    Setup("sourcehut", WITH_EMAIL, "--provider=sourcehut"),
]

FLAGS = [
    Setup("allowed-group", MEMBERS, f"{OIDC} --allowed-group=staff --acr-values=mfa --prompt=login", issuer=ISSUER),
    Setup(
        "claims",
        "ada eve uma nia",
        f"{OIDC} --oidc-email-claim=upn --oidc-groups-claim=realm.teams --allowed-group=staff "
        "--email-domain=.example.com --proxy-prefix=/login",
        issuer=ISSUER,
        prefix="/login",
    ),
    Setup(
        "emails-file",
        MEMBERS,
        f"{OIDC} --email-domain=elsewhere.test --authenticated-emails-file=$DIR/emails",
        issuer=ISSUER,
    ),
    Setup(
        "exemptions",
        VERIFIED,
        f"{OIDC} --skip-provider-button --skip-auth-route=POST!=^/private --skip-auth-regex=^/open --reverse-proxy "
        "--trusted-ip=192.0.2.0/24 --api-route=^/api --ping-path=/alive --pass-host-header=false",
        issuer=ISSUER,
        probes=[
            Probe("/", 302),
            Probe("/", 401, headers=JSON),
            Probe("/api/a", 401),
            Probe("/open/a", 200),
            Probe("/a", 200, method="POST"),
            Probe("/private", 302, method="POST"),
            Probe("/alive", 200),
            Probe("/ping", 302),
            Probe("/", 200, headers={"X-Real-IP": "192.0.2.1"}),
            Probe("/oauth2/auth", 202, headers={"X-Real-IP": "192.0.2.1"}),
            Probe("/", 302, headers={"X-Real-IP": "198.51.100.1", "X-Forwarded-For": "192.0.2.1"}),
        ],
    ),
    Setup(
        "headers",
        MEMBERS,
        f"{OIDC} --allowed-group=staff --prefer-email-to-user --basic-auth-password=pw --set-basic-auth "
        "--set-xauthrequest --htpasswd-file=$DIR/htpasswd --htpasswd-user-group=staff --force-json-errors",
        issuer=ISSUER,
        probes=[Probe("/", 200, "ada"), Probe("/", 200, headers=ROBOT), Probe("/", 401)],
    ),
    Setup(
        "response-token",
        VERIFIED,
        f"{OIDC} --set-authorization-header --pass-authorization-header --pass-user-headers=false"
        " --pass-basic-auth=false",
        issuer=ISSUER,
        probes=[Probe("/", 200, "ada")],
    ),
    Setup(
        "bearer",
        MEMBERS,
        f"{KEYCLOAK_FLAGS} --allowed-role=admin --skip-jwt-bearer-tokens --oidc-extra-audience=api "
        "--bearer-token-login-fallback=false",
        issuer=KEYCLOAK,
        probes=[
            Probe("/", 200, token={"iss": KEYCLOAK, "aud": "api", "sub": "ci", "realm_access": {"roles": ["admin"]}}),
            Probe("/", 403, token={"iss": KEYCLOAK, "aud": "api", "sub": "ci"}),
            Probe("/", 403, token={"iss": KEYCLOAK, "aud": "other", "sub": "ci", "realm_access": {"roles": ["admin"]}}),
        ],
    ),
]

SETUPS = DEPLOYMENTS + PROVIDER_PAGES + FLAGS
