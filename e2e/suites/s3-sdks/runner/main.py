"""Runs real S3 clients directly and through the cache, and fails if their results differ."""

import argparse
import contextlib
import sys
import time
from collections.abc import Callable, Iterator

import faults
import regions
import scans
import shapes
from clients import running_clients
from dataset import Dataset
from imitation import running_imitation
from layouts import LAYOUTS
from processes import isolate_clients
from seaweedfs import running_seaweedfs
from trial import Server, Trial

Scenario = Callable[[Trial], None]
SERVERS = ["imitation", "seaweedfs"]
ON_ANY_SERVER: dict[str, Scenario] = {"gets": shapes.gets, "downloads": shapes.downloads, "scans": scans.scans}
ON_THE_IMITATION: dict[str, Scenario] = {
    "repeated-scans": scans.repeated_scans,
    "slowdown": faults.slowdown,
    "expiry": faults.expiry,
    "overwrite": faults.overwrite,
    "wrong-region": regions.wrong_region,
}
SCENARIOS = ON_ANY_SERVER | ON_THE_IMITATION
MAX_PRINTED_FAILURES = 12


def main() -> None:
    sidecar, servers, layouts, scenarios = parse_arguments()
    isolate_clients()
    passed = []
    with running_clients() as clients:
        for server_name in servers:
            possible = [name for name in scenarios if server_name == "imitation" or name in ON_ANY_SERVER]
            if not possible:
                continue
            with running_server(server_name) as server:
                for name in possible:
                    for layout in layouts:
                        trial = Trial(server, clients, sidecar, layout)
                        passed.append(run(f"{server_name} {layout} {name}", SCENARIOS[name], trial))
    print(f"{sum(passed)} of {len(passed)} passed")
    sys.exit(not passed or not all(passed))


def parse_arguments() -> tuple[str, list[str], list[str], list[str]]:
    kinds = {"servers": SERVERS, "layouts": LAYOUTS, "scenarios": list(SCENARIOS)}
    choices = "; ".join(f"{kind}: {', '.join(names)}" for kind, names in kinds.items())
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    parser.add_argument("sidecar", metavar="SIDECAR")
    parser.add_argument("names", metavar="NAME", nargs="*", default=[], help=f"limits the run to these {choices}")
    options = parser.parse_args()
    if unknown := set(options.names).difference(*kinds.values()):
        parser.error(f"unknown name {', '.join(unknown)}; choose from these {choices}")
    servers, layouts, scenarios = ([name for name in kind if name in options.names] or kind for kind in kinds.values())
    return options.sidecar, servers, layouts, scenarios


@contextlib.contextmanager
def running_server(name: str) -> Iterator[Server]:
    if name == "imitation":
        with running_imitation() as imitation:
            yield Server(Dataset(imitation.bucket), imitation)
    else:
        with running_seaweedfs() as bucket:
            yield Server(Dataset(bucket))


def run(name: str, scenario: Scenario, trial: Trial) -> bool:
    started = time.monotonic()
    scenario(trial)
    verdict = "FAIL" if trial.failures else "ok  "
    print(f"{verdict} {name}: {trial.reads} reads, {len(trial.failures)} failures, {time.monotonic() - started:.0f} s")
    for line in trial.figures + trial.failures[:MAX_PRINTED_FAILURES]:
        print(f"       {line}")
    sys.stdout.flush()
    return not trial.failures


if __name__ == "__main__":
    main()
