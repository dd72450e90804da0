"""Runs the origin and the caches on loopback. Each cache starts empty, and yields its endpoint."""

import contextlib
import dataclasses
import functools
import json
import os
import pathlib
import shutil
import socket
import string
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

from clients import ACCESS_KEY, REGION, SECRET_KEY
from datasets import BUCKET, PREFIX

HERE = pathlib.Path(__file__).resolve().parent
REPOSITORY = HERE.parents[2]
S3_LATENCY_SECONDS = 0.03
S3_BYTES_PER_SECOND = 80e6
TIMEOUT_SECONDS = 120
SIGNINGS = ["s3", "awsSigv4", "fill"]


@functools.cache
def tool(name: str) -> str:
    return subprocess.check_output([REPOSITORY / "hack/tool", name], text=True).strip()


def environment(home: pathlib.Path) -> dict[str, str]:
    """Returns an environment without the user's credentials, proxies and settings."""
    return {"PATH": os.environ["PATH"], "HOME": str(home), "TMPDIR": str(home), "AWS_EC2_METADATA_DISABLED": "true"}


def client_environment(home: pathlib.Path) -> dict[str, str]:
    key = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
    return environment(home) | key | {"AWS_REGION": REGION, "AWS_DEFAULT_REGION": REGION, "SPARK_LOCAL_IP": "127.0.0.1"}


@dataclasses.dataclass(frozen=True)
class Request:
    began: float
    ended: float
    method: str
    path: str
    query: str
    range: str
    status: int
    sent: int
    probe: bool


@dataclasses.dataclass
class Origin:
    address: str
    latency: float
    log: pathlib.Path
    taken: int = 0

    def take_requests(self) -> list[Request]:
        """Waits until all responses have ended, and returns the requests since the last call, without health checks."""
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            lines = [line for line in self.log.read_text().split("\n")[:-1] if line.startswith("{")]
            # A cache may be about to continue a download that its client has left.
            time.sleep(max(0.2, self.latency))
            with urllib.request.urlopen(f"http://{self.address}/_control/counters") as response:
                if sum(bucket["requests"] for bucket in json.load(response).values()) == len(lines):
                    break
            if time.monotonic() > deadline:
                sys.exit("the origin is still sending long after the client has finished")
        requests = [Request(**json.loads(line)) for line in lines[self.taken :]]
        self.taken = len(lines)
        return sorted((request for request in requests if not request.probe), key=lambda request: request.began)


@contextlib.contextmanager
def origin(data: pathlib.Path, slowdown: float) -> Iterator[Origin]:
    address, latency = free_address(), S3_LATENCY_SECONDS * slowdown
    command = [tool("s3-reads"), "origin", "--address", address, "--trace", "--load", str(data), "--buckets", BUCKET]
    command += ["--access-key", ACCESS_KEY, "--secret-key", SECRET_KEY, "--public-prefix", PREFIX]
    command += ["--latency", f"{latency:f}s", "--rate", str(round(S3_BYTES_PER_SECOND / slowdown))]
    with scratch() as directory, running(command, directory, lambda: responds(f"http://{address}/_control/counters")):
        yield Origin(address, latency, directory / "log")


@contextlib.contextmanager
def sidecar(program: str, signing: str, cache: dict[str, Any], backend: str, shows_metrics: bool) -> Iterator[str]:
    address, admin = free_address(), free_address()
    with scratch() as directory:
        key: dict[str, Any] = {"region": REGION}
        key["accessKeyFile"] = write_settled(directory / "access", ACCESS_KEY)
        key["secretKeyFile"] = write_settled(directory / "secret", SECRET_KEY)
        site: dict[str, Any] = {"name": "main", "backends": [{"addresses": [backend]}]}
        cache = {**cache, "local": {"directory": str(directory / "disk"), "capacity": "1Gi"}}
        match signing:
            case "s3":
                site |= {"host": backend, "awsSigv4": {**key, "asPod": True, "unsignedPayload": True}}
            case "awsSigv4":
                site["awsSigv4"] = key
            case "fill":
                cache["fill"] = {"awsSigv4": key}
        listener = {"name": "s3", "port": int(address.partition(":")[2]), "sites": [site], "cache": cache}
        config = write_settled(directory / "sidecar.yaml", json.dumps({"drainTimeout": "1s", "http": [listener]}))
        command = [program, "run", "--require-config", "--config", config, "--admin-address", admin]
        with running(command, directory, lambda: responds(f"http://{admin}/ready")):
            yield f"http://{address}"
            if shows_metrics:
                print_cache_metrics(admin)


