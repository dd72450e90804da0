"""What all checks of S3 have in common: a client, and content."""
import hashlib
from collections.abc import Callable
from typing import Any

import boto3
from botocore.client import Config
from botocore.exceptions import ClientError

REGION = "us-east-1"
MIB = 1 << 20


def s3(endpoint: str, user: str, password: str, token: str | None = None, **config: Any) -> Any:
    """A client that tries once, as this user."""
    return boto3.client(
        "s3",
        endpoint_url=endpoint,
        region_name=REGION,
        aws_access_key_id=user,
        aws_secret_access_key=password,
        aws_session_token=token,
        config=Config(signature_version="s3v4", s3={"addressing_style": "path"}, retries={"max_attempts": 1}, **config),
    )


def pattern(length: int) -> bytes:
    """Bytes of which no two MiB are alike."""
    block = hashlib.sha256(b"block").digest() * (MIB // 32)
    return b"".join(
        bytes([n % 256]) + block[1 : min(MIB, length - n * MIB)] for n in range((length + MIB - 1) // MIB)
    )[:length]


def error_of(call: Callable[..., Any], *args: Any, **kwargs: Any) -> tuple[str, int] | None:
    """Code and status that a call fails with."""
    try:
        call(*args, **kwargs)
    except ClientError as error:
        return error.response["Error"]["Code"], error.response["ResponseMetadata"]["HTTPStatusCode"]
    return None
