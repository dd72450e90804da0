"""The origin turns against new requests while all clients are in the middle of a large object.

S3 completes a response that it has begun, so every client must still get the object that it started to read.
"""

from collections.abc import Callable

from bucket import Bucket
from clients import SDKS, Read
from dataset import MIB
from trial import Trial

LARGE = [48 * MIB]
# By then, a cache that reads ahead has begun to, but has not requested the whole object.
PAUSE_AT = 8 * MIB
SLOWDOWN_SECONDS = 2
# A group with disks this small splits the large object into several stripes.
SMALL_DISK = "63Mi"


def slowdown(trial: Trial) -> None:
    imitation = trial.server.imitation
    assert imitation
    keys = add_large_objects(trial)
    with trial.empty_cache() as layout, imitation.distant():
        read_across(trial, layout.bucket, keys, "cold", lambda: imitation.slow_down(SLOWDOWN_SECONDS))
        imitation.recover()


def expiry(trial: Trial) -> None:
    imitation = trial.server.imitation
    assert imitation
    keys = add_large_objects(trial)
    with trial.empty_cache() as layout, imitation.distant():
        session = imitation.start_session(layout.bucket)
        read_across(trial, session, keys, "cold", lambda: imitation.expire(session))
    with trial.empty_cache(SMALL_DISK if trial.layout == "reader" else "1Gi") as layout:
        trial.compare("boto3", layout, Read(keys["boto3"]), "cold")
        trial.wait_until_stored(layout)
        session = imitation.start_session(layout.bucket)
        read_across(trial, session, dict.fromkeys(keys, keys["boto3"]), "warm", lambda: imitation.expire(session))
        for sdk in SDKS:
            result = trial.clients[sdk].read(session, Read(keys["boto3"]))
            trial.require(f"{sdk}, a new read after the expiry", result, {"error": "400 ExpiredToken"})


def overwrite(trial: Trial) -> None:
    imitation = trial.server.imitation
    assert imitation
    dataset = trial.server.dataset
    keys = add_large_objects(trial)

    def write() -> None:
        for key in keys.values():
            dataset.add_random(key, [MIB])

    with trial.empty_cache() as layout, imitation.distant():
        read_across(trial, layout.bucket, keys, "cold", write)
        for name, key in keys.items():
            result = trial.clients[name].read(layout.bucket, Read(key))
            trial.require(f"{name}, a new read after the overwrite", result, dataset.expected(Read(key)))


def add_large_objects(trial: Trial) -> dict[str, str]:
    """Return a key for each client, so that none finds bytes that another has fetched."""
    keys = {name: f"large-for-{name}" for name in trial.clients}
    for key in keys.values():
        trial.server.dataset.add_random(key, LARGE)
    # A client's first read is slow, which would give the cache time to finish the other clients' downloads.
    trial.server.dataset.add_random("warm-up", [MIB])
    for name in trial.clients:
        trial.direct_result(name, Read("warm-up"))
    return keys


def read_across(trial: Trial, bucket: Bucket, keys: dict[str, str], state: str, fault: Callable[[], None]) -> None:
    reads = {name: Read(key, pause_at=PAUSE_AT) for name, key in keys.items()}
    expected = {name: trial.server.dataset.expected(read) for name, read in reads.items()}
    for name, read in reads.items():
        trial.clients[name].begin(bucket, read)
    results = {name: trial.clients[name].answer() for name in reads}
    paused = [name for name in reads if results[name].get("paused")]
    fault()
    for name in paused:
        trial.clients[name].resume()
    results |= {name: trial.clients[name].answer() for name in paused}
    for name, read in reads.items():
        trial.require(f"{name}, {state}: {read}", results[name], expected[name])
