"""One promise about a cache that several users share, kept or not, with boto3, pyarrow and DuckDB.

    cached.py CHECK THROUGH DIRECT USER PASSWORD ADMIN

THROUGH is the URL of a sidecar with a cache, DIRECT that of MinIO behind it, ADMIN that of the sidecar's metrics. Exit code 0 if CHECK holds. Each check has its own bucket.
"""
import functools
import io
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import boto3
import clients
import duckdb
import duckdb_extension_httpfs
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
from boto3.s3.transfer import TransferConfig
from botocore import UNSIGNED
from botocore.client import Config
from clients import MIB, REGION, error_of, pattern
from pyarrow import fs

CHECK, THROUGH, DIRECT, USER, PASSWORD, ADMIN = sys.argv[1:]
# What one pod has stored is read by another.
BUCKET = "cached-" + CHECK.replace("_come_from_the_store", "").replace("_are_stored", "").replace("_", "-")
HIT = "sidecar; fwd=stale; fwd-status=304"
# An object is stored at the earliest two seconds after it was written.
DEADLINE = 60
# Of one table.
FILES = 100

admin = clients.s3(DIRECT, USER, PASSWORD)


def guest(*prefixes: str) -> dict[str, str]:
    """A user of a session who may read what is below these prefixes, and nothing else."""
    resources = [f"arn:aws:s3:::{BUCKET}/{prefix}*" for prefix in prefixes]
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": resources}]}
    sts = boto3.client(
        "sts", endpoint_url=DIRECT, region_name=REGION, aws_access_key_id=USER, aws_secret_access_key=PASSWORD
    )
    # MinIO uses neither name, and requires both.
    role = sts.assume_role(RoleArn="arn:aws:iam::0:role/guest", RoleSessionName="guest", Policy=json.dumps(policy))
    given = role["Credentials"]
    return {"user": given["AccessKeyId"], "password": given["SecretAccessKey"], "token": given["SessionToken"]}


def state(response: Any) -> str:
    return response["ResponseMetadata"]["HTTPHeaders"].get("cache-status", "")


def read_until_stored(s3: Any, key: str, body: bytes) -> None:
    """Reads an object until it comes from the store, and never gets anything else."""
    end = time.monotonic() + DEADLINE
    while True:
        got = s3.get_object(Bucket=BUCKET, Key=key)
        assert got["Body"].read() == body, key
        if state(got) == HIT:
            return
        assert time.monotonic() < end, f"{key} is not stored: {state(got)}"


def each_user_gets_what_he_may() -> None:
    owner, visitor = clients.s3(THROUGH, USER, PASSWORD), clients.s3(THROUGH, **guest("shared/"))
    bodies = {"private/a": pattern(3 * MIB), "shared/a": pattern(700_001)}
    for key, body in bodies.items():
        admin.put_object(Bucket=BUCKET, Key=key, Body=body)
        read_until_stored(owner, key, body)
    got = visitor.get_object(Bucket=BUCKET, Key="shared/a")
    assert got["Body"].read() == bodies["shared/a"] and state(got) == HIT, state(got)
    assert error_of(visitor.get_object, Bucket=BUCKET, Key="private/a") == ("AccessDenied", 403)
    got = owner.get_object(Bucket=BUCKET, Key="private/a", Range="bytes=1000000-2000000")
    assert got["Body"].read() == bodies["private/a"][1_000_000:2_000_001] and state(got) == HIT, state(got)


