"""Runs MinIO, whose STS issues the sessions."""

import contextlib
import dataclasses
import os
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from unittest import mock

from bucket import Bucket
from harness import free_port, tool
from processes import running


@contextlib.contextmanager
def running_minio(scheme: str) -> Iterator[Callable[[], Bucket]]:
    """Yield a function that starts a session. The bucket keeps versions."""
    address = f"127.0.0.1:{free_port()}"
    root = Bucket(f"{scheme}://{address}", "eu-central-1", "lake", "minioadmin", "minioadmin")
    command = [tool("minio"), "server", "--address", address]
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        if scheme == "https":
            stack.enter_context(mock.patch.dict(os.environ, write_certificate(directory)))
        environment = {
            "MINIO_BROWSER": "off",
            "MINIO_UPDATE": "off",
            "MINIO_SITE_REGION": root.region,
            "HOME": directory,
        }
        command += ["--certs-dir", directory, f"{directory}/data"]
        stack.enter_context(running(command, f"{root.endpoint}/minio/health/cluster", environment))
        s3 = root.connect()
        s3.create_bucket(Bucket=root.name)
        s3.put_bucket_versioning(Bucket=root.name, VersioningConfiguration={"Status": "Enabled"})
        sts = root.connect("sts")

        def new_session() -> Bucket:
            keys = sts.assume_role(RoleArn="arn:minio:iam:::role/unused", RoleSessionName="sdks")["Credentials"]
            return dataclasses.replace(
                root,
                access_key=keys["AccessKeyId"],
                secret_key=keys["SecretAccessKey"],
                session_token=keys["SessionToken"],
            )

        yield new_session


def write_certificate(directory: str) -> dict[str, str]:
    """Return the variables that make all clients trust it."""
    request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    server = "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 -CA ca.crt -CAkey ca.key"
    for command in [
        f"{request} -subj /CN=ca -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign",
        f"{request} -subj /CN=minio -keyout private.key -out public.crt {server}",
        "keytool -importcert -noprompt -file ca.crt -keystore ca.jks -storetype JKS -storepass unused",
    ]:
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
    names = ["AWS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS", "SSL_CERT_FILE"]
    java = {"JAVA_TOOL_OPTIONS": f"-Djavax.net.ssl.trustStore={directory}/ca.jks"}
    return dict.fromkeys(names, f"{directory}/ca.crt") | java
