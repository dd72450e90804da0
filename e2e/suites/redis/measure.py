"""Measures a release build's Redis port: measure.py SIDECAR cpu|conditional|full_cache|churn..."""

import csv
import re
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from statistics import median

import redis
from harness import tool
from servers import Server, output, start_group, start_valkey

DEFAULT_MEMORY_LIMIT_KIB = 128 * 1024


def benchmark(server: Server, options: str) -> str:
    program = Path(tool("valkey-server")).with_name("valkey-benchmark")
    return output(program, "-p", server.port, "--csv", *options.split())


def cpu_microseconds(server: Server) -> float:
    threads = Path(f"/proc/{server.process.pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1000


def cpu(stack: ExitStack, sidecar: str) -> None:
    servers = {"sidecar": start_group(stack, sidecar, 1)[0], "Valkey": start_valkey(stack)}
    for depth, count in [(1, 30_000), (16, 240_000)]:
        for command in ("set", "get", "incr"):
            costs: dict[str, list[float]] = {name: [] for name in servers}
            for name, server in list(servers.items()) * 5:
                before = cpu_microseconds(server)
                benchmark(server, f"-t {command} -P {depth} -n {count} -r 10000 -d 100")
                costs[name].append((cpu_microseconds(server) - before) / count)
            for name, runs in costs.items():
                print(f"{command}, pipeline {depth}, {name}: {median(runs):.2f} µs ({min(runs):.2f}-{max(runs):.2f})")


def sent_segments(servers: Sequence[Server]) -> int:
    """Counts the TCP segments with data on the servers' open connections. Each frame to a peer is one."""
    sockets = output("ss", "--tcp", "--info", "--processes", "--numeric", "--oneline")
    pids = "|".join(str(server.process.pid) for server in servers)
    return sum(map(int, re.findall(rf"pid=(?:{pids}),.* data_segs_out:(\d+)", sockets)))


def conditional(stack: ExitStack, sidecar: str) -> None:
    """Measures conditional commands among 12 stores. Messages and CPU are for all stores, with replication."""
    stores = start_group(stack, sidecar, 12)
    for store in stores * 3:
        store.client.set("taken", 1, nx=True)
    # A store asks only the owners once it has synced with each peer.
    time.sleep(15)
    count = 1000
    commands = {
        "SET XX that fails": "SET missing:__rand_int__ 1 XX",
        "SET NX that wins": "SET lock:__rand_int__ 1 NX",
        "script that increments": "EVAL return(redis.call('incr',KEYS[1])) 1 rate:__rand_int__",
    }
    for name, command in commands.items():
        segments = sent_segments(stores)
        before = sum(map(cpu_microseconds, stores))
        (result,) = csv.DictReader(benchmark(stores[0], f"-c 1 -n {count} -r 100000000 {command}").splitlines())
        cost = (sum(map(cpu_microseconds, stores)) - before) / count
        messages = (sent_segments(stores) - segments) / count
        latencies = f"p50 {result['p50_latency_ms']} ms, p99 {result['p99_latency_ms']} ms"
        print(f"{name}: {latencies}, {messages:.1f} messages, {cost:.0f} µs of CPU")


def full_cache(stack: ExitStack, sidecar: str) -> None:
    """Logs users in while ten times the store's default size passes through a cache."""
    stores = start_group(stack, sidecar, 3, "--redis-cache-database=1")
    caches = [redis.Redis("127.0.0.1", store.port, db=1, socket_timeout=30) for store in stores]
    session = b"s" * 300
    logins = [f"login/{number}" for number in range(1024)]
    for number, login in enumerate(logins):
        pipeline = caches[number % 3].pipeline(transaction=False)
        for page in range(32):
            pipeline.set(f"page/{number}/{page}", bytes(20 * 1024), ex=3600)
        pipeline.execute()
        assert stores[number % 3].client.set(login, session, nx=True, ex=3600)
        assert stores[(number + 1) % 3].client.get(login) == session
    for store in stores:
        assert store.client.exists(*logins) == len(logins)
        (peak_kib,) = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{store.process.pid}/status").read_text())
        print(f"peak memory: {int(peak_kib) // 1024} MiB")
        assert int(peak_kib) < DEFAULT_MEMORY_LIMIT_KIB


def churn(stack: ExitStack, sidecar: str) -> None:
    """Writes 2,000 new keys a second with a 10 s TTL, for ten minutes."""
    stores = start_group(stack, sidecar, 3)
    start = time.monotonic()
    peaks = []
    for batch in range(1, 6001):
        pipeline = stores[batch % 3].client.pipeline(transaction=False)
        for number in range(200):
            pipeline.set(f"session/{batch}/{number}", bytes(100), ex=10)
        pipeline.execute()
        time.sleep(max(0, start + batch / 10 - time.monotonic()))
        if batch % 600 == 0:
            statuses = "".join(Path(f"/proc/{store.process.pid}/status").read_text() for store in stores)
            peaks.append(max(map(int, re.findall(r"RssAnon:\s*(\d+)", statuses))) / 1024)
            print(f"{time.monotonic() - start:.0f} s: {peaks[-1]:.1f} MiB in the largest store")
    assert max(peaks[5:]) < 1.2 * max(peaks[:5]), "memory keeps growing"


MEASUREMENTS = {function.__name__: function for function in (cpu, conditional, full_cache, churn)}
for measurement in sys.argv[2:]:
    with ExitStack() as processes:
        MEASUREMENTS[measurement](processes, sys.argv[1])
