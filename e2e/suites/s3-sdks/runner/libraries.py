"""Checks which libraries and tools follow AWS_ENDPOINT_URL_S3, as docs/reference/s3-clients.md says.

The others would call AWS, so everything runs in a network namespace that has only loopback.
"""

import os
import subprocess
import sys
import tempfile

from clients import SUITE
from harness import tool
from minio import running_minio
from pod import Pod, running_pod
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


def main() -> None:
    sidecar, *names = sys.argv[1:]
    if "REMOTE" not in os.environ or not has_no_addresses():
        os.environ.update(
            PYTHON=tool("python-clients", f"{SUITE}/libraries.txt"),
            SCRIPT=f"{SUITE}/python/libraries.py",
            S5CMD=tool("s5cmd"),
            RCLONE=tool("rclone"),
            REMOTE=":s3,provider=AWS,env_auth,no_check_bucket:lake",
        )
        tool("minio")
        os.execvp("unshare", ["unshare", "--map-root-user", "--net", sys.executable, "-B", *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    isolate_clients()
    with running_minio("http") as new_session:
        bucket = new_session()
        with running_pod(sidecar, new_session, "irsa", bucket.endpoint, bucket.region) as pod:
            passed = [check(name, pod) for name in names or CLIENTS]
    sys.exit(not all(passed))


def has_no_addresses() -> bool:
    return not subprocess.run(["ip", "-o", "address"], capture_output=True, check=True).stdout


def check(name: str, pod: Pod) -> bool:
    setting = CLIENTS[name][1]
    failure = run(name, pod, setting)
    if setting and not run(name, pod, ""):
        failure = "it works without the setting"
    elif setting not in MANUAL.read_text():
        failure = f"{MANUAL.name} lacks the setting"
    print(f"{'FAIL' if failure else 'ok  '} {name}: {setting or 'no setting'} {failure}", flush=True)
    return not failure


def run(name: str, pod: Pod, setting: str) -> str:
    """Return the error, which is empty on success. Only the sidecar has keys that the origin accepts."""
    environment = pod.client_environment() | {"AWS_SECRET_ACCESS_KEY": "placeholder"}
    if setting:
        variable, is_variable, value = setting.replace(ADDRESS, pod.endpoint.removeprefix("http://")).partition("=")
        environment |= {variable: value} if is_variable else {"OPTIONS": f", {variable}"}
    command = ["timeout", str(TIMEOUT_SECONDS), "sh", "-c", CLIENTS[name][0].format(name)]
    with tempfile.TemporaryDirectory() as home:
        process = subprocess.run(
            command, cwd=home, env=environment | {"HOME": home}, capture_output=True, text=True, check=False
        )
    return f"exit status {process.returncode}: {process.stderr[-600:]}" if process.returncode else ""


if __name__ == "__main__":
    main()