def print_cache_metrics(admin: str) -> None:
    with urllib.request.urlopen(f"http://{admin}/metrics") as response:
        for line in response.read().decode().splitlines():
            if line.startswith("sidecar_http_cache_") and "_bucket{" not in line and not line.endswith(" 0"):
                print(line, file=sys.stderr)


@contextlib.contextmanager
def rclone(backend: str) -> Iterator[str]:
    address = free_address()
    with scratch() as directory:
        command = [tool("rclone"), "serve", "s3", ":s3:", "--addr", address, "--auth-key", f"{ACCESS_KEY},{SECRET_KEY}"]
        command += ["--vfs-cache-mode", "full", "--cache-dir", str(directory / "disk")]
        command += ["--s3-provider", "Other", "--s3-endpoint", f"http://{backend}", "--s3-region", REGION]
        command += ["--s3-access-key-id", ACCESS_KEY, "--s3-secret-access-key", SECRET_KEY]
        # Otherwise, rclone sends a HEAD for each listed object.
        command += ["--use-server-modtime"]
        with running(command, directory, lambda: accepts(address)):
            yield f"http://{address}"


@contextlib.contextmanager
def nginx(backend: str) -> Iterator[str]:
    # conda-forge's build lacks the slice module.
    program = shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin") or sys.exit("install nginx")
    address = free_address()
    with scratch() as directory:
        # The workers of root's nginx run as another user.
        directory.chmod(0o755)
        template = string.Template((HERE / "nginx.conf").read_text())
        config = template.safe_substitute(ADDRESS=address, ORIGIN=backend, OBJECTS=f"/{BUCKET}/{PREFIX}")
        command = [program, "-e", "stderr", "-p", str(directory), "-c", write_settled(directory / "nginx.conf", config)]
        with running(command, directory, lambda: accepts(address)):
            yield f"http://{address}"


@contextlib.contextmanager
def scratch() -> Iterator[pathlib.Path]:
    with tempfile.TemporaryDirectory(prefix="first-reads-") as directory:
        yield pathlib.Path(directory)


def write_settled(path: pathlib.Path, text: str) -> str:
    """Backdates the file, because the sidecar waits for a new one to stop changing."""
    path.write_text(text)
    os.utime(path, (1, 1))
    return str(path)


@contextlib.contextmanager
def running(command: list[str], directory: pathlib.Path, is_ready: Callable[[], bool]) -> Iterator[None]:
    log = directory / "log"
    with (
        log.open("a") as output,
        subprocess.Popen(command, stdout=output, stderr=output, env=environment(directory)) as process,
    ):
        try:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while not is_ready():
                if process.poll() is not None or time.monotonic() > deadline:
                    sys.exit(f"{command[0]} did not start: {log.read_text()[-2000:]}")
                time.sleep(0.05)
            yield
            if process.poll() is not None or "panicked" in log.read_text():
                sys.exit(f"{command[0]} crashed: {log.read_text()[-2000:]}")
        finally:
            # Killing nginx would leave its workers running.
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(2)
            process.kill()


def responds(url: str) -> bool:
    with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS):
        return True
    return False


def accepts(address: str) -> bool:
    host, _, port = address.partition(":")
    with contextlib.suppress(OSError), socket.create_connection((host, int(port))):
        return True
    return False


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"
