"""Each SDK reads in each way, from a cache that is empty, or that it or another SDK has filled wholly or in part."""

from clients import SDKS, Read
from dataset import MIB
from layouts import Layout
from trial import Trial

SINGLE = [3 * MIB + 17]
MULTIPART = [5 * MIB, 5 * MIB + 4099, MIB + 1]
# Each read has its own object, with parts of these sizes, so that one cache serves them all.
GETS = {
    Read("whole"): SINGLE,
    Read("range", range="bytes=1048576-2097151"): SINGLE,
    Read("first-bytes", range="bytes=0-99"): SINGLE,
    Read("overlong-range", range="bytes=2000000-99999999"): SINGLE,
    Read("unsatisfiable-range", range="bytes=99999999-"): SINGLE,
    Read("open-ended", range="bytes=1000001-"): SINGLE,
    Read("open-ended-from-start", range="bytes=0-"): SINGLE,
    Read("suffix", range="bytes=-1500000"): SINGLE,
    Read("only-part", part=1): SINGLE,
    Read("first-part", part=1): MULTIPART,
    Read("last-part", part=3): MULTIPART,
}
DOWNLOADS = {Read("single", "download"): [17 * MIB], Read("multipart", "download"): MULTIPART}
# These overlap the start, the middle or the end of most of the reads above.
PIECES = ["bytes=0-49", "bytes=1200000-1799999", "bytes=-300000"]


def gets(trial: Trial) -> None:
    read_in_every_state(trial, GETS)


def downloads(trial: Trial) -> None:
    read_in_every_state(trial, DOWNLOADS)


def read_in_every_state(trial: Trial, reads: dict[Read, list[int]]) -> None:
    for read, part_sizes in reads.items():
        trial.server.dataset.add_random(read.key, part_sizes)
    for turn in range(len(SDKS)):
        sdks = SDKS[turn:] + SDKS[:turn]
        read_cold_and_warm(trial, list(reads), sdks)
        read_partly_cached(trial, list(reads), sdks)


def read_cold_and_warm(trial: Trial, reads: list[Read], sdks: list[str]) -> None:
    first = sdks[0]
    with trial.empty_cache() as layout:
        for read in reads:
            trial.compare(first, layout, read, "cold")
        trial.wait_until_stored(layout)
        for read in reads:
            for sdk in sdks:
                # Only the origin can name a part's bytes, or a whole object's checksums, which Java does not ask for.
                needs_headers = read.operation != "get" or read.part or (first == "java" and read == Read(read.key))
                if sdk != first and needs_headers:
                    trial.compare(sdk, layout, read, f"cached by {first}")
                    trial.wait_until_stored(layout)
                read_warm(trial, sdk, layout, read, f"cached by {first}")
            trial.compare(sdks[1], layout, Read(read.key), f"after {first}'s {read}")
        if layout.has_cache() and not layout.bytes_from_cache():
            trial.failures.append(f"nothing that {first} had read came from the cache")


def read_warm(trial: Trial, sdk: str, layout: Layout, read: Read, state: str) -> None:
    imitation = trial.server.imitation
    length = trial.direct_result(sdk, read).get("length")
    before = imitation.body_bytes() if imitation else 0
    trial.compare(sdk, layout, read, state)
    if imitation and length and layout.has_cache():
        trial.require_hit(f"{sdk}, {state}: {read}", imitation.body_bytes() - before, length)


def read_partly_cached(trial: Trial, reads: list[Read], sdks: list[str]) -> None:
    with trial.empty_cache() as layout:
        for read in reads:
            for piece, sdk in zip(PIECES, sdks, strict=True):
                trial.compare(sdk, layout, Read(read.key, range=piece), "among other pieces")
        trial.wait_until_stored(layout)
        for read in reads:
            trial.compare(sdks[0], layout, read, "partly cached")
            trial.compare(sdks[1], layout, Read(read.key), f"after pieces and {sdks[0]}'s {read}")