def closed_bucket_is_private_at_once() -> None:
    body = pattern(300_000)
    admin.put_object(Bucket=BUCKET, Key="key", Body=body)
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{BUCKET}/*"}
    admin.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    anonymous = boto3.client("s3", endpoint_url=THROUGH, region_name=REGION, config=Config(signature_version=UNSIGNED))
    read_until_stored(anonymous, "key", body)
    admin.delete_bucket_policy(Bucket=BUCKET)
    for denied in [anonymous, clients.s3(THROUGH, **guest("other/"))]:
        assert error_of(denied.get_object, Bucket=BUCKET, Key="key") == ("AccessDenied", 403)
        assert clients.s3(THROUGH, USER, PASSWORD).get_object(Bucket=BUCKET, Key="key")["Body"].read() == body


def faulty_304_is_not_trusted() -> None:
    body = pattern(300_000)
    admin.put_object(Bucket=BUCKET, Key="private", Body=body)
    owner = clients.s3(THROUGH, USER, PASSWORD)
    end = time.monotonic() + DEADLINE
    while True:
        got = owner.get_object(Bucket=BUCKET, Key="private")
        assert got["Body"].read() == body
        if "untrusted-304" in state(got):
            break
        assert time.monotonic() < end, f"the server is still trusted: {state(got)}"
    visitor = clients.s3(THROUGH, **guest("other/"))
    assert error_of(visitor.get_object, Bucket=BUCKET, Key="private") == ("AccessDenied", 403)


def what_was_written_elsewhere_is_seen_at_once() -> None:
    s3 = clients.s3(THROUGH, USER, PASSWORD)
    for body in [pattern(300_000), pattern(400_000)]:
        admin.put_object(Bucket=BUCKET, Key="key", Body=body)
        read_until_stored(s3, "key", body)
    admin.delete_object(Bucket=BUCKET, Key="key")
    assert error_of(s3.get_object, Bucket=BUCKET, Key="key") == ("NoSuchKey", 404)


def tables_are_read_in_pieces() -> None:
    """As data frames are: pyarrow asks for ranges of a file, which the store has since a client has read it whole."""
    column = list(range(200_000))
    table = pa.table({"number": column, "square": [n * n for n in column]})
    given = guest("tables/")

    def files(endpoint: str, **user: str) -> fs.S3FileSystem:
        return fs.S3FileSystem(endpoint_override=endpoint, region=REGION, **user)

    path = f"{BUCKET}/tables/a.parquet"
    pq.write_table(table, path, filesystem=files(DIRECT, access_key=USER, secret_key=PASSWORD))
    body = admin.get_object(Bucket=BUCKET, Key="tables/a.parquet")["Body"].read()
    read_until_stored(clients.s3(THROUGH, USER, PASSWORD), "tables/a.parquet", body)
    visitor = files(THROUGH, access_key=given["user"], secret_key=given["password"], session_token=given["token"])
    with visitor.open_input_file(path) as file:
        assert pq.read_table(file, columns=["square"]) == table.select(["square"])
        assert pq.read_table(file) == table


def download(s3: Any, key: str) -> tuple[bytes, int]:
    """An object in parts of 8 MiB that are requested at once, as `aws s3 cp` reads it, and how many bytes the origin has sent."""
    by_origin = []

    def seen(http_response: Any, **_: Any) -> None:
        if http_response.headers.get("cache-status", "") != HIT:
            by_origin.append(int(http_response.headers["content-length"]))

    s3.meta.events.register("after-call.s3.GetObject", seen)
    body = io.BytesIO()
    s3.download_fileobj(BUCKET, key, body, Config=TransferConfig(max_concurrency=4))
    s3.meta.events.unregister("after-call.s3.GetObject", seen)
    return body.getvalue(), sum(by_origin)


def downloads_in_parts_are_stored() -> None:
    body, s3 = pattern(24 * MIB), clients.s3(THROUGH, USER, PASSWORD)
    admin.put_object(Bucket=BUCKET, Key="key", Body=body)
    end = time.monotonic() + DEADLINE
    while (got := download(s3, "key"))[1] > 0:
        assert got[0] == body and time.monotonic() < end, got[1]


def downloads_in_parts_come_from_the_store() -> None:
    s3 = clients.s3(THROUGH, USER, PASSWORD)
    # The download itself begins with this too. Where the backend is as near as the store, parts are requested before the store has responded.
    s3.head_object(Bucket=BUCKET, Key="key")
    wait_until_asked(1)
    body, by_origin = download(s3, "key")
    assert body == pattern(24 * MIB) and by_origin <= len(body) / 20, by_origin


def by_aws(target: str) -> list[str]:
    """`aws s3 cp`, which is installed with the libraries."""
    aws = os.path.join(os.path.dirname(sys.executable), "aws")
    return [aws, "--endpoint-url", THROUGH, "s3", "cp", "--only-show-errors", f"s3://{BUCKET}/key", target]


def by_rclone(target: str) -> list[str]:
    options = ["--s3-provider", "Minio", "--s3-endpoint", THROUGH, "--multi-thread-cutoff", "1M", "--config", ""]
    return ["rclone", "copyto", *options, f":s3:{BUCKET}/key", target]


def download_by_programs() -> dict[str, float]:
    """An object as programs download it, in parts that are requested at once: how many bytes the origin has sent to each."""
    credentials = {"AWS_ACCESS_KEY_ID": USER, "AWS_SECRET_ACCESS_KEY": PASSWORD, "AWS_REGION": REGION}
    credentials |= {"RCLONE_S3_ACCESS_KEY_ID": USER, "RCLONE_S3_SECRET_ACCESS_KEY": PASSWORD}
    # Settings of the machine's own account would be mixed in: rclone refuses to start with AWS_CA_BUNDLE.
    others = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    sent = {}
    for program in [by_aws, by_rclone]:
        with tempfile.TemporaryDirectory() as folder:
            target = os.path.join(folder, "key")
            run = functools.partial(
                subprocess.run, program(target), env=others | credentials, check=True, timeout=DEADLINE
            )
            sent[program.__name__] = sent_by_origin(run)
            with open(target, "rb") as file:
                assert file.read() == pattern(24 * MIB), program
    return sent


def downloads_of_programs_are_stored() -> None:
    admin.put_object(Bucket=BUCKET, Key="key", Body=pattern(24 * MIB))
    end = time.monotonic() + DEADLINE
    while sum((sent := download_by_programs()).values()) > MIB:
        assert time.monotonic() < end, sent


def downloads_of_programs_come_from_the_store() -> None:
    clients.s3(THROUGH, USER, PASSWORD).head_object(Bucket=BUCKET, Key="key")
    wait_until_asked(1)
    sent = download_by_programs()
    assert max(sent.values()) <= 24 * MIB / 20, sent


def tables(endpoint: str) -> Any:
    files = fs.S3FileSystem(endpoint_override=endpoint, region=REGION, access_key=USER, secret_key=PASSWORD)
    return ds.dataset(f"{BUCKET}/tables", filesystem=files, format="parquet")


def connect_duckdb(endpoint: str) -> Any:
    extension = next(pathlib.Path(duckdb_extension_httpfs.__file__).parent.glob("extensions/*/*"))
    # It gets others from the internet otherwise.
    db = duckdb.connect(config={"autoinstall_known_extensions": False})
    db.load_extension(str(extension))
    address = endpoint.removeprefix("http://")
    db.execute(
        f"CREATE SECRET (TYPE s3, KEY_ID '{USER}', SECRET '{PASSWORD}', REGION '{REGION}', "
        f"ENDPOINT '{address}', URL_STYLE 'path', USE_SSL false)"
    )
    return db


