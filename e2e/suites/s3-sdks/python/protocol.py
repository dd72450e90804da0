"""The client's side of the protocol that clients.py describes."""

import functools
import json
import sys
import zlib
from collections.abc import Callable
from typing import IO, Any

import boto3  # type: ignore[import-not-found]
from botocore.exceptions import ClientError  # type: ignore[import-not-found]

Message = dict[str, Any]
READ_BYTES = 256 << 10


def serve(operations: dict[str, Callable[[Any, Message], Message]]) -> None:
    for line in sys.stdin:
        request = json.loads(line)
        try:
            send(operations[request["operation"]](client_for(**request["bucket"]), request))
        except Exception as error:  # noqa: BLE001 - the runner compares failures too
            send({"error": describe(error)})


@functools.cache
def client_for(endpoint: str, region: str, name: str, access_key: str, secret_key: str, session_token: str) -> Any:
    keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key, "aws_session_token": session_token}
    return boto3.client("s3", endpoint_url=endpoint, region_name=region, **keys)


def digest(body: IO[bytes], request: Message) -> Message:
    length = 0
    checksum = 0
    while block := body.read(READ_BYTES):
        if length < request["pause_at"] <= length + len(block):
            send({"paused": True})
            sys.stdin.readline()
        length += len(block)
        checksum = zlib.crc32(block, checksum)
    return {"length": length, "crc32": checksum}


def send(message: Message) -> None:
    print(json.dumps(message), flush=True)


def describe(error: Any) -> str:
    if isinstance(error, ClientError):
        return f"{error.response['ResponseMetadata']['HTTPStatusCode']} {error.response['Error']['Code']}"
    return describe(error.__cause__) if error.__cause__ else repr(error)
