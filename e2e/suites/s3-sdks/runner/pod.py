"""Runs a sidecar as a policy's `s3` configures it, with an identity whose sessions are short."""

import contextlib
import dataclasses
import http.server
import json
import os
import pathlib
import re
import secrets
import tempfile
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

from bucket import Bucket
from harness import free_port
from processes import running

SESSION_SECONDS = 30
# A problem appears in the sidecar's status within this time.
REPORT_SECONDS = 15
ACCOUNT = "123456789012"
ROLE = f"arn:aws:iam::{ACCOUNT}:role/sdks"
# The paths on the admin port, for the identities whose sessions the sidecar serves.
SESSION_PATHS = {"awsCredentials": "/aws/credentials", "pod-identity": "/aws/pod-identity"}
# What `injectRegionAndKeys` gives a container. No store knows this key.
RANDOM_KEY = {"AWS_ACCESS_KEY_ID": secrets.token_hex(10), "AWS_SECRET_ACCESS_KEY": secrets.token_hex(20)}
NewSession = Callable[[], Bucket]


class Issuer(http.server.ThreadingHTTPServer):
    """Stands for STS and for the Pod Identity agent, for callers that have its token."""

    def __init__(self, new_session: NewSession) -> None:
        super().__init__(("127.0.0.1", 0), IssuerHandler)
        self.new_session = new_session
        self.token = secrets.token_hex()
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.sessions: list[Bucket] = []

    def issue(self, token_field: str) -> dict[str, str]:
        session = self.new_session()
        self.sessions.append(session)
        return {
            "AccessKeyId": session.access_key,
            "SecretAccessKey": session.secret_key,
            token_field: session.session_token or "",
            "Expiration": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + SESSION_SECONDS)),
        }


class IssuerHandler(http.server.BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        if self.headers["Authorization"] != self.server.token:
            return self.send_error(403)
        return self.answer(json.dumps(self.server.issue("Token") | {"AccountId": ACCOUNT}))

    def do_POST(self) -> None:
        form = dict(urllib.parse.parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        action = form["Action"]
        if action == "GetCallerIdentity":
            result = f"<Arn>arn:aws:sts::{ACCOUNT}:assumed-role/sdks/{secrets.token_hex(4)}</Arn>"
        elif form.get("WebIdentityToken") == self.server.token:
            fields = "".join(f"<{name}>{value}</{name}>" for name, value in self.server.issue("SessionToken").items())
            # MinIO leaves the ARN empty.
            result = f"<Credentials>{fields}</Credentials><AssumedRoleUser><Arn/></AssumedRoleUser>"
        else:
            return self.send_error(403)
        return self.answer(f"<{action}Response><{action}Result>{result}</{action}Result></{action}Response>")

    def answer(self, body: str) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: Any) -> None:
        pass


@dataclasses.dataclass
class Pod:
    new_session: NewSession
    region: str
    endpoint: str
    admin_url: str
    sessions: list[Bucket]
    certificate_directory: str
    # The URL and the token's file with which clients get the sidecar's sessions, if it serves them.
    served: tuple[str, str] | None

    def client_environment(self, credentials: dict[str, str] | None = None) -> dict[str, str]:
        """Return a container's variables. By default, it has the pod's identity."""
        variables = endpoint_variables(self.endpoint, self.region)
        if credentials or not self.served:
            return variables | (credentials or key_variables(self.new_session()))
        url, token_file = self.served
        return variables | {
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": url,
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": token_file,
        }

    def client_session(self) -> Bucket:
        """Return the bucket as an SDK in the pod sees it now."""
        bucket = dataclasses.replace(self.new_session(), endpoint=self.endpoint, region=self.region)
        if not self.served:
            return bucket
        url, token_file = self.served
        request = urllib.request.Request(url, headers={"Authorization": pathlib.Path(token_file).read_text()})
        with urllib.request.urlopen(request) as response:
            keys = json.load(response)
        return dataclasses.replace(
            bucket, access_key=keys["AccessKeyId"], secret_key=keys["SecretAccessKey"], session_token=keys["Token"]
        )

    def https_client_environment(self) -> dict[str, str]:
        """Return the variables of a container that asks for the listener's https:// URL."""
        variables = {name: value for name, value in self.client_environment().items() if name != "AWS_CA_BUNDLE"}
        endpoint = self.endpoint.replace("http:", "https:")
        return variables | {"AWS_ENDPOINT_URL_S3": endpoint, "SSL_CERT_DIR": self.certificate_directory}

    def request_count(self) -> int:
        with urllib.request.urlopen(f"{self.admin_url}/metrics") as response:
            return sum(map(int, re.findall(rb"^sidecar_http_outcomes_total\S* (\d+)", response.read(), re.MULTILINE)))

    def reports_conflict(self) -> bool:
        deadline = time.monotonic() + REPORT_SECONDS
        while time.monotonic() < deadline:
            with contextlib.suppress(OSError), urllib.request.urlopen(f"{self.admin_url}/status") as response:
                if b"S3ClientConflict" in response.read():
                    return True
            time.sleep(0.2)
        return False


def client_environment(bucket: Bucket) -> dict[str, str]:
    return endpoint_variables(bucket.endpoint, bucket.region) | key_variables(bucket)


def endpoint_variables(endpoint: str, region: str) -> dict[str, str]:
    variables = {"AWS_REGION": region, "AWS_DEFAULT_REGION": region, "LC_ALL": "C.UTF-8"}
    return base_environment() | variables | {"AWS_ENDPOINT_URL_S3": endpoint}


def base_environment() -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if name == "AWS_CA_BUNDLE" or name[:4] != "AWS_"}
    return kept | {
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    }


