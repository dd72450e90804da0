"""Where a client reads, and as whom."""

import dataclasses
from typing import Any

import boto3  # type: ignore[import-not-found]


@dataclasses.dataclass(frozen=True)
class Bucket:
    endpoint: str
    region: str
    name: str
    access_key: str
    secret_key: str
    session_token: str | None = None

    def connect(self) -> Any:
        session = boto3.Session(self.access_key, self.secret_key, self.session_token, self.region)
        return session.client("s3", endpoint_url=self.endpoint)
