"""Uses botocore as the oracle for the sidecar's signatures.

    sigv4_oracle.py serve              the backend: prints its port, and verifies requests until stdin ends
    sigv4_oracle.py SERVICE=PORT...    the client: sends generated requests to a listener for each service

SIGV4_SEED selects other requests.
"""

import hashlib
import os
import random
import re
import sys
import threading
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote, unquote_to_bytes

from botocore.auth import S3SigV4Auth, SigV4Auth  # type: ignore[import-not-found]
from botocore.awsrequest import AWSRequest  # type: ignore[import-not-found]
from botocore.credentials import Credentials  # type: ignore[import-not-found]
from botocore.handlers import S3_SIGNING_NAMES  # type: ignore[import-not-found]

CREDENTIALS = Credentials("AKIDEXAMPLE", "secret", "session/token+=")
REGION = "eu-west-1"
REQUESTS_PER_SERVICE = 100
PAYLOAD_HEADER = "x-amz-content-sha256"
UNSIGNED = "UNSIGNED-PAYLOAD"

TEXT = [*"abZ09-._~!$'()*+,;:@=[]{}|^\"`", "%20", "%2F", "%2f", "%3A", "%25", "%2B", "%7E", "%41", "%C3%BC", "%"]
SEGMENTS = ["", ".", "..", "%2E%2E", "logs-*", "arn%3Aaws%3As3tables%3A%3A%3Abucket%2Fa", "%E4"]
QUERY_NAMES = ["a", "a", "A", "a-b", "a.b", "a%20b", "%C3%BC", "list-type"]
HEADER_NAMES = ["X-Amz-Meta-A", "x-amz-meta-a", "X-Amz-Meta-A-B", "X-Amz-Target", "X-Amzn-Trace-Id", "Accept"]
HEADER_VALUES = ["a", "a b", "a   b", "a\t \tb", '"a  b"', "a,b", "a;b=c", "ü", ""]
CLIENT_SIGNATURE = [
    ("Authorization", "AWS4-HMAC-SHA256 Credential=other/x, SignedHeaders=host;x-amz-date, Signature=0"),
    ("X-Amz-Date", "20200101T000000Z"),
    ("X-Amz-Security-Token", "other"),
]


