"""Measures real S3 clients directly and through caches, and prints a Markdown row for each client and target.

Fails if a client fails or its result differs from the direct one. A failure through rclone or nginx only marks its row.
"""

import argparse
import contextlib
import dataclasses
import hashlib
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator

import datasets
import servers
import spark
from clients import CLIENTS

# The targets of each cache: the first run of a client, and the same again in a new process.
CACHES = {
    "default": ("default", "warm"),
    "immutable": ("immutable", "immutable-warm"),
    "rclone": ("rclone", "rclone-warm"),
    "nginx": ("nginx", "nginx-warm"),
}
SIDECAR_CACHES = {"default": {}, "immutable": {"revalidateAfter": "1h", "immutable": [f"*/{datasets.PREFIX}*"]}}
SIDECAR_TARGETS = [target for cache in SIDECAR_CACHES for target in CACHES[cache]]
TARGETS = ["direct", *(target for targets in CACHES.values() for target in targets)]
HALVES = sorted({client.half for client in CLIENTS.values()})
CLIENT_TIMEOUT_SECONDS = 600


@dataclasses.dataclass(frozen=True)
class Measurement:
    seconds: float
    cpu_seconds: float
    requests: int
    sent: int
    result: str


@dataclasses.dataclass(frozen=True)
class Row:
    client: str
    target: str
    round: int
    measured: Measurement
    direct: Measurement

    def ratios(self) -> dict[str, float]:
        return {
            "time": self.measured.seconds / self.direct.seconds,
            "requests": self.measured.requests / self.direct.requests,
            "bytes": self.measured.sent / self.direct.sent,
        }


class ClientError(Exception):
    pass


def parse_options() -> argparse.Namespace:
    def names(known: list[str]) -> Callable[[str], list[str]]:
        def parse(text: str) -> list[str]:
            if unknown := set(text.split(",")) - {*known, "all"}:
                raise argparse.ArgumentTypeError(f"{', '.join(unknown)} is not all or one of {', '.join(known)}")
            return text.split(",")

        return parse

    parser = argparse.ArgumentParser(prog="e2e/bench/first-reads/run", description=__doc__)
    add = parser.add_argument
    add("--sidecar", metavar="PATH", help="the sidecar's binary")
    clients = [*HALVES, "spark", *CLIENTS]
    add("--clients", type=names(clients), default="tuning", help=f"all, or some of {', '.join(clients)} (tuning)")
    add(
        "--targets",
        type=names(TARGETS),
        default="direct,default,immutable",
        help=f"all, or some of {', '.join(TARGETS)} (%(default)s); without direct, its last measurement is reused",
    )
    add("--variant", choices=datasets.VARIANTS, help="the file sizes (those of the client's half)")
    add("--scale", type=float, default=1.0, help="multiplies the size of each file (1)")
    add("--slowdown", type=float, help="how many times slower than S3 the origin is (depends on the client)")
    add("--signing", choices=servers.SIGNINGS, default="s3", help="how the sidecar gets its key (%(default)s)")
    add("--rounds", type=int, default=1, help="measurements per row, of which the median counts (1)")
    add("--trace", action="store_true", help="print the origin's requests and the cache's metrics to standard error")
    add("--json", type=pathlib.Path, metavar="FILE", help="append a line for each measurement")
    add("--samples", type=pathlib.Path, metavar="FILE", help="append the samples that limits.tsv refers to")
    options = parser.parse_args()
    if "all" in options.targets:
        options.targets = TARGETS
    options.clients = [name for name, client in CLIENTS.items() if {name, *client.groups()} & {*options.clients}]
    if options.sidecar is None and set(options.targets) & set(SIDECAR_TARGETS):
        parser.error("these targets need --sidecar")
    return options


def main() -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    options = parse_options()
    print("| Client | Target | Time | Requests | Bytes | Seconds | Client's CPU | Origin's requests | Origin's MiB |")
    print("|---|---|---|---|---|---|---|---|---|", flush=True)
    rows: list[Row] = []
    failures: list[str] = []
    for name in options.clients:
        trial = Trial(name, options)
        rows += trial.run()
        failures += trial.failures
    if options.json:
        with options.json.open("a") as file:
            file.writelines(json.dumps(dataclasses.asdict(row) | row.ratios()) + "\n" for row in rows)
    if options.samples:
        with options.samples.open("a") as file:
            file.writelines(f"first-reads: {key}\tours\t{number}\t{value:f}\n" for key, number, value in samples(rows))
    if failures:
        sys.exit(f"failed: {', '.join(failures)}")


