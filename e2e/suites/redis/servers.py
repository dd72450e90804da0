"""Starts stores and Valkey on loopback."""

import os
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from http.client import HTTPConnection
from pathlib import Path

import redis
from harness import free_port, tool


def output(*command: object, text: str = "") -> str:
    return subprocess.check_output(list(map(str, command)), input=text, encoding="utf-8", timeout=900)


def wait_until(condition: Callable[..., object], *arguments: object) -> None:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        with suppress(ConnectionError, redis.ConnectionError):
            if condition(*arguments):
                return
        time.sleep(0.05)
    raise TimeoutError(condition, arguments)


class Server:
    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.port = free_port()
        self.client = redis.Redis("127.0.0.1", self.port, socket_timeout=30)

    def spawn(self, *command: object) -> None:
        self.process = self.stack.enter_context(subprocess.Popen(list(map(str, command))))
        self.stack.callback(self.process.kill)

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(60) == 0


class Store(Server):
    def __init__(self, stack: ExitStack, *flags: str) -> None:
        super().__init__(stack)
        self.http_port = free_port()
        self.flags = [f"--port={self.http_port}", "--log-level=error", *flags]

    def start(self, sidecar: str, *flags: str) -> None:
        self.spawn(sidecar, "kv", *self.flags, *flags, f"--redis={self.port}")

    def request(self, method: str, target: str, body: str = "") -> bytes:
        connection = HTTPConnection("127.0.0.1", self.http_port, timeout=30)
        connection.request(method, target, body)
        return connection.getresponse().read()

    def has(self, key: str, value: bytes) -> bool:
        return self.request("GET", f"/value?k={key}") == value


def prepare_group(stack: ExitStack, size: int) -> list[Store]:
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    (directory / "key").write_text(os.urandom(32).hex())
    ports = [free_port() for _ in range(size)]
    flags = [
        f"--shared-key={directory}/key",
        "--peer-address=127.0.0.1",
        *(f"--peer=127.0.0.1:{port}" for port in ports),
    ]
    return [Store(stack, f"--peer-port={port}", *flags) for port in ports]


def start_group(stack: ExitStack, sidecar: str, size: int, *flags: str) -> list[Store]:
    stores = prepare_group(stack, size) if size > 1 else [Store(stack)]
    for store in stores:
        store.start(sidecar, *flags)
    for store in stores:
        wait_until(store.client.scan)
    return stores


def start_valkey(stack: ExitStack) -> Server:
    server = Server(stack)
    server.spawn(
        tool("valkey-server"), "--bind", "127.0.0.1", "--port", server.port, "--save", "", "--logfile", os.devnull
    )
    wait_until(server.client.ping)
    return server
