"""Reads objects with boto3 and its default settings."""

import contextlib
import tempfile
from typing import Any

from protocol import Message, digest, serve


def get(client: Any, request: Message) -> Message:
    selection = {name: request[field] for name, field in [("Range", "range"), ("PartNumber", "part")] if request[field]}
    response = client.get_object(Bucket=request["bucket"]["name"], Key=request["key"], **selection)
    with contextlib.closing(response["Body"]) as body:
        return digest(body, request) | {
            "content_length": response.get("ContentLength"),
            "content_range": response.get("ContentRange"),
            "etag": response.get("ETag"),
            "parts": response.get("PartsCount"),
        }


def download(client: Any, request: Message) -> Message:
    with tempfile.TemporaryDirectory() as directory:
        client.download_file(request["bucket"]["name"], request["key"], f"{directory}/download")
        with open(f"{directory}/download", "rb") as file:
            return digest(file, request)


if __name__ == "__main__":
    serve({"get": get, "download": download})
