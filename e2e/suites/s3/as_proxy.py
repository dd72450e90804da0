"""Runs clients whose HTTP proxy is a listener against MinIO, which has TLS, virtual hosts and AWS's host name.

    as_proxy.py CHECK MINIO SIDECAR [SPARK_HOME]

The script moves into namespaces that have only loopback, so nothing can reach AWS and no process outlives it.
"""

import contextlib
import io
import json
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable
from typing import Any

import boto3
import duckdb
import duckdb_extension_aws
import duckdb_extension_httpfs
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from clients import MIB, error_of, pattern

REGION = "eu-central-1"
HOST = f"s3.{REGION}.amazonaws.com"
ADMIN = "127.0.0.1:15470"
USER = "sidecar-tests"
PASSWORD = "not-a-secret-at-all"
TIMEOUT_SECONDS = 300
PROXY_PORT = 9000
DUCKDB_SECRET = f"""CREATE SECRET (
    TYPE s3, PROVIDER credential_chain, REGION '{REGION}',
    ENDPOINT '{HOST}', USE_SSL false, HTTP_PROXY '127.0.0.1:{PROXY_PORT}'
)"""
S3A_SETTINGS = f"""
spark.hadoop.fs.s3a.endpoint                  http://{HOST}
spark.hadoop.fs.s3a.endpoint.region           {REGION}
spark.hadoop.fs.s3a.connection.ssl.enabled    false
spark.hadoop.fs.s3a.proxy.host                127.0.0.1
spark.hadoop.fs.s3a.proxy.port                {PROXY_PORT}
spark.hadoop.fs.s3a.aws.credentials.provider  software.amazon.awssdk.auth.credentials.DefaultCredentialsProvider
"""


def main(check: str, minio: str, sidecar: str, *arguments: str) -> None:
    if os.getpid() != 1:
        namespaces = ["--map-root-user", "--net", "--mount-proc", "--pid", "--kill-child"]
        os.execvpe("unshare", ["unshare", *namespaces, sys.executable, "-B", *sys.argv], {"PATH": os.environ["PATH"]})
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as directory:
        os.chdir(directory)
        os.environ.update(HOME=directory, AWS_EC2_METADATA_DISABLED="true")
        pathlib.Path("hosts").write_text(f"127.0.0.1 localhost {socket.gethostname()} {HOST}\n")
        run("mount", "--bind", "hosts", "/etc/hosts")
        run("ip", "link", "set", "lo", "up")
        start_minio(minio)
        start_sidecar(sidecar, has_fill_key=check == "fill")
        log_in("s3:*")
        globals()[f"check_{check}"](*arguments)


