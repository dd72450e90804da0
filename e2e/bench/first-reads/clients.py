"""The clients. Apart from the endpoint and the key, all have their default settings.

clients.py NAME ENDPOINT

Runs one client, and prints its measurement as JSON. Each function imports its library and returns the job, and only
the job is timed.
"""

import dataclasses
import json
import pathlib
import random
import sys
import tarfile
import tempfile
import time
import zlib
from collections.abc import Callable
from functools import partial
from typing import Any

from datasets import BUCKET, PREFIX

ACCESS_KEY = "reader"
SECRET_KEY = "secret"
REGION = "us-east-1"
ROOT = f"{BUCKET}/{PREFIX}"
# These are not adjacent, so clients cannot merge their ranges.
COLUMNS = ["c3", "c9"]

type Job = Callable[[], object]


def read_with_pandas(endpoint: str) -> Job:
    import pandas  # type: ignore[import-untyped,import-not-found,unused-ignore]
    import pyarrow.dataset  # type: ignore[import-not-found] # noqa: F401
    import s3fs  # type: ignore[import-not-found] # noqa: F401

    def job() -> object:
        # Without storage options, pandas would use pyarrow's file system.
        frame = pandas.read_parquet(f"s3://{ROOT}table/", columns=COLUMNS, storage_options={"endpoint_url": endpoint})
        return [zlib.crc32(frame[name].to_numpy().tobytes()) for name in COLUMNS]

    return job


def read_shard(endpoint: str) -> Job:
    import s3fs

    def job() -> object:
        checksum = 0
        files = s3fs.S3FileSystem(endpoint_url=endpoint)
        with files.open(f"{ROOT}shard/shard.tar") as file, tarfile.open(fileobj=file, mode="r|") as archive:
            for member in archive:
                if content := archive.extractfile(member):
                    checksum = zlib.crc32(content.read(), checksum)
        return checksum

    return job


def boto3_client(endpoint: str) -> Any:
    import boto3  # type: ignore[import-not-found]

    return boto3.client("s3", endpoint_url=endpoint)


def download(endpoint: str) -> Job:
    client = boto3_client(endpoint)

    def job() -> object:
        with tempfile.TemporaryDirectory() as directory:
            path = pathlib.Path(directory, "model.bin")
            client.download_file(BUCKET, f"{PREFIX}model/model.bin", str(path))
            return zlib.crc32(path.read_bytes())

    return job


def load_images(choose: Callable[[list[str]], list[str]], endpoint: str) -> Job:
    client = boto3_client(endpoint)

    def job() -> object:
        pages = client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=f"{PREFIX}images/")
        keys = choose([entry["Key"] for page in pages for entry in page["Contents"]])
        return [zlib.crc32(client.get_object(Bucket=BUCKET, Key=key)["Body"].read()) for key in keys]

    return job


def sample(share: float, keys: list[str]) -> list[str]:
    return random.Random(1).sample(keys, round(share * len(keys)))


def arrow_files(endpoint: str) -> Any:
    from pyarrow import fs

    return fs.S3FileSystem(endpoint_override=endpoint, region=REGION)


def read_csv(endpoint: str) -> Job:
    from pyarrow import compute, csv

    files = arrow_files(endpoint)

    def job() -> object:
        table = csv.read_csv(files.open_input_stream(f"{ROOT}csv/events.csv"))
        return [compute.sum(table["amount"]).as_py(), zlib.crc32("".join(table["text"].to_pylist()).encode())]

    return job


def read_start_of_csv(endpoint: str) -> Job:
    files = arrow_files(endpoint)

    def job() -> object:
        with files.open_input_stream(f"{ROOT}csv/events.csv") as stream:
            return [zlib.crc32(stream.read(1 << 20)) for _ in range(5)]

    return job


