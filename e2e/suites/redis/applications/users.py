"""Logs users in and out of both sites for as long as /tmp/rolling exists."""

import time
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

ROLLING = Path("/tmp/rolling")
LOGINS = 1000


def fetch(connection: HTTPConnection, path: str, cookie: str = "") -> tuple[str, str]:
    connection.request("GET", path, headers={"Cookie": cookie})
    response = connection.getresponse()
    assert response.status == 200, (connection.port, path, response.status)
    return response.read().decode(), response.getheader("Set-Cookie", "").split(";")[0]


def alternate_pods(port: int, seen: set[str]) -> Iterator[HTTPConnection]:
    """Yields connections through the Service, each to another pod than the one before."""
    previous = None
    while True:
        connections = {}
        while len(connections) < 2:
            connection = HTTPConnection("web", port, timeout=30)
            connections[fetch(connection, "/pod")[0]] = connection
        seen.update(connections)
        deadline = time.monotonic() + 1
        while time.monotonic() < deadline:
            previous = next(pod for pod in connections if pod != previous)
            yield connections[previous]


def main() -> None:
    pods: set[str] = set()
    django = alternate_pods(8000, pods)
    express = alternate_pods(3000, pods)
    ended = []
    while not ROLLING.exists():
        time.sleep(0.1)
    while ROLLING.exists():
        for site in (django, express):
            user = str(len(ended))
            _, cookie = fetch(next(site), f"/login?user={user}")
            assert fetch(next(site), "/user", cookie)[0] == user, f"missed login {user}"
            fetch(next(site), "/logout", cookie)
            assert fetch(next(site), "/user", cookie)[0] == "", f"missed logout {user}"
            ended.append((site, cookie))
        if len(ended) == 2 * LOGINS:
            print("enough logins")
    assert not any(fetch(next(site), "/user", cookie)[0] for site, cookie in ended), "a logout was undone"

    assert {fetch(next(django), "/limited?user=a")[0] for _ in range(30)} == {"allowed"}
    # Increments do not wait for the other pods.
    time.sleep(5)
    assert {fetch(next(django), "/limited?user=a")[0] for _ in range(30)} == {"limited"}
    print(f"passed: {len(ended) // 2} logins and logouts on each site, in {len(pods)} pods")


main()
