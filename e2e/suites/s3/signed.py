"""One promise about requests that the sidecar signs, and keys that it gives out, kept or not, with boto3.

    signed.py CHECK THROUGH DIRECT USER PASSWORD ADMIN [AUTHORIZATION]

THROUGH is the URL of a sidecar that signs requests to MinIO, DIRECT that of MinIO behind it, ADMIN that of the sidecar's own. A file with what gets keys
there may follow. Exit code 0 if CHECK holds. Each check has its own bucket.
"""
import io
import os
import sys
import time
import urllib.request
from typing import Any
from urllib.error import HTTPError

import boto3
import clients
from boto3.s3.transfer import TransferConfig
from botocore import UNSIGNED
from botocore.client import Config
from botocore.exceptions import NoCredentialsError
from clients import MIB, REGION, error_of, pattern

CHECK, THROUGH, DIRECT, USER, PASSWORD, ADMIN, *AUTHORIZATION = sys.argv[1:]
BUCKET = CHECK.replace("_", "-")
# Characters that are signed in another way than they are sent, by one client or the other.
NAMES = ["plain", "a b", "a+b", "a(b)'c*!", "ü/☃", "100%", "~a=b&c?d#e", "x;y:z@,$"]

admin = clients.s3(DIRECT, USER, PASSWORD)


def anonymous() -> Any:
    config = Config(signature_version=UNSIGNED, s3={"addressing_style": "path"}, retries={"max_attempts": 1})
    return boto3.client("s3", endpoint_url=THROUGH, region_name=REGION, config=config)


def clients_without_keys_do_all_that_the_site_may() -> None:
    s3 = anonymous()
    for name in NAMES:
        s3.put_object(Bucket=BUCKET, Key=name, Body=name.encode(), Metadata={"note": "a  b"})
        assert admin.get_object(Bucket=BUCKET, Key=name)["Body"].read() == name.encode(), name
        assert s3.get_object(Bucket=BUCKET, Key=name)["Body"].read() == name.encode(), name
        assert s3.list_objects_v2(Bucket=BUCKET, Prefix=name)["KeyCount"] >= 1, name
    assert s3.get_object(Bucket=BUCKET, Key="plain", Range="bytes=1-2")["Body"].read() == b"la"
    s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": name} for name in NAMES]})
    assert admin.list_objects_v2(Bucket=BUCKET)["KeyCount"] == 0


def keys_of_the_client_do_not_matter() -> None:
    s3 = clients.s3(THROUGH, "test", "test")
    s3.put_object(Bucket=BUCKET, Key="a", Body=b"body")
    assert s3.get_object(Bucket=BUCKET, Key="a")["Body"].read() == b"body"
    url = admin.generate_presigned_url("get_object", Params={"Bucket": BUCKET, "Key": "a"})
    # Signed for the host that it names.
    request = urllib.request.Request(url.replace(DIRECT, THROUGH), headers={"Host": DIRECT.removeprefix("http://")})
    with urllib.request.urlopen(request) as response:
        assert response.read() == b"body"


def a_large_body_is_refused_unless_it_may_go_unsigned() -> None:
    request = urllib.request.Request(f"{THROUGH}/{BUCKET}/a", data=pattern(5 * MIB), method="PUT")
    try:
        urllib.request.urlopen(request)
        raise AssertionError("it went through")
    except HTTPError as error:
        text = error.read().decode()
        assert error.code == 413 and "unsignedPayload" in text, text


def large_bodies_stay_streams() -> None:
    s3, body = anonymous(), pattern(20 * MIB)
    transfer = TransferConfig(multipart_threshold=6 * MIB, multipart_chunksize=6 * MIB)
    s3.upload_fileobj(io.BytesIO(body), BUCKET, "parts", Config=transfer)
    assert admin.get_object(Bucket=BUCKET, Key="parts")["Body"].read() == body


def virtual_hosted_requests_keep_their_bucket() -> None:
    def client(endpoint: str) -> Any:
        # With the sidecar as the proxy, the names need not resolve.
        config = Config(s3={"addressing_style": "virtual"}, proxies={"http": THROUGH})
        keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
        return boto3.client("s3", endpoint_url=endpoint, region_name=REGION, config=config, **keys)

    admin.create_bucket(Bucket="logs")
    assert error_of(client("http://unknown.test").put_object, Bucket=BUCKET, Key="logs/a", Body=b"a") == ("400", 400)
    s3 = client("http://known.test")
    keys = [f"logs/{name}" for name in NAMES]
    for key in keys:
        s3.put_object(Bucket=BUCKET, Key=key, Body=key.encode())
        for reader in [admin, s3]:
            assert reader.get_object(Bucket=BUCKET, Key=key)["Body"].read() == key.encode(), key
    assert s3.list_objects_v2(Bucket=BUCKET)["KeyCount"] == len(keys)
    s3.delete_objects(Bucket=BUCKET, Delete={"Objects": [{"Key": key} for key in keys]})
    for bucket in [BUCKET, "logs"]:
        assert admin.list_objects_v2(Bucket=bucket)["KeyCount"] == 0, bucket


def sdks_find_the_keys_of_the_pod() -> None:
    """By the variables that the webhook sets, and nothing else."""
    url = f"{ADMIN}/aws/credentials"
    for headers, status in [({}, 401), ({"Authorization": "guessed"}, 401), ({"Host": "attacker.example.com"}, 403)]:
        try:
            urllib.request.urlopen(urllib.request.Request(url, headers=headers))
            raise AssertionError(f"{headers} are enough")
        except HTTPError as error:
            assert error.code == status, (headers, error.code)
    os.environ["AWS_CONTAINER_CREDENTIALS_FULL_URI"] = url
    os.environ["AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"] = AUTHORIZATION[0]
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    s3 = boto3.client("s3", endpoint_url=DIRECT, region_name=REGION, config=Config(s3={"addressing_style": "path"}))
    end = time.monotonic() + 60
    while True:
        try:
            s3.put_object(Bucket=BUCKET, Key="allowed/a", Body=b"body")
            break
        except NoCredentialsError:
            assert time.monotonic() < end
    assert s3.get_object(Bucket=BUCKET, Key="allowed/a")["Body"].read() == b"body"
    refused = error_of(s3.put_object, Bucket=BUCKET, Key="other", Body=b"body")
    assert refused == ("AccessDenied", 403), "the session's policy narrows the role"


def requests_are_signed_with_the_keys_of_the_pod() -> None:
    s3 = anonymous()
    s3.put_object(Bucket=BUCKET, Key="allowed/a", Body=b"body")
    assert s3.get_object(Bucket=BUCKET, Key="allowed/a")["Body"].read() == b"body"
    assert error_of(s3.put_object, Bucket=BUCKET, Key="other", Body=b"body") == ("AccessDenied", 403)


CHECKS = [
    clients_without_keys_do_all_that_the_site_may,
    keys_of_the_client_do_not_matter,
    a_large_body_is_refused_unless_it_may_go_unsigned,
    large_bodies_stay_streams,
    virtual_hosted_requests_keep_their_bucket,
    sdks_find_the_keys_of_the_pod,
    requests_are_signed_with_the_keys_of_the_pod,
]
admin.create_bucket(Bucket=BUCKET)
{check.__name__: check for check in CHECKS}[CHECK]()
