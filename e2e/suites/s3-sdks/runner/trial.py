"""One scenario's run against one server in one layout."""

import contextlib
import dataclasses
import time
from collections.abc import Iterator

from clients import Client, Read, Result
from dataset import Dataset
from imitation import Imitation
from layouts import Layout, running_layout

# The cache writes to its disk after it has answered.
STORE_SECONDS = 0.5
MIN_SHARE_FROM_CACHE = 0.95
MAX_ERROR_LENGTH = 150


@dataclasses.dataclass
class Server:
    dataset: Dataset
    imitation: Imitation | None = None
    direct_results: dict[tuple[str, Read], Result] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass
class Trial:
    server: Server
    clients: dict[str, Client]
    sidecar: str
    layout: str
    reads: int = 0
    failures: list[str] = dataclasses.field(default_factory=list)
    figures: list[str] = dataclasses.field(default_factory=list)

    @contextlib.contextmanager
    def empty_cache(self, capacity: str = "1Gi") -> Iterator[Layout]:
        self.server.dataset.wait_until_cacheable()
        with running_layout(self.layout, self.sidecar, self.server.dataset.bucket, capacity) as layout:
            yield layout

    def wait_until_stored(self, layout: Layout) -> None:
        if layout.has_cache():
            time.sleep(STORE_SECONDS)

    def compare(self, client: str, layout: Layout, read: Read, state: str) -> None:
        """Read through the layout, and require all that the client reports to be the same as directly."""
        result = self.clients[client].read(layout.bucket, read)
        self.require(f"{client}, {state}: {read}", result, self.direct_result(client, read))

    def direct_result(self, client: str, read: Read) -> Result:
        results = self.server.direct_results
        if (client, read) not in results:
            results[client, read] = self.clients[client].read(self.server.dataset.bucket, read)
            self.require(f"{client}, directly: {read}", results[client, read], self.server.dataset.expected(read))
        return results[client, read]

    def require(self, what: str, result: Result, expected: Result) -> None:
        self.reads += 1
        fields = [field for field in expected if result.get(field) != expected[field]]
        if fields:
            actual = result.get("error", "")[:MAX_ERROR_LENGTH] or {field: result.get(field) for field in fields}
            wanted = {field: expected[field] for field in fields}
            self.failures.append(f"{what}: got {actual}, expected {wanted}")

    def require_hit(self, what: str, from_origin: int, needed: int) -> None:
        if from_origin > needed * (1 - MIN_SHARE_FROM_CACHE):
            self.failures.append(f"{what}: the origin sent {from_origin:,} bytes for a read of {needed:,}")
