"""Runs ten Parquet queries with DuckDB, pyarrow and polars against MinIO, directly and through each kind of cache.

queries.py MINIO SIDECAR...

The arguments are programs. Prints the origin's body bytes and GETs, and fails if any result differs. The ideal is
to send each requested byte once.
"""

import contextlib
import dataclasses
import http.client
import http.server
import itertools
import json
import os
import pathlib
import random
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from typing import Any

import duckdb  # type: ignore[import-not-found]
import duckdb_extension_httpfs  # type: ignore[import-not-found]
import polars  # type: ignore[import-not-found]
import pyarrow  # type: ignore[import-not-found]
from pyarrow import compute, dataset, fs, parquet

USER = "bench-user"
PASSWORD = "not-a-secret-at-all"
REGION = "us-east-1"
LATENCY_SECONDS = 0.02
BYTES_PER_SECOND = 50e6
TIMEOUT_SECONDS = 60
FILES = 2
ROWS = 500_000
COLUMNS = "abcdefgh"
# Each query sums these columns.
QUERIES = ["bc", "abc", "e", "cdef", "ah", "defg", "bdf", "fgh", "abcde", COLUMNS]
VARIANTS = ["disk", "disk-fill", "group", "group-fill"]
GROUP_SIZE = 3

Client = Callable[[int, str], list[int]]


@dataclasses.dataclass
class Transfer:
    path: str
    start: int
    sent: int = 0


transfers: list[Transfer] = []


def main(minio: str, sidecars: list[str]) -> None:
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", MINIO_BROWSER="off", MINIO_UPDATE="off")
    os.environ.update(MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=PASSWORD)
    Link.origin_port = origin = free_port()
    link = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Link)
    link.socket.listen(128)
    threading.Thread(target=link.serve_forever, daemon=True).start()
    command = [minio, "server", "--quiet", "--address", f"127.0.0.1:{origin}"]
    with tempfile.TemporaryDirectory() as data, running([*command, data], origin, "/minio/health/cluster"):
        write_table(origin)
        print("client\tMB\tof ideal\tGETs\tseconds\tthrough")
        for client in [query_duckdb, query_pyarrow, query_polars]:
            expected = measure(client, link.server_port, "direct")
            for sidecar, variant in itertools.product(sidecars, VARIANTS):
                label = variant if len(sidecars) == 1 else f"{variant} {sidecar}"
                with empty_cache(sidecar, variant, link.server_port) as port:
                    if measure(client, port, label) != expected:
                        sys.exit(f"the results through {label} differ from the direct ones")


def measure(client: Client, port: int, label: str) -> list[list[int]]:
    transfers.clear()
    started = time.monotonic()
    results = [client(port, columns) for columns in QUERIES]
    seconds = time.monotonic() - started
    sent = sum(transfer.sent for transfer in transfers)
    name = client.__name__.removeprefix("query_")
    print(f"{name}\t{sent / 1e6:.1f}\t{sent / distinct_bytes():.2f}\t{len(transfers)}\t{seconds:.1f}\t{label}")
    return results


def distinct_bytes() -> int:
    total = 0
    ends: dict[str, int] = {}
    for transfer in sorted(transfers, key=lambda transfer: transfer.start):
        start = max(transfer.start, ends.get(transfer.path, 0))
        ends[transfer.path] = max(start, transfer.start + transfer.sent)
        total += ends[transfer.path] - start
    return total


def write_table(port: int) -> None:
    files = file_system(port)
    files.create_dir("lake")
    rng = random.Random(1)
    for number in range(FILES):
        table = pyarrow.table({name: [rng.getrandbits(43) for _ in range(ROWS)] for name in COLUMNS})
        parquet.write_table(table, f"lake/table/{number}.parquet", filesystem=files)
    # Objects are not cached during their first two seconds.
    time.sleep(3)


def file_system(port: int) -> Any:
    url = f"http://127.0.0.1:{port}"
    return fs.S3FileSystem(
        endpoint_override=url, region=REGION, access_key=USER, secret_key=PASSWORD, allow_bucket_creation=True
    )


def query_duckdb(port: int, columns: str) -> list[int]:
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as db:
        db.load_extension(str(next(pathlib.Path(duckdb_extension_httpfs.__file__).parent.glob("extensions/*/*"))))
        db.execute(
            f"CREATE SECRET (TYPE s3, KEY_ID '{USER}', SECRET '{PASSWORD}', REGION '{REGION}', "
            f"ENDPOINT '127.0.0.1:{port}', URL_STYLE 'path', USE_SSL false)"
        )
        sums = ", ".join(f"sum({name})" for name in columns)
        return list(db.execute(f"SELECT {sums} FROM 's3://lake/table/*.parquet'").fetchone())


def query_pyarrow(port: int, columns: str) -> list[int]:
    table = dataset.dataset("lake/table", filesystem=file_system(port)).to_table(columns=list(columns))
    return [compute.sum(table[name]).as_py() for name in columns]


def query_polars(port: int, columns: str) -> list[int]:
    options = {
        "aws_access_key_id": USER,
        "aws_secret_access_key": PASSWORD,
        "aws_region": REGION,
        "aws_endpoint_url": f"http://127.0.0.1:{port}",
    }
    table = polars.scan_parquet("s3://lake/table/*.parquet", storage_options=options)
    return list(table.select(list(columns)).sum().collect().row(0))