class Trial:
    """One client's measurements."""

    def __init__(self, name: str, options: argparse.Namespace) -> None:
        self.name, self.options, self.client = name, options, CLIENTS[name]
        self.slowdown = options.slowdown or self.client.slowdown
        self.sizes = datasets.VARIANTS[options.variant or self.client.half].scaled(options.scale)
        target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", servers.REPOSITORY / "target")).resolve()
        self.root = target / "bench/first-reads" / fingerprint(str(self.sizes), "datasets.py")
        self.rows: list[Row] = []
        self.failures: list[str] = []

    def run(self) -> list[Row]:
        if self.client.prepare is None:
            data = spark.ensure_tables(self.root, self.sizes)
        else:
            data = datasets.ensure(self.root, self.client.dataset, self.sizes)
        with servers.origin(data, self.slowdown) as origin:
            for number in range(1, self.options.rounds + 1):
                direct = self.measure_direct(origin)
                self.record(Row(self.name, "direct", number, direct, direct))
                for cache in CACHES:
                    for target, measured in self.measure_cache(cache, origin, direct):
                        self.record(Row(self.name, target, number, measured, direct))
        return self.rows

    def measure_direct(self, origin: servers.Origin) -> Measurement:
        saved = self.root / f"{self.name}-{fingerprint(str(self.slowdown), 'clients.py', 'requirements.txt')}.json"
        if "direct" in self.options.targets or not saved.exists():
            saved.write_text(json.dumps(dataclasses.asdict(self.measure("direct", f"http://{origin.address}", origin))))
        return Measurement(**json.loads(saved.read_text()))

    def measure_cache(self, cache: str, origin: servers.Origin, direct: Measurement) -> list[tuple[str, Measurement]]:
        cold, warm = CACHES[cache]
        if not {cold, warm} & set(self.options.targets):
            return []
        results = []
        with self.start(cache, origin.address) as endpoint:
            for target in [cold, warm] if warm in self.options.targets else [cold]:
                try:
                    measured = self.measure(target, endpoint, origin)
                    if measured.result != direct.result:
                        raise ClientError(f"the result is {measured.result:.200}, but directly {direct.result:.200}")
                except ClientError as error:
                    print(f"{self.name} through {target}: {error}", file=sys.stderr)
                    print(f"| {self.name} | {target} | **failed** | | | | | | |", flush=True)
                    if cache in SIDECAR_CACHES:
                        self.failures.append(f"{self.name} through {target}")
                    break
                results.append((target, measured))
        return results

    def start(self, cache: str, backend: str) -> contextlib.AbstractContextManager[str]:
        if cache in SIDECAR_CACHES:
            options = self.options
            return servers.sidecar(options.sidecar, options.signing, SIDECAR_CACHES[cache], backend, options.trace)
        return servers.rclone(backend) if cache == "rclone" else servers.nginx(backend)

    def measure(self, target: str, endpoint: str, origin: servers.Origin) -> Measurement:
        if self.client.prepare is None:
            command = spark.query(self.name, endpoint)
        else:
            command = [sys.executable, "-B", str(servers.HERE / "clients.py"), self.name, endpoint]
        with servers.scratch() as home:
            env = servers.client_environment(home)
            process = subprocess.run(
                command, env=env, cwd=home, capture_output=True, text=True, timeout=CLIENT_TIMEOUT_SECONDS, check=False
            )
        requests = origin.take_requests()
        if process.returncode != 0:
            without_frames = [line for line in process.stderr.splitlines() if not line.startswith(("\t", "  "))]
            raise ClientError("\n".join(without_frames)[-2500:])
        report = json.loads(process.stdout.splitlines()[-1])
        began = report.pop("began")
        # This leaves out Spark's warm-up.
        requests = [request for request in requests if request.began >= began]
        if self.options.trace:
            print_trace(f"{self.name}, {target}", began, requests)
        return Measurement(**report, requests=len(requests), sent=sum(request.sent for request in requests))

    def record(self, row: Row) -> None:
        """Prints the medians after the last round."""
        self.rows.append(row)
        if row.round < self.options.rounds:
            return
        rounds = [
            [*r.ratios().values(), m.seconds, m.cpu_seconds, m.requests, m.sent / datasets.MIB]
            for r in self.rows
            if r.target == row.target and (m := r.measured)
        ]
        cells = "{:.2f} | {:.2f} | {:.2f} | {:.2f} | {:.2f} | {:.0f} | {:.1f}".format(
            *map(statistics.median, zip(*rounds, strict=True))
        )
        print(f"| {row.client} | {row.target} | {cells} |", flush=True)


def fingerprint(text: str, *sources: str) -> str:
    return hashlib.sha256("".join([text, *((servers.HERE / n).read_text() for n in sources)]).encode()).hexdigest()[:10]


def print_trace(title: str, began: float, requests: list[servers.Request]) -> None:
    print(f"# {title}: start and end in seconds, status, bytes sent, request", file=sys.stderr)
    for r in requests:
        times = f"{r.began - began:7.3f} {r.ended - began:7.3f}"
        print(f"{times} {r.status} {r.sent:9} {r.method} {r.path} {r.query or r.range}", file=sys.stderr)


def samples(rows: list[Row]) -> Iterator[tuple[str, int, float]]:
    """Yields the sidecar's ratios, and the worst of each group in each round, with and without `immutable`."""
    worst: dict[tuple[str, int], float] = {}
    for row in rows:
        if row.target not in SIDECAR_TARGETS:
            continue
        client, figures = CLIENTS[row.client], row.ratios()
        cache = next(cache for cache, targets in CACHES.items() if row.target in targets)
        if client.stops_early:
            # The read-ahead window is three times what has been read, so such a client has its own limit.
            figures["stopped bytes"] = figures.pop("bytes")
        for figure, value in figures.items():
            yield f"{row.client} {row.target} {figure}", row.round, value
            key = (f"worst {client.groups()[0]} {cache} {figure}", row.round)
            worst[key] = max(value, worst.get(key, 0))
    yield from ((key, number, value) for (key, number), value in worst.items())


if __name__ == "__main__":
    main()
