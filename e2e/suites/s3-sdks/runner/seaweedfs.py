"""Runs SeaweedFS on loopback."""

import contextlib
import json
import pathlib
import tempfile
from collections.abc import Iterator

from bucket import Bucket
from harness import free_port, tool
from processes import running


@contextlib.contextmanager
def running_seaweedfs() -> Iterator[Bucket]:
    ports = {
        f"{part}.{port}": free_port() for part in ["master", "volume", "filer", "s3"] for port in ["port", "port.grpc"]
    }
    bucket = Bucket(f"http://127.0.0.1:{ports['s3.port']}", "us-east-1", "lake", "reader", "not-a-secret-at-all")
    keys = {"accessKey": bucket.access_key, "secretKey": bucket.secret_key}
    with tempfile.TemporaryDirectory() as directory:
        identities = pathlib.Path(directory, "identities.json")
        identities.write_text(
            json.dumps({"identities": [{"name": "reader", "credentials": [keys], "actions": ["Admin"]}]})
        )
        flags = ports | {
            "dir": directory,
            "ip": "127.0.0.1",
            "master.telemetry": "false",
            "volume.minFreeSpace": "1GiB",
            "filer.localSocket": f"{directory}/filer.sock",
            "s3": "true",
            "s3.config": identities,
            "s3.localSocket": f"{directory}/s3.sock",
            "s3.port.iceberg": 0,
        }
        command = [
            tool("weed"),
            f"-logdir={directory}",
            "server",
            *(f"-{name}={value}" for name, value in flags.items()),
        ]
        with running(command, f"{bucket.endpoint}/healthz"):
            bucket.connect().create_bucket(Bucket=bucket.name)
            yield bucket
