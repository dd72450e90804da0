"""Runs the steps that workloads.py describes with boto3."""

import hashlib
import pathlib
import sys
from collections.abc import Callable
from typing import Any

import boto3  # type: ignore[import-not-found]
import urllib3  # type: ignore[import-not-found]
from botocore.exceptions import ClientError  # type: ignore[import-not-found]

BUCKET, PREFIX, ODD_NAME = sys.argv[1:]
SMALL = pathlib.Path("small").read_bytes()
s3 = boto3.client("s3")


def at(name: str) -> dict[str, str]:
    return {"Bucket": BUCKET, "Key": PREFIX + name}


def get(name: str, **options: str) -> str:
    return hashlib.sha256(s3.get_object(**at(name), **options)["Body"].read()).hexdigest()


def list_names() -> str:
    pages = s3.get_paginator("list_objects_v2").paginate(Bucket=BUCKET, Prefix=PREFIX, MaxKeys=2)
    return ",".join(key.removeprefix(PREFIX) for key in pages.search("Contents[].Key"))


def use_presigned(method: str, name: str, body: bytes | None = None) -> Any:
    return urllib3.request(method, s3.generate_presigned_url(f"{method.lower()}_object", at(name)), body=body)


def post_form() -> str:
    form = s3.generate_presigned_post(**at("form"))
    return str(urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("small", SMALL)}).status)


STEPS: dict[str, Callable[[], Any]] = {
    "multipart": lambda: s3.upload_file("large", **at("large")),
    "put": lambda: s3.put_object(**at(ODD_NAME), Body=SMALL, Metadata={"color": "dark blue"}),
    "put-empty": lambda: s3.put_object(**at("changing")),
    "put-checksum": lambda: s3.put_object(**at("checksum"), Body=SMALL, ChecksumAlgorithm="SHA256"),
    "copy": lambda: s3.copy_object(**at("copy"), CopySource=at("checksum")),
    "get-empty": lambda: get("changing"),
    "put-if-absent": lambda: s3.put_object(**at("changing"), Body=SMALL, IfNoneMatch="*"),
    "put-if-match": lambda: s3.put_object(
        **at("changing"), Body=SMALL, IfMatch=s3.head_object(**at("changing"))["ETag"]
    ),
    "get-changed": lambda: get("changing"),
    "get-large": lambda: get("large"),
    "get-range": lambda: get("large", Range="bytes=100-199"),
    "list": list_names,
    "presigned-get": lambda: hashlib.sha256(use_presigned("GET", ODD_NAME).data).hexdigest(),
    "presigned-put": lambda: str(use_presigned("PUT", "presigned", SMALL).status),
    "presigned-post": post_form,
    "copy-parts": lambda: s3.copy(at("large"), **at("large-copy")),
    "delete": lambda: s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": f"{PREFIX}changing"}]}),
    "get-deleted": lambda: get("changing"),
}

for step, run in STEPS.items():
    try:
        result = run()
    except ClientError as error:
        result = error.response["Error"]["Code"]
    print(step, result if isinstance(result, str) else "ok")