class Link(http.server.BaseHTTPRequestHandler):
    """A proxy that delays and paces MinIO's responses, and records those to GETs of objects."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    origin_port = 0

    def do_GET(self) -> None:
        origin = http.client.HTTPConnection("127.0.0.1", self.origin_port, timeout=TIMEOUT_SECONDS)
        with contextlib.closing(origin):
            origin.request(self.command, self.path, headers=dict(self.headers))
            response = origin.getresponse()
            body = memoryview(response.read())
        start = re.match(r"bytes (\d+)", response.getheader("Content-Range", ""))
        transfer = Transfer(self.path, int(start[1]) if start else 0)
        if self.command == "GET" and self.path.endswith(".parquet"):
            transfers.append(transfer)
        time.sleep(LATENCY_SECONDS)
        self.send_response_only(response.status)
        for name, value in response.getheaders():
            self.send_header(name, value)
        self.end_headers()
        try:
            while transfer.sent < len(body):
                count = self.wfile.write(body[transfer.sent :][: 128 << 10])
                transfer.sent += count
                time.sleep(count / BYTES_PER_SECOND)
        except ConnectionError:
            # A distant origin keeps sending until it learns that the connection is closed.
            transfer.sent = min(len(body), transfer.sent + int(LATENCY_SECONDS * BYTES_PER_SECOND))
            raise

    def do_HEAD(self) -> None:
        self.do_GET()

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()


@contextlib.contextmanager
def empty_cache(sidecar: str, variant: str, origin_port: int) -> Iterator[int]:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        # Each sidecar locks its own subdirectory.
        cache: dict[str, Any] = {"local": {"directory": f"{directory}/cache"}}
        if variant.endswith("fill"):
            cache["fill"] = {"awsSigv4": write_fill_key(directory)}
        if variant.startswith("disk"):
            yield stack.enter_context(listening(sidecar, [origin_port], cache=cache))
            return
        peer_ports = [free_port() for _ in range(GROUP_SIZE)]
        group = {"address": "127.0.0.1", "members": backends(peer_ports), "certificate": write_certificate(directory)}
        caches = [{**cache, "group": {**group, "port": port}} for port in peer_ports]
        members = [stack.enter_context(listening(sidecar, [origin_port], cache=cache)) for cache in caches]
        # Requests are spread over the members, as tasks are over executors.
        yield stack.enter_context(listening(sidecar, members, balance="RoundRobin"))


def write_fill_key(directory: str) -> dict[str, str]:
    pathlib.Path(directory, "access").write_text(USER)
    pathlib.Path(directory, "secret").write_text(PASSWORD)
    return {"region": REGION, "accessKeyFile": f"{directory}/access", "secretKeyFile": f"{directory}/secret"}


def write_certificate(directory: str) -> dict[str, str]:
    request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    authority = "-subj /CN=ca -keyout ca.key -out ca.crt"
    member = (
        "-subj /CN=member -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE "
        "-addext subjectAltName=URI:spiffe://cluster.local/ns/bench/sa/queries,IP:127.0.0.1"
    )
    for options in [authority, member]:
        subprocess.run(f"{request} {options}".split(), cwd=directory, check=True, capture_output=True)
    files = {"certificateFile": "tls.crt", "keyFile": "tls.key", "caFile": "ca.crt"}
    return {field: f"{directory}/{name}" for field, name in files.items()}


def backends(ports: list[int]) -> list[dict[str, list[str]]]:
    return [{"addresses": [f"127.0.0.1:{port}" for port in ports]}]


@contextlib.contextmanager
def listening(
    sidecar: str, backend_ports: list[int], environment: dict[str, str] | None = None, **fields: Any
) -> Iterator[int]:
    """Runs a sidecar whose listener has the additional fields, and yields its port."""
    port = free_port()
    admin = free_port()
    with tempfile.TemporaryDirectory() as directory:
        sites = [{"name": "minio", "backends": backends(backend_ports)}]
        config = pathlib.Path(directory, "sidecar.yaml")
        config.write_text(json.dumps({"http": [{"name": "s3", "port": port, "sites": sites, **fields}]}))
        command = [sidecar, "run", "--config", str(config), "--admin-address", f"127.0.0.1:{admin}"]
        with running(command, admin, "/ready", environment):
            yield port


@contextlib.contextmanager
def running(
    command: list[str], port: int, ready_path: str, environment: dict[str, str] | None = None
) -> Iterator[None]:
    env = {**os.environ, **(environment or {})}
    with tempfile.TemporaryFile("w+") as log, subprocess.Popen(command, stdout=log, stderr=log, env=env) as process:
        try:
            deadline = time.monotonic() + TIMEOUT_SECONDS
            while not responds(f"http://127.0.0.1:{port}{ready_path}"):
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    sys.exit(f"{command[0]} did not start: {log.read()}")
                time.sleep(0.1)
            yield
        finally:
            process.kill()


def responds(url: str) -> bool:
    with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS):
        return True
    return False


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
