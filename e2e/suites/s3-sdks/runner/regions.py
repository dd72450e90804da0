"""Each SDK signs for a region that the bucket is not in. boto3 follows a redirect, and the others report it."""

import dataclasses

from clients import SDKS, Read
from dataset import MIB, Dataset
from trial import Trial

BUCKET_REGION = "eu-west-1"
# The first region is the endpoint's.
REFUSALS = {"us-east-1": "301 PermanentRedirect", "ap-south-1": "400 AuthorizationHeaderMalformed"}


def wrong_region(trial: Trial) -> None:
    assert trial.server.imitation
    dataset = Dataset(trial.server.imitation.add_bucket("abroad", BUCKET_REGION))
    read = Read("object")
    dataset.add_random(read.key, [MIB])
    dataset.wait_until_cacheable()
    for sdk in SDKS:
        client = trial.clients[sdk]
        with trial.empty_cache() as layout:
            cached = dataclasses.replace(dataset.bucket, endpoint=layout.bucket.endpoint)
            for state in ["cold", "warm"]:
                for region, refusal in REFUSALS.items():
                    direct = client.read(dataclasses.replace(dataset.bucket, region=region), read)
                    if sdk != "boto3":
                        trial.require(f"{sdk}, directly, for {region}", direct, {"error": refusal})
                    result = client.read(dataclasses.replace(cached, region=region), read)
                    trial.require(f"{sdk}, {state}, for {region}", result, direct)
                trial.require(f"{sdk}, {state}, for {BUCKET_REGION}", client.read(cached, read), dataset.expected(read))
                trial.wait_until_stored(layout)
