"""Runs jobs that reread data in MinIO, which is 25 ms away: directly, through nginx and through each kind of cache.

Prints the origin's requests, those for data files, its bytes and the time. Fails if a job reads anything wrong,
or if the jobs with roles miss their targets.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import multiprocessing
import os
import pathlib
import random
import re
import tempfile
import threading
import time
import uuid
import zlib
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from typing import Any

import boto3  # type: ignore[import-not-found]
import deltalake  # type: ignore[import-not-found]
import pyarrow  # type: ignore[import-not-found]
import pyiceberg.catalog  # type: ignore[import-not-found]
from botocore.config import Config  # type: ignore[import-not-found]
from botocore.exceptions import ClientError  # type: ignore[import-not-found]
from queries import PASSWORD, REGION, USER, backends, free_port, listening, running, write_certificate
from roles import READER, WRITER, Issuer

LATENCY_SECONDS = 0.025
# Objects are not cached during their first two seconds.
SETTLE_SECONDS = 3
MIB = 1 << 20
RANGE_BYTES = 8 * MIB
FILE_BYTES = 10_000
PROCESSES = 4
THREADS = 8
PODS = 8
MEMBERS = 3
COMMITS = 10
# A warm job may send this share of the direct requests.
MAX_WARM_SHARE = 0.01
REVOCATION_SECONDS = 5
REVOCATION_FILES = 10
READ_KINDS = ["head", "whole", "open range"]
# The limit for each connection in the `download` job, and the size of its object.
DOWNLOAD_BYTES_PER_SECOND = 20_000_000
DOWNLOAD_MIB = 256
VARIANTS = ["direct", "nginx", "disk", "disk-immutable", "readers"]
IMMUTABLE = {"revalidateAfter": "1h", "immutable": ["/lake/data/*", "*/part-*.parquet", "*/data/*.parquet", "*.avro"]}
REQUEST_LINE = re.compile(rb"^[A-Z]+ (\S+) HTTP/1\.[01]\r$", re.MULTILINE)
DATA_FILE = re.compile(rb"/data/|/part-")
NGINX_CONFIG = """daemon off; master_process off; pid {directory}/pid; error_log stderr; events {{}}
http {{
  access_log off; proxy_temp_path {directory}/temp; client_body_temp_path {directory}/body;
  fastcgi_temp_path {directory}/f; scgi_temp_path {directory}/s; uwsgi_temp_path {directory}/u;
  proxy_cache_path {directory}/cache keys_zone=objects:64m inactive=1h;
  upstream origin {{ server 127.0.0.1:{origin}; keepalive 64; }}
  server {{
    listen 127.0.0.1:{port};
    location = /ready {{ return 200; }}
    location / {{
      proxy_pass http://origin; proxy_http_version 1.1; proxy_set_header Connection "";
      proxy_set_header Host $http_host; proxy_set_header Range $slice_range; slice 8m;
      proxy_cache objects; proxy_cache_key $uri$slice_range; proxy_cache_valid 200 206 1h; proxy_cache_lock on;
    }}
  }}
}}"""

# Starts the sidecars of a job with this many pods, and yields the port that each pod uses.
StartPods = Callable[[int], contextlib.AbstractContextManager[list[int]]]
# The same for pods with this role.
StartRolePods = Callable[[str, int], contextlib.AbstractContextManager[list[int]]]


@dataclasses.dataclass
class Link:
    """A proxy that delays requests to MinIO, and counts them and the bytes that come back."""

    origin_port: int
    port: int
    requests: int = 0
    data_requests: int = 0
    sent_bytes: int = 0
    bytes_per_second: int | None = None

    async def serve(self) -> None:
        await (await asyncio.start_server(self.relay, "127.0.0.1", self.port, backlog=1024)).serve_forever()

    async def relay(self, client: asyncio.StreamReader, responses: asyncio.StreamWriter) -> None:
        origin, requests = await asyncio.open_connection("127.0.0.1", self.origin_port)
        await asyncio.gather(self.copy(client, requests, is_request=True), self.copy(origin, responses, False))

    async def copy(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter, is_request: bool) -> None:
        due = 0.0
        with contextlib.suppress(OSError), contextlib.closing(sink):
            while piece := await source.read(MIB):
                if not is_request:
                    self.sent_bytes += len(piece)
                    if self.bytes_per_second:
                        due = max(due, time.monotonic() - LATENCY_SECONDS) + len(piece) / self.bytes_per_second
                        await asyncio.sleep(due - time.monotonic())
                elif line := REQUEST_LINE.match(piece):
                    self.requests += 1
                    self.data_requests += bool(DATA_FILE.search(line[1]))
                    await asyncio.sleep(LATENCY_SECONDS)
                sink.write(piece)
                await sink.drain()

    @contextlib.contextmanager
    def measure(self, job: str, variant: str) -> Iterator[None]:
        self.requests = self.data_requests = self.sent_bytes = 0
        started = time.monotonic()
        yield
        seconds = time.monotonic() - started
        figures = f"{self.requests}\t{self.data_requests}\t{self.sent_bytes / MIB:.1f}\t{seconds:.1f}"
        print(f"{figures}\t{job}\t{variant}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    for program in ["minio", "nginx", "sidecar"]:
        parser.add_argument(program)
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--model-mib", type=int, default=4096)
    jobs = {
        "epochs": run_epochs,
        "sessions": run_sessions,
        "revocation": run_revocation,
        "model": run_model,
        "download": run_download,
        "delta": run_delta,
        "iceberg": run_iceberg,
    }
    parser.add_argument("--jobs", nargs="+", choices=jobs, default=list(jobs))
    parser.add_argument("--variants", nargs="+", choices=VARIANTS, default=VARIANTS)
    options = parser.parse_args()
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", MINIO_BROWSER="off", MINIO_UPDATE="off")
    os.environ.update(MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=PASSWORD)
    link = Link(free_port(), free_port())
    threading.Thread(target=asyncio.run, args=[link.serve()], daemon=True).start()
    command = [options.minio, "server", "--quiet", "--address", f"127.0.0.1:{link.origin_port}"]
    with (
        tempfile.TemporaryDirectory() as data,
        Issuer(data, link.origin_port) as issuer,
        running([*command, f"{data}/minio"], link.origin_port, "/minio/health/cluster", issuer.minio_environment()),
    ):
        options.issuer = issuer
        s3_client(link.origin_port).create_bucket(Bucket="lake")
        print("requests\tfor data\tMiB\tseconds\tjob\tthrough")
        for job in options.jobs:
            jobs[job](link, options)


def upload_files(link: Link, count: int) -> list[int]:
    writer = s3_client(link.origin_port)
    numbers = list(range(count))
    with ThreadPoolExecutor(THREADS) as threads:
        list(threads.map(lambda n: writer.put_object(Bucket="lake", Key=f"data/{n}", Body=file_content(n)), numbers))
    time.sleep(SETTLE_SECONDS)
    return numbers


def run_epochs(link: Link, options: argparse.Namespace) -> None:
    """Each epoch has new processes and, in a group, a new pod."""
    numbers = upload_files(link, options.files)
    context = multiprocessing.get_context("spawn")
    for variant in options.variants:
        with empty_cache(variant, link, options) as start_pods:
            for epoch in [1, 2]:
                random.Random(epoch).shuffle(numbers)
                shares = [numbers[start::PROCESSES] for start in range(PROCESSES)]
                with (
                    start_pods(1) as ports,
                    ProcessPoolExecutor(PROCESSES, context) as processes,
                    link.measure(f"epoch {epoch}", variant),
                ):
                    list(processes.map(read_files, ports * PROCESSES, shares))


def file_content(number: int) -> bytes:
    return random.Random(number).randbytes(FILE_BYTES)


def read_files(port: int, numbers: list[int]) -> None:
    client = s3_client(port)

    def read(number: int) -> None:
        body = client.get_object(Bucket="lake", Key=f"data/{number}")["Body"].read()
        check(body == file_content(number), f"file {number}")

    with ThreadPoolExecutor(THREADS) as threads:
        list(threads.map(read, numbers))


def run_sessions(link: Link, options: argparse.Namespace) -> None:
    """The sidecars sign as their pods, each with its own session. The members have no identity."""
    numbers = upload_files(link, options.files)

    def run_epoch(job: str, variant: str, ports: list[int], max_requests: float = float("inf")) -> None:
        random.Random(job).shuffle(numbers)
        with link.measure(job, variant):
            check(count_allowed(link, ports, numbers) == len(numbers) * len(READ_KINDS), job)
        if link.requests > max_requests:
            raise ValueError(f"{job} sent {link.requests} requests, but the target is {max_requests:.0f}")

    run_epoch("sessions", "direct", [link.port])
    target = link.requests * MAX_WARM_SHARE
    for variant, pods in [("disk-immutable", 1), ("readers", PODS)]:
        with role_cache(variant, "24h", link, options) as start_pods:
            with start_pods(READER, pods) as ports:
                run_epoch("sessions, epoch 1", variant, ports)
                options.issuer.wait_for_renewals(pods)
                run_epoch("sessions, epoch 2", variant, ports, target)
            if variant == "readers":
                with start_pods(READER, pods) as ports:
                    run_epoch("sessions, new job", variant, ports, target)


def run_revocation(link: Link, options: argparse.Namespace) -> None:
    """Both roles have the same ServiceAccount."""
    numbers = upload_files(link, REVOCATION_FILES)

    def warm(ports: list[int]) -> None:
        check(count_allowed(link, ports, numbers) == len(numbers) * len(READ_KINDS), "the allowed role's data")

    def expect_denials(job: str, variant: str, ports: list[int]) -> None:
        with link.measure(job, variant):
            if count := count_allowed(link, ports, numbers):
                raise ValueError(f"the {job} was allowed {count} reads through {variant}")

    with role_cache("readers", "24h", link, options) as start_pods:
        with start_pods(READER, 1) as ports:
            warm(ports)
        with start_pods(WRITER, 1) as ports:
            expect_denials("denied role", "readers", ports)
    for variant in ["disk-immutable", "readers"]:
        with role_cache(variant, f"{REVOCATION_SECONDS}s", link, options) as start_pods, start_pods(READER, 1) as ports:
            warm(ports)
            options.issuer.set_read_access(READER, "Deny")
            deadline = time.monotonic() + REVOCATION_SECONDS
            # Hits must not extend the time.
            while time.monotonic() < deadline:
                count_allowed(link, ports, numbers)
            expect_denials("revoked role", variant, ports)
            options.issuer.set_read_access(READER, "Allow")


def count_allowed(link: Link, ports: list[int], numbers: list[int]) -> int:
    """Spreads the files over the pods, reads each in all ways, and returns the number of reads that succeed."""
    # With IRSA, each application has a session that its sidecar does not know.
    clients = [s3_client(port, None if port == link.port else uuid.uuid4().hex) for port in ports]

    def read(index: int) -> int:
        return sum(is_allowed(clients[index % len(clients)], kind, numbers[index]) for kind in READ_KINDS)

    with ThreadPoolExecutor(THREADS) as threads:
        return sum(threads.map(read, range(len(numbers))))


def is_allowed(client: Any, kind: str, number: int) -> bool:
    target = {"Bucket": "lake", "Key": f"data/{number}"}
    try:
        if kind == "head":
            check(client.head_object(**target)["ContentLength"] == FILE_BYTES, f"the size of file {number}")
        elif kind == "whole":
            check(client.get_object(**target)["Body"].read() == file_content(number), f"file {number}")
        else:
            body = client.get_object(**target, Range="bytes=100-")["Body"].read()
            check(body == file_content(number)[100:], f"the end of file {number}")
    except ClientError as error:
        if error.response["Error"]["Code"] not in ["403", "AccessDenied"]:
            raise
        return False
    return True


def upload_model(link: Link, mebibytes: int) -> int:
    """Returns the model's checksum."""
    checksum = 0
    with tempfile.NamedTemporaryFile() as model:
        for number in range(mebibytes):
            block = random.Random(number).randbytes(MIB)
            checksum = zlib.crc32(block, checksum)
            model.write(block)
        model.flush()
        s3_client(link.origin_port).upload_file(model.name, "lake", "data/model")
    time.sleep(SETTLE_SECONDS)
    return checksum


