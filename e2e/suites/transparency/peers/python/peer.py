"""The grpcio peer. It executes the commands that control/protocol.go describes.

Usage: peer.py DIRECTORY
"""

import asyncio
import base64
import hashlib
import json
import os
import sys
from collections import defaultdict
from pathlib import Path

import grpc

from streams import ClientStream, Json, ServerStream, to_metadata

AUTHORITY = "transparency.test"
SERVICE = "transparency.Peer"
METHOD = "Call"
OFFSET_PERIOD = 1 << 16
MAX_COMMAND_BYTES = 1 << 20

# Above its default limits for metadata and pending requests, grpcio rejects calls at random.
METADATA_OPTIONS = [("grpc.max_metadata_size", 128 << 10), ("grpc.absolute_max_metadata_size", 256 << 10)]
SERVER_OPTIONS = [
    *METADATA_OPTIONS,
    ("grpc.server.max_pending_requests", 100_000),
    ("grpc.server.max_pending_requests_hard_limit", 100_000),
    ("grpc.so_reuseport", 0),
]
CHANNEL_OPTIONS = [
    *METADATA_OPTIONS,
    ("grpc.default_authority", AUTHORITY),
    ("grpc.ssl_target_name_override", AUTHORITY),
    ("grpc.enable_http_proxy", 0),
    # Channels to the same address would otherwise share a connection.
    ("grpc.use_local_subchannel_pool", 1),
]


class Call:
    """A stream and the totals of the data read from it. A command for a server may precede the request."""

    def __init__(self) -> None:
        self.stream: asyncio.Future[ClientStream | ServerStream] = asyncio.Future()
        self.messages = 0
        self.bytes = 0
        self.digest = hashlib.sha256()

    async def read(self) -> bool:
        message = await self.stream.result().read()
        if message is None:
            return False
        self.messages += 1
        self.bytes += len(message)
        self.digest.update(message)
        return True

    def totals(self) -> Json:
        return {"messages": self.messages, "bytes": self.bytes, "digest": self.digest.hexdigest()}


class Peer:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.payload = (directory / "payload").read_bytes()
        self.calls: defaultdict[str, Call] = defaultdict(Call)
        self.channels: dict[str, grpc.aio.Channel] = {}
        # grpcio stops a server that is garbage collected.
        self.servers: list[grpc.aio.Server] = []

    async def execute(self, command: Json) -> Json:
        match command["op"]:
            case "listen":
                return {"address": await self.listen(command.get("tls", False))}
            case "connect":
                self.channels[command["connection"]] = self.connect(command["address"], command.get("tls", False))
            case "disconnect":
                await self.channels.pop(command["connection"]).close(None)
            case "open":
                self.open(command)
            case "await-cancel":
                arrival = self.calls[command["call"]].stream
                if arrival.done() and isinstance(stream := arrival.result(), ServerStream):
                    await stream.cancelled.wait()
            case "release":
                call = self.calls.pop(command["call"], None)
                if call and call.stream.done():
                    call.stream.result().abort()
            case _:
                return await self.execute_on_stream(self.calls[command["call"]], command)
        return {}

    async def execute_on_stream(self, call: Call, command: Json) -> Json:
        stream = await call.stream
        match command["op"]:
            case "head":
                return await stream.head()
            case "respond" if isinstance(stream, ServerStream):
                await stream.respond(command)
            case "send":
                prefix = base64.b64decode(command.get("prefix", ""))
                suffix = base64.b64decode(command.get("suffix", ""))
                for index in range(command["count"]):
                    start = command["offset"] + index % OFFSET_PERIOD
                    await stream.write(prefix + self.payload[start : start + command["size"]] + suffix)
            case "receive":
                for _ in range(command["count"]):
                    if not await call.read():
                        return {"error": "the call has ended"} | await stream.outcome() | call.totals()
                return call.totals()
            case "drain":
                while await call.read():
                    pass
                return await stream.outcome() | call.totals()
            case "end":
                await stream.end(command)
            case "abort":
                stream.abort()
            case unknown:
                raise ValueError(f"unknown operation {unknown}")
        return {}

    async def listen(self, secure: bool) -> str:
        server = grpc.aio.server(options=SERVER_OPTIONS)
        handler: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(self.handle)
        server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, {METHOD: handler})])
        if secure:
            pair = ((self.directory / "key.pem").read_bytes(), (self.directory / "certificate.pem").read_bytes())
            port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
        else:
            port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        self.servers.append(server)
        return f"127.0.0.1:{port}"

    async def handle(self, _requests: object, context: grpc.aio.ServicerContext[bytes, bytes]) -> None:
        stream = ServerStream(context)
        self.calls[stream.headers["x-call"][0]].stream.set_result(stream)
        await stream.hold_handler()

    def connect(self, address: str, secure: bool) -> grpc.aio.Channel:
        if not secure:
            return grpc.aio.insecure_channel(address, CHANNEL_OPTIONS)
        credentials = grpc.ssl_channel_credentials((self.directory / "ca.pem").read_bytes())
        return grpc.aio.secure_channel(address, credentials, CHANNEL_OPTIONS)

    def open(self, command: Json) -> None:
        method: grpc.aio.StreamStreamMultiCallable[bytes, bytes]
        method = self.channels[command["connection"]].stream_stream(f"/{SERVICE}/{METHOD}")
        timeout = command["timeoutMs"] / 1000 if "timeoutMs" in command else None
        call = method(metadata=to_metadata(command["headers"]), timeout=timeout)
        self.calls[command["call"]].stream.set_result(ClientStream(call))


async def answer(peer: Peer, command: Json) -> None:
    try:
        reply = await peer.execute(command)
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the runner judges every failure
        reply = {"error": repr(error)}
    print(json.dumps(reply | {"id": command["id"]}), flush=True)


async def main() -> None:
    peer = Peer(Path(sys.argv[1]))
    commands = asyncio.StreamReader(limit=MAX_COMMAND_BYTES)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(commands), sys.stdin)
    async with asyncio.TaskGroup() as tasks:
        async for line in commands:
            tasks.create_task(answer(peer, json.loads(line)))
        # An orderly shutdown would wait for calls that nobody will finish.
        os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
