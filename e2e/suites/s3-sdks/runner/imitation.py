"""Runs the origin that behaves as AWS does, and controls it. e2e/suites/s3-reads/README.md describes its API."""

import contextlib
import dataclasses
import json
import urllib.request
import uuid
from collections.abc import Iterator
from typing import Any

from bucket import Bucket
from harness import free_port, tool
from processes import running

# Without a limit, socket buffers would take a whole object before a client could hang up.
DISTANT = {"latency": "20ms", "rate": 20_000_000}


class Imitation:
    def __init__(self, bucket: Bucket) -> None:
        self.bucket = bucket

    def add_bucket(self, name: str, region: str) -> Bucket:
        self.control("PUT", f"buckets/{name}", {"region": region})
        return dataclasses.replace(self.bucket, name=name, region=region)

    def body_bytes(self) -> int:
        return int(json.loads(self.control("GET", "counters"))[self.bucket.name]["bodyBytes"])

    @contextlib.contextmanager
    def distant(self) -> Iterator[None]:
        self.control("PUT", "pace", DISTANT)
        yield
        self.control("PUT", "pace", {})

    def slow_down(self, seconds: int) -> None:
        """Answer SlowDown for this long, from the next request on."""
        self.control("POST", "faults", {"action": "status", "status": 503, "for": f"{seconds}s"})

    def recover(self) -> None:
        self.control("DELETE", "faults")

    def start_session(self, bucket: Bucket) -> Bucket:
        name = uuid.uuid4().hex
        session = dataclasses.replace(bucket, access_key=f"ASIA{name}", session_token=f"token-{name}")
        self.control(
            "POST", "keys", {"id": session.access_key, "secret": session.secret_key, "token": session.session_token}
        )
        return session

    def expire(self, session: Bucket) -> None:
        self.control("POST", f"keys/{session.access_key}/expire")

    def control(self, method: str, path: str, fields: dict[str, Any] | None = None) -> bytes:
        body = json.dumps(fields or {}).encode()
        request = urllib.request.Request(f"{self.bucket.endpoint}/_control/{path}", body, method=method)
        with urllib.request.urlopen(request) as response:
            return bytes(response.read())


@contextlib.contextmanager
def running_imitation(*flags: str) -> Iterator[Imitation]:
    address = f"127.0.0.1:{free_port()}"
    bucket = Bucket(f"http://{address}", "us-east-1", "lake", "reader", "secret")
    with running([tool("s3-reads"), "origin", "--address", address, *flags], f"{bucket.endpoint}/_control/counters"):
        yield Imitation(bucket)