def highest_by_duckdb(endpoint: str) -> list[tuple[int, int]]:
    """The highest number of each file."""
    files = f"s3://{BUCKET}/tables/*.parquet"
    query = f"SELECT number, max(random) FROM '{files}' GROUP BY number ORDER BY number"
    return connect_duckdb(endpoint).execute(query).fetchall()


def wait_until_cacheable() -> None:
    """Waits until all objects written so far are old enough to be cached."""
    admin.put_object(Bucket=BUCKET, Key="marker", Body=b"a")
    s3 = clients.s3(THROUGH.split(",")[0], USER, PASSWORD)
    end = time.monotonic() + DEADLINE
    while "stored" not in state(s3.get_object(Bucket=BUCKET, Key="marker")):
        assert time.monotonic() < end, "nothing is stored"
        time.sleep(0.2)


def duckdb_saves_origin_bytes() -> None:
    db = connect_duckdb(DIRECT)
    for number in range(4):
        rows = f"SELECT {number} AS number, random() AS random, random() AS other FROM range(500000)"
        db.execute(f"COPY ({rows}) TO 's3://{BUCKET}/tables/{number}.parquet'")
    wait_until_cacheable()
    assert [highest_by_duckdb(THROUGH) for _ in range(2)] == [highest_by_duckdb(DIRECT)] * 2
    assert_no_byte_sent_twice()


def assert_no_byte_sent_twice() -> None:
    """Compares with the stored bytes, because any run of DuckDB may be the first to request an unused column."""
    sent = count("sidecar_http_received_bytes_total")
    end = time.monotonic() + DEADLINE
    while sent > 1.01 * (stored := count("sidecar_cache_stored_bytes")):
        assert time.monotonic() < end, (sent, stored)
        time.sleep(0.2)


def duckdb_sends_only_listings() -> None:
    duckdb_saves_origin_bytes()
    results = "sidecar_http_cache_requests_total"

    def count_forwarded() -> float:
        return count(results) - count(results, 'result="Fresh"') - count(results, 'result="Miss"')

    before = count_forwarded()
    highest_by_duckdb(THROUGH)
    assert_no_byte_sent_twice()
    forwarded = count_forwarded() - before
    assert forwarded == 1, forwarded


def pyarrow_never_mixes_versions() -> None:
    path = f"{BUCKET}/table.parquet"
    direct, through = [
        fs.S3FileSystem(endpoint_override=url, region=REGION, access_key=USER, secret_key=PASSWORD)
        for url in [DIRECT, THROUGH]
    ]

    def write(version: int) -> None:
        # Both versions have the same layout, so pyarrow cannot notice a mix.
        table = pa.table({name: [version] * 200_000 for name in "abc"})
        pq.write_table(table, path, filesystem=direct, compression="none", use_dictionary=False)

    def read_versions(columns: str) -> set[int]:
        with pq.ParquetFile(path, filesystem=through) as file:
            return {file.read(columns=[name])[name][0].as_py() for name in columns}

    write(1)
    wait_until_cacheable()
    assert read_versions("a") == {1}
    write(2)
    try:
        raise AssertionError(f"read the versions {read_versions('ac')}")
    except OSError as error:
        assert "status 412" in str(error), error
    assert read_versions("ac") == {2}


