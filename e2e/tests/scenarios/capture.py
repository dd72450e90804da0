"""Captures the packets on a pod's interface until stdin closes, then writes them to stdout."""

import contextlib
import socket
import sys

ETH_P_ALL = 3
SO_RCVBUFFORCE = 33

capture = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
capture.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)
capture.bind(("eth0", ETH_P_ALL))
print("capturing", flush=True)
sys.stdin.read()
# The kernel queues each packet when it passes, so none can still be on its way.
capture.setblocking(False)
with contextlib.suppress(BlockingIOError):
    while True:
        sys.stdout.buffer.write(capture.recv(1 << 17))
