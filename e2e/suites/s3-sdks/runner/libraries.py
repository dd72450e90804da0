"""Checks which libraries and tools follow AWS_ENDPOINT_URL_S3, as docs/reference/s3-clients.md says.

The others would call AWS, so everything runs in a network namespace that has only loopback.
"""

import os
import subprocess
import sys
import tempfile

from bucket import Bucket
from clients import SUITE
from harness import tool
from imitation import running_imitation
from minio import running_minio
from pod import RANDOM_KEY, Pod, running_pod
from processes import isolate_clients

TIMEOUT_SECONDS = 60
ADDRESS = "127.0.0.1:15469"
MANUAL = SUITE.parents[2] / "docs/reference/s3-clients.md"
PYTHON = '"$PYTHON" -B "$SCRIPT" {0} lake/{0}'
# Each client's shell command, and the variable or SQL options that it needs.
CLIENTS = {
    "pyarrow": (PYTHON, ""),
    "s3fs": (PYTHON, ""),
    "polars": (PYTHON, ""),
    "obstore": (PYTHON, "AWS_ALLOW_HTTP=true"),
    "duckdb": (
        PYTHON + ' "CREATE SECRET (TYPE s3, PROVIDER credential_chain $OPTIONS)"',
        f"ENDPOINT '{ADDRESS}', URL_STYLE 'path', USE_SSL false",
    ),
    "s5cmd": (
        'echo 7 >a && "$S5CMD" -r 0 cp a s3://lake/a && "$S5CMD" cat s3://lake/a | cmp - a',
        f"S3_ENDPOINT_URL=http://{ADDRESS}",
    ),
    "rclone": (
        'pwd >b && "$RCLONE" --retries 1 --low-level-retries 1 copy b "$REMOTE" && "$RCLONE" cat "$REMOTE/b" | cmp - b',
        "RCLONE_S3_USE_PRESIGNED_REQUEST=true",
    ),
}
# Its SDK predates Pod Identity.
WITHOUT_POD_IDENTITY = ["s5cmd"]
# These prefer AWS_ENDPOINT_URL_S3 to the endpoint in their options.
OVERRIDDEN = ["polars", "obstore"]
REMEDY = "aws_endpoint_url_s3"


def main() -> None:
    sidecar, *names = sys.argv[1:]
    if "REMOTE" not in os.environ or not has_no_addresses():
        os.environ.update(
            PYTHON=tool("python-clients", f"{SUITE}/libraries.txt"),
            SCRIPT=f"{SUITE}/python/libraries.py",
            OTHER_STORE=f"{SUITE}/python/other_store.py",
            S5CMD=tool("s5cmd"),
            RCLONE=tool("rclone"),
            REMOTE=":s3,provider=AWS,env_auth,no_check_bucket:lake",
        )
        tool("minio")
        tool("s3-reads")
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", sys.executable, "-B", *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    isolate_clients()
    passed = []
    with running_minio("http") as new_session, running_imitation() as other_store:
        bucket = new_session()
        for name in names or CLIENTS:
            with running_pod(sidecar, new_session, "pod-identity", bucket.endpoint, bucket.region) as pod:
                passed.append(check(name, pod))
                if name in OVERRIDDEN:
                    passed.append(check_other_store(name, pod, other_store.bucket))
    sys.exit(not all(passed))


def has_no_addresses() -> bool:
    return not subprocess.run(["ip", "-o", "address"], capture_output=True, check=True).stdout


def check(name: str, pod: Pod) -> bool:
    """Only the sidecar accepts the random key, so a client that succeeds with it has called the sidecar."""
    command, setting = CLIENTS[name]
    command = command.format(name)
    variable, is_variable, value = setting.replace(ADDRESS, pod.endpoint.removeprefix("http://")).partition("=")
    variables = {variable: value} if is_variable else {"OPTIONS": variable and f", {variable}"}
    failure = run(command, pod.client_environment(RANDOM_KEY) | variables)
    if not failure and name not in WITHOUT_POD_IDENTITY:
        failure = run(command, pod.client_environment() | variables)
        failure = failure and f"with Pod Identity, {failure}"
    if setting and not run(command, pod.client_environment(RANDOM_KEY)):
        failure = "it works without the setting"
    elif setting not in MANUAL.read_text():
        failure = f"{MANUAL.name} lacks the setting"
    return print_verdict(f"{name}: {setting or 'no setting'}", failure)


def check_other_store(name: str, pod: Pod, other: Bucket) -> bool:
    """A write for another store must reach that store or fail with the remedy, and never reach the pod's."""

    def write(option: str) -> str:
        arguments = (
            f"{name} {other.name}/{name}-{option} {option}={other.endpoint} {other.access_key} {other.secret_key}"
        )
        return run(f'"$PYTHON" -B "$OTHER_STORE" {arguments}', pod.client_environment() | {"AWS_ALLOW_HTTP": "true"})

    def has_object(bucket: Bucket, option: str) -> bool:
        return bool(bucket.connect().list_objects_v2(Bucket=bucket.name, Prefix=f"{name}-{option}")["KeyCount"])

    error = write("aws_endpoint_url")
    failure = ""
    if has_object(pod.new_session(), "aws_endpoint_url"):
        failure = "the object is in the pod's store"
    elif not error and not has_object(other, "aws_endpoint_url"):
        failure = "the write succeeded, but the object is lost"
    elif error and not (REMEDY in error.lower() and pod.reports_conflict()):
        failure = f"the error does not name {REMEDY}, or the sidecar does not report it: {error}"
    elif (error := write(REMEDY)) or not has_object(other, REMEDY):
        failure = f"{REMEDY} does not reach the other store: {error}"
    return print_verdict(f"{name}: another store's endpoint and keys", failure)


def print_verdict(title: str, failure: str) -> bool:
    print(f"{'FAIL' if failure else 'ok  '} {title} {failure}", flush=True)
    return not failure


def run(script: str, environment: dict[str, str]) -> str:
    """Return the error, which is empty on success."""
    command = ["timeout", str(TIMEOUT_SECONDS), "sh", "-c", script]
    with tempfile.TemporaryDirectory() as home:
        process = subprocess.run(
            command, cwd=home, env=environment | {"HOME": home}, capture_output=True, text=True, check=False
        )
    return f"exit status {process.returncode}: {process.stderr[-3000:]}" if process.returncode else ""


if __name__ == "__main__":
    main()