def key_variables(bucket: Bucket) -> dict[str, str]:
    token = {"AWS_SESSION_TOKEN": bucket.session_token} if bucket.session_token else {}
    return {"AWS_ACCESS_KEY_ID": bucket.access_key, "AWS_SECRET_ACCESS_KEY": bucket.secret_key, **token}


def site_for(endpoint: str, region: str, identity: str) -> dict[str, Any]:
    url = urllib.parse.urlsplit(endpoint)
    port = url.port or (443 if url.scheme == "https" else 80)
    is_address = re.fullmatch(r"[\d.]+", url.hostname or "")
    backend = {"addresses": [f"{url.hostname}:{port}"]} if is_address else {"dns": {"host": url.hostname, "port": port}}
    signing = {"region": region, "asPod": identity != "default-chain", "unsignedPayload": url.scheme == "http"}
    if identity == "irsa":
        signing["anySessionActsAsPod"] = True
    site = {"name": "main", "backends": [backend], "host": url.netloc, "awsSigv4": signing}
    return site | ({"tls": {}} if url.scheme == "https" else {})


@contextlib.contextmanager
def running_pod(program: str, new_session: NewSession, identity: str, endpoint: str, region: str) -> Iterator[Pod]:
    with tempfile.TemporaryDirectory() as directory, Issuer(new_session) as issuer, contextlib.ExitStack() as stack:
        threading.Thread(target=issuer.serve_forever, daemon=True).start()
        stack.callback(issuer.shutdown)
        token = f"{directory}/token"
        pathlib.Path(token).write_text(issuer.token)
        port = free_port()
        cache = {
            "local": {"directory": f"{directory}/cache", "capacity": "1Gi"},
            "revalidateAfter": "1h",
            "immutable": ["*.parquet"],
        }
        site = site_for(endpoint, region, identity)
        config: dict[str, Any] = {"http": [{"name": "s3", "port": port, "sites": [site], "cache": cache}]}
        environment = base_environment() | {"AWS_ENDPOINT_URL_STS": issuer.url}
        environment |= {name.replace("AWS_", "SIDECAR_S3_"): value for name, value in RANDOM_KEY.items()}
        if identity == "irsa":
            environment.update(AWS_ROLE_ARN=ROLE, AWS_WEB_IDENTITY_TOKEN_FILE=token)
        elif identity in ("pod-identity", "default-chain"):
            environment.update(
                AWS_CONTAINER_CREDENTIALS_FULL_URI=issuer.url, AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=token
            )
        elif identity == "awsCredentials":
            config[identity] = {
                "roleArn": ROLE,
                "sts": issuer.url,
                "tokenFile": token,
                "authorizationFile": f"{token}.served",
            }
        elif identity == "variables":
            environment.update(key_variables(new_session()))
        pathlib.Path(directory, "sidecar.yaml").write_text(json.dumps(config))
        admin = f"127.0.0.1:{free_port()}"
        command = [program, "run", "--config", f"{directory}/sidecar.yaml", "--admin-address", admin]
        certificates = f"{directory}/certificates"
        command += ["--state-dir", f"{directory}/state", "--s3-cert-dir", certificates]
        stack.enter_context(running(command, f"http://{admin}/ready", environment))
        client_token = f"{token}.served" if identity == "awsCredentials" else token
        served = (f"http://{admin}{SESSION_PATHS[identity]}", client_token) if identity in SESSION_PATHS else None
        listener = f"http://127.0.0.1:{port}"
        yield Pod(new_session, region, listener, f"http://{admin}", issuer.sessions, certificates, served)
