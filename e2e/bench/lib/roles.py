"""Gives each pod its own session from MinIO's STS, as IRSA does on EKS."""

import base64
import collections
import hashlib
import http.server
import json
import pathlib
import re
import subprocess
import threading
import time
import urllib.parse
import urllib.request
import uuid

from botocore.auth import S3SigV4Auth  # type: ignore[import-not-found]
from botocore.awsrequest import AWSRequest  # type: ignore[import-not-found]
from botocore.credentials import Credentials  # type: ignore[import-not-found]
from queries import PASSWORD, REGION, TIMEOUT_SECONDS, USER

# Each role has the built-in policy of the same name.
READER = "readonly"
WRITER = "writeonly"
# MinIO's sessions last at least 15 minutes. Pods are told of this lifetime instead, so that they renew during a job.
SESSION_SECONDS = 20


class Issuer(http.server.ThreadingHTTPServer):
    """An OpenID provider for MinIO, which also relays the pods' requests to its STS."""

    def __init__(self, directory: str, minio_port: int) -> None:
        super().__init__(("127.0.0.1", 0), IssuerHandler)
        self.directory = directory
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.minio_url = f"http://127.0.0.1:{minio_port}"
        self.session_counts: collections.Counter[str] = collections.Counter()
        self.openssl("genrsa -out issuer.key 2048")
        self.modulus = bytes.fromhex(self.openssl("rsa -in issuer.key -noout -modulus").decode().split("=")[1])
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def openssl(self, arguments: str, data: bytes = b"") -> bytes:
        command = ["openssl", *arguments.split()]
        return subprocess.run(command, input=data, cwd=self.directory, check=True, capture_output=True).stdout

    def minio_environment(self) -> dict[str, str]:
        return {
            f"MINIO_IDENTITY_OPENID_{name}_{role.upper()}": value
            for role in [READER, WRITER]
            for name, value in {"CONFIG_URL": self.url, "CLIENT_ID": role, "ROLE_POLICY": role}.items()
        }

    def pod_environment(self, role: str) -> dict[str, str]:
        pod = uuid.uuid4().hex
        claims = {"iss": self.url, "sub": "job", "aud": role, "jti": pod, "exp": int(time.time()) + 86400}
        text = ".".join(encode(json.dumps(part).encode()) for part in [{"alg": "RS256", "kid": "1"}, claims])
        token = pathlib.Path(self.directory, pod)
        token.write_text(f"{text}.{encode(self.openssl('dgst -sha256 -sign issuer.key', text.encode()))}")
        return {
            "AWS_ROLE_ARN": f"arn:minio:iam:::role/{encode(hashlib.sha1(role.encode()).digest())}",
            "AWS_WEB_IDENTITY_TOKEN_FILE": str(token),
            "AWS_ENDPOINT_URL_STS": self.url,
        }

    def wait_for_renewals(self, pods: int) -> None:
        self.session_counts.clear()
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while len(self.session_counts) < pods:
            if time.monotonic() > deadline:
                raise TimeoutError(f"only {len(self.session_counts)} of {pods} pods renewed their session")
            time.sleep(0.1)

    def set_read_access(self, role: str, effect: str) -> None:
        statement = {"Effect": effect, "Action": ["s3:GetObject"], "Resource": ["arn:aws:s3:::*"]}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]}).encode()
        url = f"{self.minio_url}/minio/admin/v3/add-canned-policy?name={role}"
        signed = AWSRequest("PUT", url, data=policy, headers={"Content-Type": "application/json"})
        S3SigV4Auth(Credentials(USER, PASSWORD), "s3", REGION).add_auth(signed)
        request = urllib.request.Request(url, policy, dict(signed.headers), method="PUT")
        urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS).close()


class IssuerHandler(http.server.BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        """Serves one document for both discovery and the keys."""
        key = {"kty": "RSA", "alg": "RS256", "kid": "1", "e": "AQAB", "n": encode(self.server.modulus)}
        self.reply(json.dumps({"issuer": self.server.url, "jwks_uri": self.server.url, "keys": [key]}))

    def do_POST(self) -> None:
        form = self.rfile.read(int(self.headers["Content-Length"]))
        with urllib.request.urlopen(self.server.minio_url, form, TIMEOUT_SECONDS) as response:
            expiry = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + SESSION_SECONDS))
            self.reply(re.sub("(?<=<Expiration>)[^<]+", expiry, response.read().decode()))
        self.server.session_counts.update(urllib.parse.parse_qs(form.decode())["WebIdentityToken"])

    def reply(self, body: str) -> None:
        self.send_response_only(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