class Verifier(BaseHTTPRequestHandler):
    """Responds with 200 if botocore computes the same signature, and otherwise with 403 and the reason."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        error = self.find_error(body).encode()
        self.send_response(403 if error else 200)
        self.send_header("Content-Length", str(len(error)))
        self.end_headers()
        self.wfile.write(error)

    do_DELETE = do_POST = do_PUT = do_GET

    def log_message(self, format: str, *args: object) -> None:
        pass

    def find_error(self, body: bytes) -> str:
        service = self.headers.get("X-Service", "")
        authorization = ",".join(self.headers.get_all("Authorization", []))
        match = re.fullmatch(r"AWS4-HMAC-SHA256 Credential=(\S+), SignedHeaders=(\S+), Signature=(\w+)", authorization)
        if not match:
            return f"invalid Authorization: {authorization}"
        scope, names, signature = match.groups()

        required = {name for name in map(str.lower, self.headers) if re.fullmatch("host|content-type|x-amz-.*", name)}
        if unsigned := required - set(names.split(";")):
            return f"not signed: {unsigned}"
        if self.headers.get_all("X-Amz-Security-Token") != [CREDENTIALS.token]:
            return "wrong session token"
        payload = self.headers["X-Expected-Payload"] or hashlib.sha256(body).hexdigest()
        if self.headers.get_all(PAYLOAD_HEADER) != [payload]:
            return f"{PAYLOAD_HEADER} is {self.headers.get_all(PAYLOAD_HEADER)} instead of {payload}"

        # Unlike `self.path`, the request line keeps repeated leading slashes.
        path, _, query = self.requestline.split(" ")[1].partition("?")
        # botocore signs URLs that it has encoded itself. Services decode the query first, and S3 also the path.
        is_s3 = service in S3_SIGNING_NAMES
        if is_s3:
            path = quote(unquote_to_bytes(path), safe="/~")
        request = AWSRequest(self.command, f"http://unused{path}", params=parse_qsl(query, keep_blank_values=True))
        for name in names.split(";"):
            for value in self.headers.get_all(name, []):
                request.headers[name] = value.encode("latin-1").decode()
        request.context["timestamp"] = self.headers["X-Amz-Date"]
        signer = (S3SigV4Auth if is_s3 else SigV4Auth)(CREDENTIALS, service, REGION)
        canonical = signer.canonical_request(request)
        expected = signer.scope(request), signer.signature(signer.string_to_sign(request, canonical), request)
        return "" if (scope, signature) == expected else f"botocore signs:\n{canonical}"


def serve() -> None:
    server = ThreadingHTTPServer(("127.0.0.1", 0), Verifier)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(server.server_port, flush=True)
    sys.stdin.read()


def generate_text(rng: random.Random) -> str:
    return "".join(rng.choices(TEXT, k=rng.randint(0, 4)))


def generate_target(rng: random.Random) -> str:
    segments = [rng.choice(SEGMENTS) if rng.random() < 0.3 else generate_text(rng) for _ in range(rng.randint(0, 4))]
    # A stray % could form invalid UTF-8, for which a query has no canonical form.
    values = [re.sub("%(?![2347C][0-9A-Ff]|BC)", "%25", generate_text(rng)) for _ in range(rng.randint(0, 4))]
    parameters = [rng.choice(QUERY_NAMES) + rng.choice(["", f"={value}", f"={value}/?"]) for value in values]
    return "/" + "/".join(segments) + ("?" + "&".join(parameters) if parameters else "")


def generate_headers(rng: random.Random, service: str, body: bytes) -> list[tuple[str, str]]:
    headers = [(rng.choice(HEADER_NAMES), rng.choice(HEADER_VALUES)) for _ in range(rng.randint(0, 4))]
    headers.append(("X-Service", service))
    if body:
        headers += [("Content-Length", str(len(body))), ("Content-Type", "application/json;  charset=utf-8")]
    if rng.random() < 0.2:
        headers += CLIENT_SIGNATURE
    declared = rng.choice([None, None, UNSIGNED, hashlib.sha256(body).hexdigest()])
    if declared:
        headers.append((PAYLOAD_HEADER, declared))
    is_edited = rng.random() < 0.1
    if is_edited:
        headers.append(("X-Edit", "yes"))
    if is_edited or declared == UNSIGNED or service == "vpc-lattice-svcs":
        headers.append(("X-Expected-Payload", UNSIGNED))
    return headers


def check_service(service: str, port: int) -> list[str]:
    """Returns a description of each request that the verifier rejected."""
    rng = random.Random(service + os.environ.get("SIGV4_SEED", ""))
    connection = HTTPConnection("127.0.0.1", port, timeout=30)
    failures = []
    for _ in range(REQUESTS_PER_SERVICE):
        method = rng.choice(["GET", "DELETE", "POST", "PUT"])
        body = rng.randbytes(rng.randint(0, 200)) if method.startswith("P") else b""
        target = generate_target(rng)
        headers = generate_headers(rng, service, body)
        connection.putrequest(method, target)
        for name, value in headers:
            connection.putheader(name, value.encode())
        connection.endheaders(body)
        response = connection.getresponse()
        text = response.read().decode()
        if response.status != 200:
            failures.append(f"{service}: {method} {target} {headers}: {response.status} {text}")
    connection.close()
    return failures


def main(arguments: list[str]) -> None:
    if arguments == ["serve"]:
        serve()
        return
    listeners = [argument.split("=") for argument in arguments]
    failures = [failure for service, port in listeners for failure in check_service(service, int(port))]
    if failures:
        total = len(listeners) * REQUESTS_PER_SERVICE
        sys.exit("\n\n".join([*failures[:5], f"{len(failures)} of {total} requests failed"]))


if __name__ == "__main__":
    main(sys.argv[1:])
