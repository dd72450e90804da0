"""Reads objects, and scans Parquet files for pyarrow, with smart_open and its default settings."""

from typing import Any

import smart_open  # type: ignore[import-not-found]
from protocol import Message, digest, serve
from pyarrow import compute, parquet  # type: ignore[import-not-found]


def get(client: Any, request: Message) -> Message:
    with open_object(client, request) as file:
        return digest(file, request)


def scan(client: Any, request: Message) -> Message:
    with open_object(client, request) as file:
        # One thread reads the columns in the same order each time.
        table = parquet.ParquetFile(file).read(list(request["columns"]), use_threads=False)
    return {"sums": [compute.sum(column).as_py() for column in table.columns]}


def open_object(client: Any, request: Message) -> Any:
    url = f"s3://{request['bucket']['name']}/{request['key']}"
    return smart_open.open(url, "rb", transport_params={"client": client})


if __name__ == "__main__":
    serve({"get": get, "scan": scan})