def run_download(link: Link, options: argparse.Namespace) -> None:
    """One client reads a cold object whole, from an origin that limits each connection."""
    checksum = upload_model(link, DOWNLOAD_MIB)
    link.bytes_per_second = DOWNLOAD_BYTES_PER_SECOND
    for variant in options.variants:
        with empty_cache(variant, link, options) as start_pods, start_pods(1) as [port]:
            client = s3_client(port)
            with link.measure("download", variant):
                check(read_model(client, [{}]) == checksum, "the download")
    link.bytes_per_second = None


def run_model(link: Link, options: argparse.Namespace) -> None:
    size = options.model_mib * MIB
    checksum = upload_model(link, options.model_mib)
    ranges = [{"Range": f"bytes={start}-{start + RANGE_BYTES - 1}"} for start in range(0, size, RANGE_BYTES)]
    reads: dict[str, list[dict[str, str]]] = {"whole": [{}], "in ranges": ranges}
    # nginx would break the signatures of ranges.
    runs = [("whole", "nginx")] + [(name, variant) for name in reads for variant in ["direct", "readers"]]
    for name, variant in [(name, variant) for name, variant in runs if variant in options.variants]:
        with empty_cache(variant, link, options) as start_pods, start_pods(PODS) as ports:
            clients = [s3_client(port) for port in ports]
            with ThreadPoolExecutor(PODS) as threads, link.measure(f"model, {name}", variant):
                check(set(threads.map(read_model, clients, [reads[name]] * PODS)) == {checksum}, "the model")


