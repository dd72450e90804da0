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

    def connect(self, service: str = "s3") -> Any:
        session = boto3.Session(self.access_key, self.secret_key, self.session_token, self.region)
        return session.client(service, endpoint_url=self.endpoint)
