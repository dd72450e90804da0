"""Finds programs, and runs servers on loopback."""

import contextlib
import itertools
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator

START_TIMEOUT_SECONDS = 60
# These lie below the ephemeral ports, so no connection can take one before its server listens.
PORTS = itertools.cycle(range(10_000 + os.getpid() % 20 * 1000, 32_000))


def tool(name: str, *arguments: str) -> str:
    script = pathlib.Path(__file__).parents[4] / "hack/tool"
    return subprocess.run([script, name, *arguments], stdout=subprocess.PIPE, text=True, check=True).stdout.strip()


def isolate_clients() -> None:
    """Keep the user's AWS settings and proxies from the clients, so that these run with their defaults."""
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            del os.environ[name]
    os.environ.update(
        AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull
    )


def free_port() -> int:
    while True:
        port = next(PORTS)
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port


@contextlib.contextmanager
def running(command: list[str], ready_url: str, environment: dict[str, str] | None = None) -> Iterator[None]:
    with (
        tempfile.TemporaryFile("w+") as log,
        subprocess.Popen(command, stdout=log, stderr=log, env=environment) as process,
    ):
        try:
            deadline = time.monotonic() + START_TIMEOUT_SECONDS
            while not responds(ready_url):
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    sys.exit(f"{command[0]} did not start: {log.read()}")
                time.sleep(0.05)
            yield
        finally:
            process.kill()


def responds(url: str) -> bool:
    with contextlib.suppress(OSError), urllib.request.urlopen(url, timeout=START_TIMEOUT_SECONDS):
        return True
    return False
