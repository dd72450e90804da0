"""Puts an empty cache in front of a bucket."""

import contextlib
import dataclasses
import json
import pathlib
import re
import subprocess
import tempfile
import urllib.parse
import urllib.request
from collections.abc import Iterator
from typing import Any

from bucket import Bucket
from harness import free_port
from processes import running

LAYOUTS = ["direct", "disk", "reader"]
MEMBERS = 2


class Layout:
    """The sidecars between the clients and the origin. Clients read from `bucket`."""

    def __init__(self, program: str, origin: Bucket, directory: str, stack: contextlib.ExitStack) -> None:
        self.program = program
        self.origin = origin
        self.bucket = origin
        self.directory = directory
        self.stack = stack
        self.admin_urls: list[str] = []

    def start_disk(self, capacity: str) -> None:
        self.bucket = self.start_sidecar({"local": self.disk(capacity)})

    def start_reader(self, capacity: str) -> None:
        ports = [free_port() for _ in range(MEMBERS)]
        members = [{"addresses": [f"127.0.0.1:{port}" for port in ports]}]
        group = {"address": "127.0.0.1", "members": members, "certificate": self.write_certificate()}
        # A reader skips members that are slow to answer, as debug builds on a busy machine are.
        patient = {"timeout": "5s"}
        for port in ports:
            self.start_sidecar({**patient, "local": self.disk(capacity), "group": {**group, "port": port}})
        self.bucket = self.start_sidecar({**patient, "local": {"capacity": 0}, "group": group})

    def disk(self, capacity: str) -> dict[str, str]:
        return {"directory": tempfile.mkdtemp(dir=self.directory), "capacity": capacity}

    def write_certificate(self) -> dict[str, str]:
        request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        authority = "-subj /CN=ca -keyout ca.key -out ca.crt"
        member = (
            "-subj /CN=member -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE "
            "-addext subjectAltName=URI:spiffe://cluster.local/ns/tests/sa/sdks,IP:127.0.0.1"
        )
        for options in [authority, member]:
            subprocess.run(f"{request} {options}".split(), cwd=self.directory, check=True, capture_output=True)
        files = {"certificateFile": "tls.crt", "keyFile": "tls.key", "caFile": "ca.crt"}
        return {field: f"{self.directory}/{name}" for field, name in files.items()}

    def start_sidecar(self, cache: dict[str, Any]) -> Bucket:
        port = free_port()
        admin = f"127.0.0.1:{free_port()}"
        site = {"name": "origin", "backends": [{"addresses": [urllib.parse.urlsplit(self.origin.endpoint).netloc]}]}
        config = pathlib.Path(self.directory, f"{port}.yaml")
        config.write_text(json.dumps({"http": [{"name": "s3", "port": port, "sites": [site], "cache": cache}]}))
        command = [self.program, "run", "--config", str(config), "--admin-address", admin]
        self.stack.enter_context(running(command, f"http://{admin}/ready"))
        self.admin_urls.append(f"http://{admin}")
        return dataclasses.replace(self.origin, endpoint=f"http://127.0.0.1:{port}")

    def has_cache(self) -> bool:
        return bool(self.admin_urls)

    def bytes_from_cache(self) -> float:
        total = 0.0
        for url in self.admin_urls:
            with urllib.request.urlopen(f"{url}/metrics") as response:
                values = re.findall(rb"^sidecar_http_cache_bytes_total\S* (\S+)", response.read(), re.MULTILINE)
            total += sum(map(float, values))
        return total


@contextlib.contextmanager
def running_layout(name: str, program: str, origin: Bucket, capacity: str) -> Iterator[Layout]:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        layout = Layout(program, origin, directory, stack)
        if name == "disk":
            layout.start_disk(capacity)
        elif name == "reader":
            layout.start_reader(capacity)
        yield layout