def read_model(client: Any, reads: list[dict[str, str]]) -> int:
    checksum = 0
    for arguments in reads:
        for block in client.get_object(Bucket="lake", Key="data/model", **arguments)["Body"].iter_chunks(MIB):
            checksum = zlib.crc32(block, checksum)
    return checksum


def run_delta(link: Link, options: argparse.Namespace) -> None:
    """Another writer commits between the queries, which must see that at once. nginx would serve a stale log."""
    for variant in [variant for variant in options.variants if variant != "nginx"]:
        table = f"s3://lake/delta-{variant}"
        for commit in range(COMMITS):
            append(table, link.origin_port, commit)
        time.sleep(SETTLE_SECONDS)
        with empty_cache(variant, link, options) as start_pods, start_pods(1) as [port]:
            for name, commits in [("cold", COMMITS), ("warm", COMMITS), ("after a commit", COMMITS + 1)]:
                if commits > COMMITS:
                    append(table, link.origin_port, COMMITS)
                with link.measure(f"Delta, {name}", variant):
                    delta = deltalake.DeltaTable(table, storage_options=delta_options(port))
                    rows = delta.to_pyarrow_dataset().to_table()
                check(set(rows["commit"].to_pylist()) == set(range(commits)), f"the table through {variant}")


def run_iceberg(link: Link, options: argparse.Namespace) -> None:
    """Like `run_delta`. The catalog is a SQLite file."""
    for variant in [variant for variant in options.variants if variant != "nginx"]:
        with tempfile.TemporaryDirectory() as directory:
            writer = iceberg_catalog(directory, link.origin_port)
            writer.create_namespace(variant)
            table = writer.create_table((variant, "sales"), commit_rows(0).schema)
            for commit in range(COMMITS):
                table.append(commit_rows(commit))
            time.sleep(SETTLE_SECONDS)
            with empty_cache(variant, link, options) as start_pods, start_pods(1) as [port]:
                for name, commits in [("cold", COMMITS), ("warm", COMMITS), ("after a commit", COMMITS + 1)]:
                    if commits > COMMITS:
                        table.append(commit_rows(COMMITS))
                    with link.measure(f"Iceberg, {name}", variant):
                        rows = iceberg_catalog(directory, port).load_table((variant, "sales")).scan().to_arrow()
                    check(set(rows["commit"].to_pylist()) == set(range(commits)), f"the table through {variant}")


