"""Iceberg and smart_open scan columns of Parquet files. Those that seek send `bytes=N-`, and hang up early."""

import functools

from clients import Read
from layouts import Layout
from tables import Table
from trial import Trial

# Each scanner is a client and its operation.
SCANNERS = {
    "iceberg": ("iceberg", "scan"),
    "iceberg-seeking": ("iceberg", "seeking-scan"),
    "smart_open": ("smart_open", "scan"),
}
SESSION = ["abc", "abc", "a", "b", "a", "c", "b", "a"]
REPEATED = ["b", "ac"]


def scans(trial: Trial) -> None:
    table = small_table()
    trial.server.dataset.add(table.key, [table.content])
    for first in SCANNERS:
        with trial.empty_cache() as layout:
            for columns in SESSION:
                scan(trial, first, layout, table, columns)
            for scanner in SCANNERS:
                scan(trial, scanner, layout, table, "abc")
            trial.compare("java", layout, Read(table.key), f"after {first}'s scans")


def repeated_scans(trial: Trial) -> None:
    for table in [small_table(), large_table()]:
        trial.server.dataset.add(table.key, [table.content])
    for scanner in SCANNERS:
        for table in [small_table(), large_table()]:
            for columns in REPEATED:
                scan_twice(trial, scanner, table, columns)


def scan_twice(trial: Trial, scanner: str, table: Table, columns: str) -> None:
    imitation = trial.server.imitation
    assert imitation
    sent = []
    earlier_failures = len(trial.failures)
    with trial.empty_cache() as layout, imitation.distant():
        for _ in range(2):
            before = imitation.body_bytes()
            scan(trial, scanner, layout, table, columns)
            trial.wait_until_stored(layout)
            sent.append(imitation.body_bytes() - before)
    if len(trial.failures) > earlier_failures:
        return
    needed = table.column_bytes(columns)
    what = f"{scanner}, columns {columns} of {table.key}"
    trial.figures.append(
        f"{what}: needs {needed / 1e6:.1f} MB, the origin sent {sent[0] / 1e6:.2f} MB and then {sent[1] / 1e6:.2f} MB, "
        f"so {max(0, 1 - sent[1] / needed):.1%} came from the cache"
    )
    if layout.has_cache():
        trial.require_hit(f"{what}, repeated", sent[1], needed)


def scan(trial: Trial, scanner: str, layout: Layout, table: Table, columns: str) -> None:
    client, operation = SCANNERS[scanner]
    read = Read(table.key, operation, columns=columns)
    result = trial.clients[client].read(layout.bucket, read)
    trial.require(f"{client}: {read}", result, {"sums": [table.sums[name] for name in columns]})


@functools.cache
def small_table() -> Table:
    return Table("small.parquet", rows=200_000, row_groups=1)


@functools.cache
def large_table() -> Table:
    return Table("large.parquet", rows=1_000_000, row_groups=2)
