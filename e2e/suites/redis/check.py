"""Tests the store with Redis clients: check.py SIDECAR TEST...

`upgrade` and `rollout` need the previous release in PREVIOUS_SIDECAR.
KV_SEED repeats the first sequence of `comparison`.
"""

import json
import os
import random
import re
import shutil
import signal
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import sequences
from harness import REPO, tool
from servers import Store, output, prepare_group, start_group, start_valkey, wait_until

HERE = Path(__file__).parent
NODE_PACKAGES = [
    "@socket.io/redis-adapter@8.3.0",
    "express-rate-limit@8.7.6",
    "ioredis@6.2.0",
    "rate-limit-redis@6.0.1",
    "rate-limiter-flexible@11.7.1",
    "redis-semaphore@5.8.0",
    "socket.io@4.8.4",
    "socket.io-client@4.8.4",
]


def comparison(stack: ExitStack, sidecar: str) -> None:
    valkey = start_valkey(stack)
    # A store without peers represents counters differently.
    stores = [start_group(stack, sidecar, size)[0] for size in (1, 3)]
    classes = stack.enter_context(tempfile.TemporaryDirectory())
    class_path = f"{tool('jedis')}/*:{classes}"
    output("javac", "-cp", class_path, "-d", classes, HERE / "JedisClient.java")
    clients = {
        "redis-py": [sys.executable, HERE / "python_client.py"],
        "go-redis": [tool("go-redis")],
        "Jedis": ["java", "-Dfile.encoding=UTF-8", "-cp", class_path, "JedisClient"],
    }
    seed = int(os.environ.get("KV_SEED") or random.randrange(10**6))
    for name, client in clients.items():
        for protocol in (2, 3):
            print(f"{name}, RESP{protocol}, seed {seed}")
            lines = sequences.generate(seed, 500)
            runs = [output(*client, server.port, protocol, text="\n".join(lines)) for server in (valkey, *stores)]
            for line, *replies in zip(lines, *map(str.splitlines, runs), strict=True):
                assert len({sequences.normalize(line, reply) for reply in replies}) == 1, "\n".join([line, *replies])
            seed += 1


def libraries(stack: ExitStack, sidecar: str) -> None:
    valkey = start_valkey(stack)
    stores = start_group(stack, sidecar, 3)
    sources = HERE / "libraries"
    packages = stack.enter_context(tempfile.TemporaryDirectory())
    output("npm", "install", "--silent", "--ignore-scripts", "--legacy-peer-deps", "--prefix", packages, *NODE_PACKAGES)
    spring = f"{tool('spring-data-redis')}/*:{tool('spring-session')}/*"
    programs = {
        "Laravel": ["php", sources / "laravel.php"],
        "Rails": ["ruby", sources / "rails.rb"],
        "django-redis": [sys.executable, sources / "django_redis_site.py"],
        "Flask-Limiter": [sys.executable, sources / "flask_limiter_site.py"],
        "rate-limit-redis, rate-limiter-flexible": ["node", shutil.copy(sources / "limiters.cjs", packages)],
        "Socket.IO, redis-semaphore": ["node", shutil.copy(sources / "sockets.cjs", packages)],
        "Symfony": ["php", sources / "symfony.php"],
        "Channels, cacheops, requests-cache": [
            tool("python-clients", str(sources / "requirements.txt")),
            sources / "django_extras.py",
        ],
        "Redisson": ["java", "-cp", f"{tool('redisson')}/*", sources / "RedissonLock.java"],
        "Spring": ["java", "-cp", spring, sources / "Spring.java"],
    }
    for name, program in programs.items():
        results = []
        for pods in ([valkey] * 3, stores):
            pods[0].client.flushall()
            results.append(output(*program, *(pod.port for pod in pods)))
        print(name, *results[1].split())
        assert results[0] == results[1], results
        assert not any(json.loads(store.request("GET", "/status"))["problems"] for store in stores)


