"""Writes objects through the S3 API, and knows what a read of them must return."""

import random
import time
import zlib

from bucket import Bucket
from clients import Read, Result

MIB = 1 << 20
# Objects are not cached during their first two seconds.
CACHEABLE_AFTER_SECONDS = 3


class Dataset:
    def __init__(self, bucket: Bucket) -> None:
        self.bucket = bucket
        self.s3 = bucket.connect()
        self.parts: dict[str, list[bytes]] = {}
        self.last_write = 0.0

    def add_random(self, key: str, part_sizes: list[int]) -> None:
        generator = random.Random(key)
        self.add(key, [generator.randbytes(size) for size in part_sizes])

    def add(self, key: str, parts: list[bytes]) -> None:
        if self.parts.get(key) == parts:
            return
        target = {"Bucket": self.bucket.name, "Key": key}
        if len(parts) == 1:
            self.s3.put_object(**target, Body=parts[0])
        else:
            target["UploadId"] = self.s3.create_multipart_upload(**target)["UploadId"]
            uploaded = [
                {"PartNumber": number, "ETag": self.s3.upload_part(**target, PartNumber=number, Body=part)["ETag"]}
                for number, part in enumerate(parts, 1)
            ]
            self.s3.complete_multipart_upload(**target, MultipartUpload={"Parts": uploaded})
        self.parts[key] = parts
        self.last_write = time.monotonic()

    def wait_until_cacheable(self) -> None:
        time.sleep(max(0, self.last_write + CACHEABLE_AFTER_SECONDS - time.monotonic()))

    def expected(self, read: Read) -> Result:
        body = self.parts[read.key][read.part - 1] if read.part else b"".join(self.parts[read.key])
        if read.range:
            first, last = read.range.removeprefix("bytes=").split("-")
            if first and int(first) >= len(body):
                return {"error": "416 InvalidRange"}
            body = body[int(first) : int(last or len(body)) + 1] if first else body[-int(last) :]
        return {"length": len(body), "crc32": zlib.crc32(body)}
