"""Runs unmodified SDKs directly and through a pod's sidecar, and compares their results and what they have stored.

A workload is a program with the arguments BUCKET PREFIX ODD_NAME, which finds the files `small` and `large` in its
directory and everything else in its environment. It prints each step's name, followed by the SHA-256 of what it has
read, a listing, a status, an error's code, or `ok`.
"""

import contextlib
import hashlib
import pathlib
import random
import subprocess
import sys
import tempfile
import uuid
from collections.abc import Iterator

from botocore.exceptions import ClientError  # type: ignore[import-not-found]
from bucket import Bucket
from clients import SUITE, compile_java
from harness import tool
from pod import Pod, client_environment

SDKS = ["java", "boto3", "cli", "go", "go-https", "javascript"]
ODD_NAME = "odd name+=&%(é)"
SMALL = random.Random(1).randbytes(300_001)
LARGE = random.Random(2).randbytes(17 << 20)
TIMEOUT_SECONDS = 600
# The SDK for Go refuses to send such a body to any http:// endpoint. `go-https` must succeed.
KNOWN_DIFFERENCES = ("put-unseekable", "stored stream")


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


# All other steps print `ok`.
EXPECTED = {
    "get-empty": digest(b""),
    "put-if-absent": "PreconditionFailed",
    "get-changed": digest(SMALL),
    "get-large": digest(LARGE),
    "get-range": digest(LARGE[100:200]),
    "list": f"changing,checksum,copy,large,{ODD_NAME}",
    "presigned-get": digest(SMALL),
    "presigned-put": "200",
    "presigned-post": "204",
    "get-deleted": "NoSuchKey",
}


class Workloads:
    def __init__(self, directory: str) -> None:
        self.directory = directory
        pathlib.Path(directory, "small").write_bytes(SMALL)
        pathlib.Path(directory, "large").write_bytes(LARGE)
        self.commands = {
            "java": [*compile_java(directory), "-XX:TieredStopAtLevel=1", "Workload"],
            "boto3": [sys.executable, "-B", f"{SUITE}/python/workload.py"],
            "cli": [f"{SUITE}/cli-workload", tool("aws")],
            "go": [tool("s3-go-client")],
            "go-https": [tool("s3-go-client")],
            "javascript": ["env", f"NODE_PATH={tool('s3-js-client')}", "node", f"{SUITE}/javascript/workload.cjs"],
        }

    def compare(self, title: str, sdk: str, pod: Pod, prefix: str = "", unsupported: tuple[str, ...] = ()) -> bool:
        """Print the verdict. The `unsupported` steps may fail on this server."""
        bucket = pod.new_session()
        direct = self.run(sdk, bucket, prefix, client_environment(bucket))
        requests = pod.request_count()
        uses_https = sdk == "go-https"
        environment = pod.https_client_environment() if uses_https else pod.client_environment()
        through = self.run(sdk, bucket, prefix, environment)
        if uses_https and bucket.endpoint.startswith("http:"):
            # The direct run cannot stream, so compare with the bytes that were sent.
            direct |= {"put-unseekable": "ok", "stored stream": digest(SMALL)}
            through["stored stream"] = through.get("stored stream", "").partition(" ")[0]
        requests = pod.request_count() - requests
        failures = [] if requests else ["the client bypassed the sidecar"]
        notes: list[str] = []
        for name in direct | through:
            is_known = name in unsupported or (name in KNOWN_DIFFERENCES and not uses_https)
            lines, label = (notes, f"known: {name}") if is_known else (failures, name)
            if direct.get(name) != through.get(name):
                lines.append(f"{label}: {direct.get(name)} directly, but {through.get(name)} through the sidecar")
            elif not name.startswith("stored ") and direct[name] != EXPECTED.get(name, "ok"):
                lines.append(f"{label} fails even directly: {direct[name]}")
        print(f"{'FAIL' if failures else 'ok  '} {title} {sdk}: {len(direct)} results, {requests} requests")
        for line in failures + notes:
            print(f"       {line}")
        sys.stdout.flush()
        return not failures

    def run(self, sdk: str, bucket: Bucket, parent: str, environment: dict[str, str]) -> dict[str, str]:
        with scratch_prefix(bucket, parent) as prefix:
            command = [*self.commands[sdk], bucket.name, prefix, ODD_NAME]
            process = subprocess.run(
                command,
                cwd=self.directory,
                env=environment,
                capture_output=True,
                text=True,
                timeout=TIMEOUT_SECONDS,
                check=False,
            )
            results = {
                name: result for name, _, result in (line.partition(" ") for line in process.stdout.splitlines())
            }
            results["exit"] = process.stderr[-1000:] if process.returncode else "ok"
            return results | describe_objects(bucket, prefix)


@contextlib.contextmanager
def prepared_workloads() -> Iterator[Workloads]:
    with tempfile.TemporaryDirectory() as directory:
        yield Workloads(directory)


def describe_objects(bucket: Bucket, prefix: str) -> dict[str, str]:
    """Leave out the ETags, which differ between equal objects if KMS encrypts them."""
    s3 = bucket.connect()
    described = {}
    for entry in s3.list_objects_v2(Bucket=bucket.name, Prefix=prefix).get("Contents", []):
        stored = s3.get_object(Bucket=bucket.name, Key=entry["Key"])
        names = ("ContentType", "ContentEncoding", "Metadata", "Checksum")
        fields = {name: value for name, value in stored.items() if name.startswith(names) and value}
        described[f"stored {entry['Key'].removeprefix(prefix)}"] = f"{digest(stored['Body'].read())} {fields}"
    return described


@contextlib.contextmanager
def scratch_prefix(bucket: Bucket, parent: str) -> Iterator[str]:
    """Yield a new prefix, and then delete its objects, their versions and its unfinished uploads."""
    s3 = bucket.connect()
    prefix = f"{parent}sidecar-sdks-{uuid.uuid4().hex}/"
    try:
        yield prefix
    finally:
        for listing, selection, remove in [
            ("list_objects_v2", "Contents[].{Key: Key}", s3.delete_object),
            ("list_object_versions", "[Versions, DeleteMarkers][].{Key: Key, VersionId: VersionId}", s3.delete_object),
            ("list_multipart_uploads", "Uploads[].{Key: Key, UploadId: UploadId}", s3.abort_multipart_upload),
        ]:
            try:
                pages = s3.get_paginator(listing).paginate(Bucket=bucket.name, Prefix=prefix)
                for entry in pages.search(selection):
                    if entry and entry["Key"].startswith(prefix):
                        remove(Bucket=bucket.name, **entry)
            except ClientError as error:
                if error.response["Error"]["Code"] != "NotImplemented":
                    print(f"s3://{bucket.name}/{prefix} may not be empty: {error}", file=sys.stderr)