def iceberg_catalog(directory: str, port: int) -> Any:
    keys = {"s3.access-key-id": USER, "s3.secret-access-key": PASSWORD, "s3.region": REGION}
    places = {"uri": f"sqlite:///{directory}/db", "warehouse": "s3://lake/iceberg"}
    return pyiceberg.catalog.load_catalog("jobs", **keys, **places, **{"s3.endpoint": f"http://127.0.0.1:{port}"})


def commit_rows(commit: int) -> Any:
    rng = random.Random(commit)
    return pyarrow.table({"commit": [commit] * 50_000, "value": [rng.random() for _ in range(50_000)]})


def append(table: str, port: int, commit: int) -> None:
    deltalake.write_deltalake(table, commit_rows(commit), mode="append", storage_options=delta_options(port))


def delta_options(port: int) -> dict[str, str]:
    keys = {"aws_access_key_id": USER, "aws_secret_access_key": PASSWORD, "aws_region": REGION}
    return {**keys, "aws_endpoint_url": f"http://127.0.0.1:{port}", "aws_allow_http": "true"}


def s3_client(port: int, unknown_session: str | None = None) -> Any:
    """Uses the port as a proxy, so that all pods send the same host, as they do in a cluster."""
    config = Config(proxies={"http": f"http://127.0.0.1:{port}"}, s3={"addressing_style": "path"}, read_timeout=600)
    session = boto3.Session(unknown_session or USER, PASSWORD, unknown_session, REGION)
    return session.client("s3", endpoint_url="http://minio.test", config=config)