def pods_share_one_download() -> None:
    """THROUGH lists the sidecars of several pods, and ADMIN belongs to the cache behind them."""
    body = pattern(24 * MIB)
    pods = [clients.s3(url, USER, PASSWORD) for url in THROUGH.split(",")]
    for key in ["whole", "parts"]:
        admin.put_object(Bucket=BUCKET, Key=key, Body=body)
    wait_until_cacheable()

    def download(key: str, pod: Any) -> bool:
        # The Host header is part of the cache key, and real pods all use the same one.
        pod.meta.events.register("before-sign.s3", use_common_host, unique_id="host")
        received = io.BytesIO()
        threshold = len(body) + 1 if key == "whole" else 8 * MIB
        pod.download_fileobj(BUCKET, key, received, Config=TransferConfig(multipart_threshold=threshold))
        return received.getvalue() == body

    def download_everywhere(key: str) -> None:
        with ThreadPoolExecutor(len(pods)) as pool:
            assert all(pool.map(functools.partial(download, key), pods))

    for key in ["whole", "parts"]:
        sent = sent_by_origin(functools.partial(download_everywhere, key))
        assert sent <= 1.3 * len(body), (key, sent / len(body))


def use_common_host(request: Any, **_: Any) -> None:
    del request.headers["Host"]
    request.headers["Host"] = "localhost:9000"


def columns_of_many_files_are_stored() -> None:
    rows = 30_000
    files = fs.S3FileSystem(endpoint_override=DIRECT, region=REGION, access_key=USER, secret_key=PASSWORD)
    for number in range(FILES):
        random = pa.Array.from_buffers(pa.int64(), rows, [None, pa.py_buffer(os.urandom(8 * rows))])
        table = pa.table({"number": [number] * rows, "random": random, "other": random})
        pq.write_table(table, f"{BUCKET}/tables/{number}.parquet", filesystem=files, use_dictionary=False)
    # An object is stored at the earliest two seconds after it was written.
    end = time.monotonic() + DEADLINE
    for read in [lambda: tables(THROUGH).to_table(columns=["random"]), lambda: highest_by_duckdb(THROUGH)]:
        while sent_by_origin(read) > rows * FILES:
            assert time.monotonic() < end, "the columns are not stored"


def columns_of_many_files_come_from_the_store() -> None:
    direct, through = tables(DIRECT).to_table(columns=["random"]), []
    asked = count("sidecar_cache_store_first_byte_seconds_count")
    # A plan of a query reads the end of each file first.
    tables(THROUGH).count_rows()
    wait_until_asked(asked + FILES)
    by_origin = sent_by_origin(lambda: through.append(tables(THROUGH).to_table(columns=["random"])))
    assert through[0] == direct and by_origin <= direct.nbytes / 2, by_origin
    by_origin = sent_by_origin(lambda: through.append(highest_by_duckdb(THROUGH)))
    assert through[1] == highest_by_duckdb(DIRECT) and by_origin <= direct.nbytes / 2, by_origin


def wait_until_asked(times: float) -> None:
    """Until the store has responded to so many reads of this sidecar."""
    end = time.monotonic() + DEADLINE
    while count("sidecar_cache_store_first_byte_seconds_count") < times:
        assert time.monotonic() < end, "the store is not asked"


def sent_by_origin(read: Callable[[], Any]) -> float:
    """Bytes that backends send to the sidecar while something is read."""
    before = count("sidecar_http_received_bytes_total")
    read()
    return count("sidecar_http_received_bytes_total") - before


def count(name: str, label: str = "") -> float:
    """The sum of a metric's series that have this label."""
    with urllib.request.urlopen(f"{ADMIN}/metrics") as page:
        series = [line for line in page.read().decode().splitlines() if line.startswith(name + "{")]
    return sum(float(line.split()[-1]) for line in series if label in line)


CHECKS = [
    each_user_gets_what_he_may,
    closed_bucket_is_private_at_once,
    faulty_304_is_not_trusted,
    what_was_written_elsewhere_is_seen_at_once,
    tables_are_read_in_pieces,
    downloads_in_parts_are_stored,
    downloads_in_parts_come_from_the_store,
    downloads_of_programs_are_stored,
    downloads_of_programs_come_from_the_store,
    columns_of_many_files_are_stored,
    columns_of_many_files_come_from_the_store,
    duckdb_saves_origin_bytes,
    duckdb_sends_only_listings,
    pyarrow_never_mixes_versions,
    pods_share_one_download,
]
if not CHECK.endswith("_come_from_the_store"):
    admin.create_bucket(Bucket=BUCKET)
{check.__name__: check for check in CHECKS}[CHECK]()
