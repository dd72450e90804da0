"""Runs five unmodified AWS SDKs directly and through the sidecar, and fails if their results differ."""

import argparse
import functools
import signal
import sys
import time
from collections.abc import Iterator

import boto3  # type: ignore[import-not-found]
from botocore.exceptions import BotoCoreError, ClientError  # type: ignore[import-not-found]
from bucket import Bucket
from imitation import Imitation, running_imitation
from minio import running_minio
from pod import SESSION_SECONDS, Pod, running_pod
from processes import isolate_clients
from workloads import SDKS, Workloads, prepared_workloads

SERVERS = ["minio", "minio-tls", "imitation"]


def main() -> None:
    parser = argparse.ArgumentParser(prog="run compare", description=__doc__)
    parser.add_argument("sidecar", metavar="SIDECAR")
    target = parser.add_mutually_exclusive_group()
    target.add_argument(
        "--bucket", metavar="BUCKET[/PREFIX]", help="an existing bucket, used with your AWS credentials"
    )
    target.add_argument("--server", choices=SERVERS, action="append", help="a local server (default: all)")
    parser.add_argument("--endpoint", metavar="URL", help="the bucket's store (default: AWS)")
    parser.add_argument("--region", help="the pod's region, which need not be the bucket's (default: your profile's)")
    parser.add_argument("--sdk", choices=SDKS, action="append", help="default: all")
    options = parser.parse_args()
    if not options.bucket and (options.endpoint or options.region):
        parser.error("--endpoint and --region need --bucket")
    options.sdk = options.sdk or SDKS
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with prepared_workloads() as workloads:
        passed = list((on_bucket if options.bucket else on_local_servers)(options, workloads))
    print(f"{sum(passed)} of {len(passed)} passed")
    sys.exit(not all(passed))


def on_bucket(options: argparse.Namespace, workloads: Workloads) -> Iterator[bool]:
    name, _, prefix = options.bucket.removeprefix("s3://").rstrip("/").partition("/")
    session = boto3.Session(region_name=options.region)
    region = session.region_name or "us-east-1"

    def endpoint_in(region: str) -> str:
        url = str(session.client("s3", region, endpoint_url=options.endpoint).meta.endpoint_url)
        return url.replace("//s3.amazonaws.com", "//s3.us-east-1.amazonaws.com")

    try:
        head = session.client("s3", region, endpoint_url=options.endpoint).head_bucket(Bucket=name)
    except (BotoCoreError, ClientError) as error:
        sys.exit(f"cannot use the bucket {name}: {error}; check its name, --endpoint and your AWS credentials")
    bucket_region = head.get("BucketRegion", region)
    endpoint = endpoint_in(bucket_region)

    def new_session() -> Bucket:
        keys = session.get_credentials().get_frozen_credentials()
        return Bucket(endpoint, bucket_region, name, keys.access_key, keys.secret_key, keys.token)

    identity = "irsa" if new_session().session_token else "variables"
    # A form keeps its own signature, which is for the client's region.
    unsupported = () if region == bucket_region else ("presigned-post", "stored form")
    with running_pod(options.sidecar, new_session, identity, endpoint_in(region), region) as pod:
        for sdk in options.sdk:
            yield workloads.compare(name, sdk, pod, prefix and f"{prefix}/", unsupported)


def on_local_servers(options: argparse.Namespace, workloads: Workloads) -> Iterator[bool]:
    isolate_clients()
    for server in options.server or SERVERS:
        if server == "imitation":
            yield from on_imitation(options, workloads)
            continue
        scheme, identity = ("http", "awsCredentials") if server == "minio" else ("https", "irsa")
        with running_minio(scheme) as new_session:
            bucket = new_session()
            with running_pod(options.sidecar, new_session, identity, bucket.endpoint, bucket.region) as pod:
                yield from (workloads.compare(server, sdk, pod) for sdk in options.sdk)
                print(f"       the sidecar had {len(pod.sessions)} sessions from {identity}")
            # This fails unless the run has removed all that it wrote.
            bucket.connect().delete_bucket(Bucket=bucket.name)


def on_imitation(options: argparse.Namespace, workloads: Workloads) -> Iterator[bool]:
    """The bucket is in another region than the pod."""
    with running_imitation("--own-host-only") as imitation:
        bucket = imitation.add_bucket("abroad", "eu-central-1")
        new_session = functools.partial(imitation.start_session, bucket)
        for identity in ["pod-identity", "irsa", "default-chain"]:
            # Without `asPod`, the sidecar does not follow a bucket to its region.
            region = bucket.region if identity == "default-chain" else imitation.bucket.region
            with running_pod(options.sidecar, new_session, identity, bucket.endpoint, region) as pod:
                for sdk in options.sdk if identity == "pod-identity" else []:
                    yield workloads.compare("imitation", sdk, pod, unsupported=("presigned-post", "copy-parts"))
                passed = keeps_permission_after_renewal(imitation, pod)
                print(f"{'ok  ' if passed else 'FAIL'} imitation {identity}: a permission outlasts its session")
                yield passed


def keeps_permission_after_renewal(imitation: Imitation, pod: Pod) -> bool:
    def read(key: str) -> bytes:
        pod.client_session().connect().get_object(Bucket="abroad", Key=key)["Body"].read()
        return imitation.control("GET", "counters")

    for key in ["a.parquet", "b.parquet"]:
        imitation.control("PUT", f"objects/abroad/{key}", {"seed": 1, "size": 1000})
    counters = read("a.parquet")
    old_sessions = list(pod.sessions)
    time.sleep(SESSION_SECONDS)
    for session in old_sessions:
        imitation.expire(session)
    return read("a.parquet") == counters != read("b.parquet")


if __name__ == "__main__":
    main()