def check_boto3() -> None:
    s3 = connect_boto3()
    bodies = {"lake": pattern(20 * MIB), "other": b"the same key in another bucket"}
    key = "day=1/a b+c"

    def download() -> None:
        for bucket, body in bodies.items():
            s3.download_fileobj(bucket, key, file := io.BytesIO())
            assert file.getvalue() == body

    for bucket, body in bodies.items():
        s3.upload_fileobj(io.BytesIO(body), bucket, key)
        assert [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [key]
    repeat_until_cached(download)
    log_in("s3:ListBucket")
    assert error_of(connect_boto3().get_object, Bucket="lake", Key=key) == ("AccessDenied", 403)


def check_fill() -> None:
    s3 = connect_boto3()
    body = pattern(8 * MIB)
    key = "day=1/a b+c"

    def read(length: int) -> None:
        assert s3.get_object(Bucket="lake", Key=key, Range=f"bytes=0-{length - 1}")["Body"].read() == body[:length]

    s3.put_object(Bucket="lake", Key=key, Body=body)
    repeat_until_cached(lambda: read(4 * MIB))
    wait_until("the range is on disk", lambda: metric("sidecar_cache_stored_bytes") >= 4 * MIB)
    fetched = count_origin_bytes(lambda: read(6 * MIB))
    assert fetched < 3 * MIB, fetched


def connect_boto3() -> Any:
    config = Config(proxies={"http": f"http://127.0.0.1:{PROXY_PORT}"}, s3={"addressing_style": "virtual"})
    return boto3.Session(region_name=REGION).client("s3", endpoint_url=f"http://{HOST}", config=config)


def check_duckdb() -> None:
    rows = 1_000_000

    def query() -> None:
        assert run_sql("SELECT sum(range) FROM 's3://lake/table/*.parquet'") == [(sum(range(rows)),)]

    run_sql(f"COPY (FROM range({rows})) TO 's3://lake/table/0.parquet'")
    repeat_until_cached(query)
    log_in("s3:ListBucket")
    try:
        query()
    except duckdb.HTTPException as error:
        assert error.status_code == 403, error
    else:
        raise AssertionError("a denied user read the table")


def run_sql(statement: str) -> list[Any]:
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as db:
        for package in [duckdb_extension_httpfs, duckdb_extension_aws]:
            db.load_extension(str(next(pathlib.Path(package.__file__).parent.glob("extensions/*/*"))))
        db.execute(DUCKDB_SECRET)
        return db.execute(statement).fetchall()


def check_s3a(home: str) -> None:
    # The output repeats these distinct words, and so exceeds S3A's part size of 64 MiB.
    words = 70_000
    text = "".join(f"{number:01000}\n" for number in range(words)).encode()
    s3 = connect_as_root("s3")
    s3.put_object(Bucket="lake", Key="in/text", Body=text)
    # The job's last upload fails unless S3A signs chunks. Other keys are also written by copies, which have no body.
    condition = {"StringNotEquals": {"s3:x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"}}
    marker = "arn:aws:s3:::lake/*/_SUCCESS"
    log_in("s3:*", {"Effect": "Deny", "Action": "s3:PutObject", "Resource": marker, "Condition": condition})
    pathlib.Path("spark.conf").write_text(S3A_SETTINGS)
    os.environ.update(SPARK_HOME=home, SPARK_LOCAL_IP="127.0.0.1")
    options = ["--master", "local[1]", "--properties-file", "spark.conf", "--class", "WordCount"]
    output = run(f"{home}/bin/spark-submit", *options, f"{home}/wordcount.jar", "s3a://lake/in", "s3a://lake/out", "2")
    assert output.count(f" words={words} ") == 2, output
    assert s3.head_object(Bucket="lake", Key="out/1/part-00000")["ContentLength"] > 64 * MIB
    assert metric("sidecar_http_cache_bytes_total") > len(text) / 2


def repeat_until_cached(read: Callable[[], None]) -> None:
    read()
    wait_until("the read is counted", lambda: metric("sidecar_http_received_bytes_total") > MIB)
    wait_until("a read comes from the cache", lambda: count_origin_bytes(read) < MIB / 10)


def count_origin_bytes(read: Callable[[], None]) -> float:
    before = metric("sidecar_http_received_bytes_total")
    read()
    return metric("sidecar_http_received_bytes_total") - before


def log_in(action: str, *statements: dict[str, Any]) -> None:
    """Puts temporary credentials that allow the action into the environment."""
    allow = {"Effect": "Allow", "Action": action, "Resource": "arn:aws:s3:::*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [allow, *statements]})
    role = connect_as_root("sts").assume_role(RoleArn="arn:aws:iam::0:role/app", RoleSessionName="app", Policy=policy)
    os.environ.update(
        AWS_ACCESS_KEY_ID=role["Credentials"]["AccessKeyId"],
        AWS_SECRET_ACCESS_KEY=role["Credentials"]["SecretAccessKey"],
        AWS_SESSION_TOKEN=role["Credentials"]["SessionToken"],
    )


def connect_as_root(service: str) -> Any:
    session = boto3.Session(USER, PASSWORD, region_name=REGION)
    return session.client(service, endpoint_url="https://localhost", verify="ca.crt")


def start_minio(program: str) -> None:
    os.mkdir("certs")
    request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    run(*f"{request} -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign".split())
    run(
        *f"{request} -subj /CN=s3 -keyout certs/private.key -out certs/public.crt -CA ca.crt -CAkey ca.key".split(),
        *f"-addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:{HOST},DNS:localhost".split(),
    )
    env = dict(os.environ, MINIO_ROOT_USER=USER, MINIO_ROOT_PASSWORD=PASSWORD, MINIO_BROWSER="off", MINIO_UPDATE="off")
    env.update(MINIO_DOMAIN=HOST, MINIO_SITE_REGION=REGION)
    subprocess.Popen([program, "server", "--quiet", "--address=127.0.0.1:443", "--certs-dir=certs", "data"], env=env)
    s3 = connect_as_root("s3")
    wait_until("MinIO is ready", s3.list_buckets, BotoCoreError, ClientError)
    for bucket in ["lake", "other"]:
        s3.create_bucket(Bucket=bucket)


def start_sidecar(program: str, has_fill_key: bool) -> None:
    cache = {"local": {"directory": os.path.abspath("cache")}}
    site = {"name": "aws", "backends": [{"dns": {"host": HOST, "port": 443}}], "tls": {}}
    config = {"http": [{"name": "s3", "port": PROXY_PORT, "cache": cache, "sites": [site]}]}
    if has_fill_key:
        cache["fill"] = {"awsSigv4": {"region": REGION}}
        log_in("s3:GetObject")
    pathlib.Path("sidecar.yaml").write_text(json.dumps(config))
    command = [program, "run", "--config", "sidecar.yaml", "--admin-address", ADMIN]
    subprocess.Popen(command, env=dict(os.environ, SSL_CERT_FILE="ca.crt"), stdout=sys.stderr)
    wait_until("the sidecar is ready", lambda: admin_page("ready"), OSError)


def metric(name: str) -> float:
    values = [float(line.split()[-1]) for line in admin_page("metrics").splitlines() if line.startswith(name)]
    assert values, f"{name} is missing"
    return sum(values)


def admin_page(path: str) -> str:
    with urllib.request.urlopen(f"http://{ADMIN}/{path}", timeout=TIMEOUT_SECONDS) as response:
        return response.read().decode()


def wait_until(description: str, condition: Callable[[], object], *ignored: type[Exception]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(*ignored):
            if condition():
                return
        time.sleep(0.5)
    raise TimeoutError(f"timed out waiting until {description}")


def run(*command: str) -> str:
    return subprocess.check_output(command, text=True, timeout=2 * TIMEOUT_SECONDS)


if __name__ == "__main__":
    main(*sys.argv[1:])
