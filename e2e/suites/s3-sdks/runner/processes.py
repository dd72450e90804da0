"""Runs servers on loopback."""

import contextlib
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator

START_TIMEOUT_SECONDS = 60


def isolate_clients() -> None:
    """Keep the user's AWS settings and proxies from the clients, so that these run with their defaults."""
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            del os.environ[name]
    os.environ.update(
        AWS_EC2_METADATA_DISABLED="true", AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull
    )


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
    # `urlopen` keeps the trusted certificates of its first call, and so would ignore a new SSL_CERT_FILE.
    with contextlib.suppress(OSError), urllib.request.build_opener().open(url, timeout=START_TIMEOUT_SECONDS):
        return True
    return False