def races(stack: ExitStack, sidecar: str) -> None:
    """Lets three pods race for each key, while one after another is replaced."""
    stores = start_group(stack, sidecar, 3)
    pool = stack.enter_context(ThreadPoolExecutor(4))

    def replace(store: Store) -> None:
        store.stop()
        store.start(sidecar)
        wait_until(store.client.scan)

    def claim(store: Store, key: int) -> bool:
        return bool(store.client.set(str(key), "mine", nx=True))

    replaced = stores[0]
    replacement = pool.submit(replace, replaced)
    for key in range(10_000):
        if key % 1000 == 999:
            replacement.result()
            replaced = stores[key // 1000 % 3]
            replacement = pool.submit(replace, replaced)
        running = [store for store in stores if replacement.done() or store is not replaced]
        assert sum(pool.map(claim, running, [key] * len(running))) == 1, key
    replacement.result()


def recipes(stack: ExitStack, sidecar: str) -> None:
    stores = start_group(stack, sidecar, 3)
    manual = (REPO / "docs/guides/key-value-store.md").read_text().split("\n## Recipes")[1].split("\n## ")[0]
    flags, django, express, limit = re.findall(r"```\w+\n(.*?)```", manual, re.DOTALL)

    def run(store: Store, interpreter: str, code: str) -> str:
        ports = {"7070": store.http_port, "6379": store.port}
        return output(interpreter, "-c", re.sub("7070|6379", lambda port: str(ports[port[0]]), code))

    assert [run(store, "sh", line) for store, line in zip(stores, flags.splitlines(), strict=True)][-1] == "on"

    # The cluster test runs these two sites.
    assert django in (HERE / "applications/django_site.py").read_text()
    assert express in (HERE / "applications/express_site.mjs").read_text()

    requests = f"import time; time.time = lambda: 0\n{limit}print(sum(is_allowed('a') for _ in range(60)))"
    for store, allowed in zip(stores, (60, 40, 0), strict=True):
        assert int(run(store, sys.executable, requests)) == allowed
        assert store.client.ttl("rate/a/0") > 0


def stalled_peer(stack: ExitStack, sidecar: str) -> None:
    for flags, delayed_writes in [([], 1), (["--redis-no-wait"], 0)]:
        writer, stalled = start_group(stack, sidecar, 2, *flags)
        writer.request("PUT", "/map?k=a&wait=1")
        # The first write makes its store the primary.
        writer.client.set("a", "first")
        stalled.process.send_signal(signal.SIGSTOP)
        delays = []
        for number in range(20):
            start = time.monotonic()
            writer.client.set("a", number)
            delays.append(time.monotonic() - start)
        assert sum(delay > 0.9 for delay in delays) == delayed_writes, delays
        stalled.process.send_signal(signal.SIGCONT)
        wait_until(stalled.has, "a", b"19")


def upgrade(stack: ExitStack, sidecar: str) -> None:
    snapshots = stack.enter_context(tempfile.TemporaryDirectory())
    stores = prepare_group(stack, 3)
    for store in stores:
        store.flags.append(f"--snapshot={tempfile.mkdtemp(dir=snapshots)}")
        store.start(os.environ["PREVIOUS_SIDECAR"])
    last = stores[-1]
    wait_until(last.request, "GET", "/status")
    last.request("PUT", "/map?k=count&ttl=1h&wait=2&timeout=25s", "100")
    exported = json.loads(output(sidecar, "kv", "export", f"--address=127.0.0.1:{last.http_port}"))
    assert exported["value"] == "MTAw" and exported["ttl"] > 3000, exported

    for count, upgraded in enumerate(stores, 1):
        upgraded.stop()
        upgraded.start(sidecar)
        wait_until(upgraded.client.scan)
        for store in stores[:count] * 100:
            store.client.incr("count")
        upgraded.client.set("session", count, ex=3600)
        assert all(store.has("session", b"%d" % count) for store in stores)
        upgraded.client.delete("session")
        assert not any(store.has("session", b"%d" % count) for store in stores)
        last.request("PUT", "/map?k=flag", str(count))
        wait_until(upgraded.has, "flag", b"%d" % count)
    for store in stores:
        wait_until(store.has, "count", b"700")
    for store in stores:
        store.stop()

    # With its peers stopped, the store has only the snapshot that the other release wrote.
    last.start(os.environ["PREVIOUS_SIDECAR"])
    wait_until(last.has, "flag", b"3")
    last.request("PUT", "/map?k=flag", "old")
    last.stop()
    last.start(sidecar)
    wait_until(last.has, "flag", b"old")
    assert last.client.incr("count") == 701 and last.client.ttl("count") > 3000


def rollout(stack: ExitStack, sidecar: str) -> None:
    """Replaces stores that serve Redis clients, and uses both releases at each step."""
    old_sidecar = os.environ["PREVIOUS_SIDECAR"]
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    stores = prepare_group(stack, 3)
    for store in stores:
        (directory / str(store.port)).mkdir()
        store.flags.append(f"--snapshot={directory}/{store.port}")
        store.start(old_sidecar)
    for store in stores:
        wait_until(store.client.scan)
    stores[0].client.set("kept", "old", ex=3600)
    for store in stores:
        store.client.incr("views")
    wait_until(stores[0].has, "views", b"3")
    address = f"--address=127.0.0.1:{stores[0].http_port}"
    (directory / "export").write_text(output(old_sidecar, "kv", "export", address))
    pool = stack.enter_context(ThreadPoolExecutor(3))

    # A store without peers has only what the old release has saved.
    stores[0].stop()
    restored = Store(stack, f"--snapshot={shutil.copytree(directory / str(stores[0].port), directory / 'copy')}")
    restored.start(sidecar)
    wait_until(restored.has, "kept", b"old")
    assert restored.client.incr("views") == 4 and restored.client.ttl("kept") > 3000

    for count, upgraded in enumerate(stores, 1):
        upgraded.stop()
        upgraded.start(sidecar)
        wait_until(upgraded.client.scan)
        upgraded.client.hset(b"hash\xff", str(count), "1")
        for writer in stores:
            writer.client.incr("count")
            assert writer.client.set("session", count, nx=True, ex=3600)
            assert all(store.has("session", b"%d" % count) for store in stores)
            writer.client.delete("session")
        for key in range(300):
            claims = [pool.submit(store.client.setnx, f"{count}/{key}", 1) for store in stores]
            # The releases are not atomic together.
            assert 1 <= sum(bool(claim.result()) for claim in claims) <= 1 + len(stores) - count, key
        for store in stores:
            wait_until(store.has, "count", b"%d" % (3 * count))
    assert all(store.client.hlen(b"hash\xff") == 3 and store.has("kept", b"old") for store in stores)
    stores[0].client.delete("kept", "views")
    output(sidecar, "kv", "import", address, directory / "export")
    assert stores[0].client.mget("kept", "views") == [b"old", b"3"] and stores[0].client.ttl("kept") > 3000


TESTS = {test.__name__: test for test in (comparison, libraries, races, recipes, rollout, stalled_peer, upgrade)}
for test_name in sys.argv[2:]:
    with ExitStack() as servers:
        TESTS[test_name](servers, sys.argv[1])
    print(f"{test_name}: passed")