def check(is_correct: bool, what: str) -> None:
    if not is_correct:
        raise ValueError(f"{what} differs from what was written")


@contextlib.contextmanager
def empty_cache(variant: str, link: Link, options: argparse.Namespace) -> Iterator[StartPods]:
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        cache: dict[str, Any] = {"local": {"directory": f"{directory}/cache", "capacity": "10Gi"}}
        port = link.port
        if variant == "nginx":
            port = free_port()
            config = pathlib.Path(directory, "nginx.conf")
            config.write_text(NGINX_CONFIG.format(directory=directory, origin=link.port, port=port))
            stack.enter_context(running([options.nginx, "-e", "stderr", "-c", str(config)], port, "/ready"))
        elif variant.startswith("disk"):
            cache.update(IMMUTABLE if variant == "disk-immutable" else {})
            port = stack.enter_context(listening(options.sidecar, [link.port], cache=cache))
        if variant != "readers":
            yield lambda pods: contextlib.nullcontext([port] * pods)
            return
        reader = IMMUTABLE | stack.enter_context(members(options.sidecar, link, cache | IMMUTABLE))

        @contextlib.contextmanager
        def start_readers(pods: int) -> Iterator[list[int]]:
            with contextlib.ExitStack() as job:
                yield [job.enter_context(listening(options.sidecar, [link.port], cache=reader)) for _ in range(pods)]

        yield start_readers


@contextlib.contextmanager
def role_cache(variant: str, interval: str, link: Link, options: argparse.Namespace) -> Iterator[StartRolePods]:
    signing = {"region": REGION, "asPod": True, "anySessionActsAsPod": True}
    sites = [{"name": "minio", "backends": backends([link.port]), "host": "origin.test", "awsSigv4": signing}]
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        cache = {**IMMUTABLE, "revalidateAfter": interval, "local": {"directory": directory, "capacity": "10Gi"}}
        if variant == "readers":
            cache = stack.enter_context(members(options.sidecar, link, cache, sites=sites))

        @contextlib.contextmanager
        def start_pods(role: str, count: int) -> Iterator[list[int]]:
            environments = [options.issuer.pod_environment(role) for _ in range(count)]
            pods = [listening(options.sidecar, [link.port], env, cache=cache, sites=sites) for env in environments]
            with contextlib.ExitStack() as job:
                yield [job.enter_context(pod) for pod in pods]

        yield start_pods


@contextlib.contextmanager
def members(sidecar: str, link: Link, cache: dict[str, Any], **fields: Any) -> Iterator[dict[str, Any]]:
    """Runs a group's members, and yields the cache settings of a reader."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        ports = [free_port() for _ in range(MEMBERS)]
        group = {"address": "127.0.0.1", "members": backends(ports), "certificate": write_certificate(directory)}
        for port in ports:
            member = {**cache, "group": {**group, "port": port}}
            stack.enter_context(listening(sidecar, [link.port], cache=member, **fields))
        yield {"local": {"capacity": 0}, "group": group}


if __name__ == "__main__":
    main()
