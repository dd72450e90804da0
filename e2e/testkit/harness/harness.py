"""Finds the repository's tools, and ports for servers. A suite imports this module through a symbolic link."""

import contextlib
import itertools
import os
import socket
import subprocess
from pathlib import Path

REPO = Path(__file__).resolve().parents[3]
# These lie below the ephemeral ports, so no connection can take one before its server listens. The Rust tests' ports
# start where they end.
PORTS = itertools.cycle(range(10_000 + os.getpid() % 36 * 200, 20_000))


def tool(name: str, *arguments: str) -> str:
    """Returns the path of a tool, which the first call installs."""
    return subprocess.check_output([REPO / "hack/tool", name, *arguments], text=True, timeout=1800).strip()


def free_port() -> int:
    while True:
        port = next(PORTS)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
