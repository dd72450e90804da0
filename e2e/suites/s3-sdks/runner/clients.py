"""Runs each client as a process that takes one line of JSON per read, and answers with another.

A request has the fields of `Read`, and `bucket`. The answer has the `length` and `crc32` of the bytes, the `sums` of a
scan's columns, or an `error`. For `get`, the SDKs add what they make of the response's headers. After `pause_at` bytes,
a client says that it has `paused`, and waits for one more line.
"""

import contextlib
import dataclasses
import json
import pathlib
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from typing import Any

from bucket import Bucket
from harness import tool

Result = dict[str, Any]
SUITE = pathlib.Path(__file__).parents[1]
SDKS = ["java", "go", "boto3"]
READ_TIMEOUT_SECONDS = 120


@dataclasses.dataclass(frozen=True)
class Read:
    key: str
    operation: str = "get"
    range: str | None = None
    part: int | None = None
    columns: str | None = None
    pause_at: int = 0

    def __str__(self) -> str:
        selection = self.range or self.columns or (self.part and f"part {self.part}")
        return f"{self.operation} {self.key}" + (f" ({selection})" if selection else "")


class Client:
    def __init__(self, name: str, command: list[str]) -> None:
        self.name = name
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def read(self, bucket: Bucket, read: Read) -> Result:
        self.begin(bucket, read)
        return self.answer()

    def begin(self, bucket: Bucket, read: Read) -> None:
        self.send({**dataclasses.asdict(read), "bucket": dataclasses.asdict(bucket)})

    def resume(self) -> None:
        self.send({})

    def send(self, message: dict[str, Any]) -> None:
        print(json.dumps(message), file=self.process.stdin, flush=True)

    def answer(self) -> Result:
        assert self.process.stdout
        watchdog = threading.Timer(READ_TIMEOUT_SECONDS, self.process.kill)
        watchdog.daemon = True
        watchdog.start()
        line = self.process.stdout.readline()
        watchdog.cancel()
        if not line:
            sys.exit(f"the {self.name} client crashed, or did not answer within {READ_TIMEOUT_SECONDS} s")
        return dict(json.loads(line))

    def close(self) -> None:
        self.process.kill()
        self.process.wait()


def compile_java(classes: str) -> list[str]:
    """Return the command that runs a class."""
    class_path = f"{tool('s3-java-client')}/*:{classes}"
    subprocess.run(["javac", "-cp", class_path, "-d", classes, *SUITE.glob("java/*.java")], check=True)
    return ["java", "-cp", class_path, "-Dslf4j.internal.verbosity=ERROR", f"-Djava.io.tmpdir={classes}"]


@contextlib.contextmanager
def running_clients() -> Iterator[dict[str, Client]]:
    with tempfile.TemporaryDirectory() as classes, contextlib.ExitStack() as stack:
        java = compile_java(classes)
        commands = {
            "java": [*java, "SdkClient"],
            "go": [tool("s3-go-client")],
            "boto3": [sys.executable, "-B", f"{SUITE}/python/boto3_client.py"],
            "iceberg": [*java, "IcebergClient"],
            "smart_open": [sys.executable, "-B", f"{SUITE}/python/smart_open_client.py"],
        }
        yield {name: stack.enter_context(contextlib.closing(Client(name, commands[name]))) for name in commands}
