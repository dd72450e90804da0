"""Tests how data enters a store and outlives its pods, with Valkey, MinIO and Gitea: persistence.py SIDECAR TEST...

`restore` and `churn` measure, and are for a release build. CHURN_SECONDS shortens the latter's hour.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from http.client import HTTPConnection
from pathlib import Path

import redis
from gitea import Gitea
from harness import free_port, tool
from servers import Server, Store, output, start_group, start_valkey, wait_until


class Group:
    """Three stores with snapshots in a bucket of MinIO. Each keeps its ports across restarts."""

    def __init__(self, stack: ExitStack, sidecar: str, interval: str = "5m") -> None:
        self.sidecar = sidecar
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (self.folder / "data/backups").mkdir(parents=True)
        files = {"sealKeyFile": os.urandom(32).hex(), "accessKeyFile": "minioadmin", "secretKeyFile": "minioadmin"}
        for name, text in files.items():
            (self.folder / name).write_text(text)
        self.minio = Server(stack)
        self.start_minio()
        bucket = {"name": "backups", "endpoint": f"http://127.0.0.1:{self.minio.port}", "interval": interval}
        bucket |= {name: str(self.folder / name) for name in files}
        self.stores = [Store(stack) for _ in range(3)]
        ports = [free_port() for _ in self.stores]
        backends = [{"addresses": [f"127.0.0.1:{port}" for port in ports]}]
        for store, port in zip(self.stores, ports, strict=True):
            peers = {"address": "127.0.0.1", "port": port, "plainText": True, "backends": backends}
            kv = {"port": store.http_port, "redis": {"port": store.port}, "peers": peers, "snapshotBucket": bucket}
            (self.folder / f"{store.port}.json").write_text(json.dumps({"kv": kv}))
        self.start(self.stores)

    def start_minio(self) -> None:
        address = f"--address=127.0.0.1:{self.minio.port}"
        command = [tool("minio"), "server", "--quiet", address, self.folder / "data"]
        self.minio.spawn("env", "MINIO_BROWSER=off", "MINIO_UPDATE=off", *command)

        def is_ready() -> bool:
            connection = HTTPConnection("127.0.0.1", self.minio.port, timeout=30)
            connection.request("GET", "/minio/health/cluster")
            return connection.getresponse().status == 200

        wait_until(is_ready)

    def start(self, stores: list[Store], waits: bool = True) -> None:
        for store in stores:
            flags = ["--admin-address=127.0.0.1:0", "--log-level=error"]
            store.spawn(self.sidecar, "run", f"--config={self.folder}/{store.port}.json", *flags)
        for store in stores * waits:
            wait_until(store.client.scan)

    def stop(self) -> None:
        for store in self.stores:
            store.process.terminate()
        assert [store.process.wait(60) for store in self.stores] == [0] * 3


def dump(port: int) -> dict[tuple[int, bytes], object]:
    """Returns each key's type and value, and its TTL in thousands of seconds."""
    keys = {}
    for database in range(16):
        client = redis.Redis("127.0.0.1", port, database)
        readers = {b"string": client.get, b"hash": client.hgetall, b"set": client.smembers}
        for key in client.scan_iter(count=1000):
            kind = client.type(key)
            value = client.zrange(key, 0, -1, withscores=True) if kind == b"zset" else readers[kind](key)
            keys[database, key] = (kind, value, client.ttl(key) // 1000)
    return keys


def fill(port: int, seed: int) -> None:
    rng = random.Random(seed)
    for number in range(120):
        client = redis.Redis("127.0.0.1", port, rng.choice([0, 0, 3, 15]))
        key = rng.choice([b"text", b"\xff\x00"]) + b"%d" % number
        names = [rng.randbytes(rng.choice([0, 8, 8, 300])) for _ in range(rng.choice([1, 5, 40, 700]))]
        match number % 4:
            case 0:
                client.set(key, b"".join(names))
            case 1:
                client.hset(key, mapping=dict(zip(names, reversed(names), strict=True)))
            case 2:
                client.sadd(key, *names)
            case _:
                client.zadd(key, {name: rng.choice([0, -1 / 3, 1e300, float("inf"), rng.random()]) for name in names})
        if rng.random() < 0.5:
            client.expire(key, rng.randrange(1, 100) * 1000 + 900)


def importing(stack: ExitStack, sidecar: str) -> None:
    valkey, stores, copy = start_valkey(stack), start_group(stack, sidecar, 3), start_group(stack, sidecar, 1)[0]
    seed = int(os.environ.get("KV_SEED") or random.randrange(10**6))
    print(f"seed {seed}")
    fill(valkey.port, seed)
    expected = dump(valkey.port)
    valkey.client.rpush("jobs", 1)
    valkey.client.set("huge", bytes(2 << 20))
    valkey.client.hset("codes", mapping={"lasting": 1, "expiring": 2})
    valkey.client.hexpire("codes", 900, "expiring")
    command = [sidecar, "kv", "import", f"redis://localhost:{valkey.port}", f"--redis-port={stores[0].port}"]
    refused = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert refused.returncode == 1, refused
    assert all(word in refused.stderr for word in ["jobs", "huge", "codes", "3 keys"]), refused
    assert not dump(stores[1].port)

    output(*command[:3], f"valkey://localhost:{valkey.port}/3", command[4])
    assert dump(stores[1].port) == {name: key for name, key in expected.items() if name[0] == 3}

    output(*command, "--skip-unsupported")
    assert dump(stores[1].port) == expected
    exported = output(sidecar, "kv", "export", f"--address=127.0.0.1:{stores[2].http_port}")
    output(sidecar, "kv", "import", f"--address=127.0.0.1:{copy.http_port}", text=exported)
    assert dump(copy.port) == expected

    valkey.client.flushall()
    valkey.client.mset({"ended there": 1, "ended here": 1})
    follower = Server(stack)
    follower.spawn(*command, "--follow")
    wait_until(lambda: stores[1].client.exists("ended there", "ended here") == 2)
    stores[1].client.delete("ended here")
    valkey.client.delete("ended there")
    valkey.client.set("new", 1)
    wait_until(lambda: stores[1].client.mget("ended there", "ended here", "new") == [None, None, b"1"])
    valkey.client.set("new", bytes(2 << 20))
    assert follower.process.wait(60) == 1
    assert stores[1].client.get("new") == b"1"


def gitea(stack: ExitStack, sidecar: str) -> None:
    """Moves Gitea's sessions, cache and locks from Valkey to the stores, replaces each store, and stops all of them."""
    valkey, group, site = start_valkey(stack), Group(stack, sidecar), Gitea(stack)
    site.start(valkey.port)
    users = [site.sign_up(f"user{number}") for number in range(3)]
    output(sidecar, "kv", "import", f"redis://127.0.0.1:{valkey.port}", f"--redis-port={group.stores[0].port}")
    valkey.stop()

    def move_to(store: Store) -> None:
        site.start(store.port)
        users.append(site.sign_up(f"user{len(users)}"))
        for user in users:
            user.check()

    move_to(group.stores[1])
    # Gitea lists its cached keys in one hash, which expiry does not shrink.
    group.stores[0].client.hset("MacaronCache", mapping={f"{number:076}": 0 for number in range(14_000)})
    for index, store in enumerate(group.stores):
        move_to(group.stores[index - 1])
        store.stop()
        group.start([store])
    leaver = site.sign_up("leaver")
    leaver.log_out()
    group.stop()
    group.start(group.stores)
    move_to(group.stores[0])
    assert not any(json.loads(store.request("GET", "/status"))["problems"] for store in group.stores)


def killed(stack: ExitStack, sidecar: str) -> None:
    """Kills all stores, and starts them again while the bucket is down."""
    group = Group(stack, sidecar, "1s")
    fill(group.stores[0].port, 1)
    expected = dump(group.stores[1].port)
    time.sleep(10)
    for server in [*group.stores, group.minio]:
        server.process.kill()
        server.process.wait()
    group.start(group.stores, waits=False)
    wait_until(lambda: b"StoreBucketFailing" in group.stores[0].request("GET", "/status"))
    assert all(json.loads(store.request("GET", "/status"))["state"] == "Syncing" for store in group.stores)
    group.start_minio()
    wait_until(group.stores[2].client.scan)
    assert dump(group.stores[2].port) == expected


def last_store(stack: ExitStack, sidecar: str) -> None:
    """Stops the stores one by one. The last one has a write that only the bucket can take."""
    group = Group(stack, sidecar)
    for store in group.stores[:2]:
        store.stop()
    last = group.stores[2]
    last.client.set("last", 1)
    last.process.terminate()
    assert last.process.wait(15) == 0
    group.start(group.stores)
    assert group.stores[0].client.get("last") == b"1"


def restore(stack: ExitStack, sidecar: str) -> None:
    """Times the start of three full stores from the bucket, with small values and with large ones."""
    for size in (100, 10_000):
        group = Group(stack, sidecar)
        client, count = group.stores[0].client, 0
        with suppress(redis.OutOfMemoryError):
            while client.mset({f"key:{count + offset}": os.urandom(size) for offset in range(100)}):
                count += 100
        group.stop()
        started = time.monotonic()
        group.start(group.stores)
        seconds = time.monotonic() - started
        peak = max(peak_mib(store) for store in group.stores)
        print(f"{count} values of {size} B: ready in {seconds:.1f} s, with at most {peak} MiB of memory")
        assert all(store.client.dbsize() == count for store in group.stores) and seconds < 5 and peak < 128
        group.stop()


def peak_mib(store: Store) -> int:
    """Returns the peak resident memory, without the pages of the binary."""
    lines = Path(f"/proc/{store.process.pid}/status").read_text().splitlines()
    sizes = {line.split(":")[0]: int(line.split()[1]) for line in lines if line.endswith(" kB")}
    return (sizes["VmHWM"] - sizes["RssFile"]) >> 10


def churn(stack: ExitStack, sidecar: str) -> None:
    """Adds and removes 1,000 members a second, half in a small sorted set and half in a large one."""
    stores = start_group(stack, sidecar, 3)
    started = time.monotonic()
    for step in range(int(os.environ.get("CHURN_SECONDS", "3600")) * 10):
        pipeline = stores[step % 3].client.pipeline(transaction=False)
        for number in range(step * 50, step * 50 + 50):
            for key, size in [("small", 1), ("large", 5000)]:
                pipeline.zadd(key, {number: number}).zrem(key, number - size)
        pipeline.execute()
        time.sleep(max(0.0, started + step / 10 - time.monotonic()))
    status = json.loads(stores[0].request("GET", "/status"))
    print(
        f"{time.monotonic() - started:.0f} s, {status['usedBytes']} B of values, {status['tombstoneBytes']} B of tombstones"
    )
    assert not status["problems"]


TESTS = {test.__name__: test for test in (churn, gitea, importing, killed, last_store, restore)}
for test_name in sys.argv[2:]:
    with ExitStack() as servers:
        TESTS[test_name](servers, sys.argv[1])
    print(f"{test_name}: passed")