def query_duckdb(condition: str, endpoint: str) -> Job:
    import duckdb  # type: ignore[import-not-found]
    import duckdb_extension_httpfs  # type: ignore[import-not-found]

    database = duckdb.connect(config={"autoinstall_known_extensions": False})
    database.load_extension(str(next(pathlib.Path(duckdb_extension_httpfs.__file__).parent.glob("extensions/*/*"))))
    database.execute(
        f"CREATE SECRET (TYPE s3, KEY_ID '{ACCESS_KEY}', SECRET '{SECRET_KEY}', REGION '{REGION}', "
        f"ENDPOINT '{endpoint.removeprefix('http://')}', URL_STYLE 'path', USE_SSL false)"
    )
    sums = ", ".join(f"sum({name})" for name in COLUMNS)
    query = f"SELECT count(*), {sums} FROM 's3://{ROOT}table/*.parquet' WHERE {condition}"
    return lambda: database.execute(query).fetchone()


def scan_dataset(below_id: int | None, endpoint: str) -> Job:
    from pyarrow import compute, dataset

    files = arrow_files(endpoint)
    condition = None if below_id is None else dataset.field("id") < below_id

    def job() -> object:
        table = dataset.dataset(f"{ROOT}table", filesystem=files).to_table(columns=COLUMNS, filter=condition)
        return [table.num_rows, *(compute.sum(table[name]).as_py() for name in COLUMNS)]

    return job


def query_polars(endpoint: str) -> Job:
    import polars  # type: ignore[import-not-found]

    def job() -> object:
        table = polars.scan_parquet(f"s3://{ROOT}table/*.parquet", storage_options={"aws_endpoint_url": endpoint})
        return table.select(COLUMNS).sum().collect().row(0)

    return job


@dataclasses.dataclass(frozen=True)
class Client:
    # This also names the variant of the data.
    half: str
    dataset: str
    # The origin is this many times slower than S3, so that the client waits for it rather than for two cores.
    slowdown: float
    # This is None for Spark, which spark.py runs.
    prepare: Callable[[str], Job] | None
    stops_early: bool = False

    def groups(self) -> list[str]:
        return ["spark"] if self.prepare is None else [self.half, "all"]


CLIENTS = {
    "pandas": Client("tuning", "table", 6, read_with_pandas),
    "loader": Client("tuning", "images", 4, partial(load_images, list)),
    "csv": Client("tuning", "csv", 8, read_csv),
    "duckdb": Client("tuning", "table", 12, partial(query_duckdb, "true")),
    "duckdb-filter": Client("tuning", "table", 12, partial(query_duckdb, "id < 350000")),
    "loader-sample": Client("tuning", "images", 6, partial(load_images, partial(sample, 0.25))),
    "loader-stop": Client("tuning", "images", 8, partial(load_images, lambda keys: keys[:8]), stops_early=True),
    "tar": Client("held-out", "shard", 8, read_shard),
    "boto3": Client("held-out", "model", 30, download),
    "dataset": Client("held-out", "table", 12, partial(scan_dataset, None)),
    "polars": Client("held-out", "table", 16, query_polars),
    "dataset-filter": Client("held-out", "table", 12, partial(scan_dataset, 300_000)),
    "loader-shuffled": Client("held-out", "images", 4, partial(load_images, partial(sample, 1))),
    "csv-stop": Client("held-out", "csv", 10, read_start_of_csv, stops_early=True),
    "spark-s3a": Client("tuning", "table", 6, None),
    "spark-iceberg": Client("held-out", "table", 6, None),
}


def main(name: str, endpoint: str) -> None:
    prepare = CLIENTS[name].prepare or sys.exit(f"{name} is not a Python client")
    job = prepare(endpoint)
    began, cpu_before = time.time(), time.process_time()
    result = job()
    seconds, cpu_seconds = time.time() - began, time.process_time() - cpu_before
    print(json.dumps({"began": began, "seconds": seconds, "cpu_seconds": cpu_seconds, "result": str(result)}))


if __name__ == "__main__":
    main(*sys.argv[1:])
