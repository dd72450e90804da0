"""Tries to create an existing key until the store answers again after a restart."""

import time
from http.client import HTTPConnection
from pathlib import Path

has_restarted = False
while True:
    try:
        store = HTTPConnection("127.0.0.1", 7070, timeout=30)
        store.request("PUT", "/map?k=limit", "default", {"If-None-Match": "*"})
        status = store.getresponse().status
        assert status in (412, 503), status
        if has_restarted and status == 412:
            break
        Path("/tmp/writing").touch()
    except ConnectionError:
        has_restarted = True
    time.sleep(0.005)
