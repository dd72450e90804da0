"""The client's and the server's side of a grpcio call."""

import asyncio
from typing import Any

import grpc

Json = dict[str, Any]
Metadata = tuple[tuple[str, str], ...]

STATUS_CODES = {code.value[0]: code for code in grpc.StatusCode}


def to_metadata(fields: dict[str, list[str]]) -> Metadata:
    return tuple((name, value) for name, values in fields.items() for value in values)


def to_fields(metadata: Any) -> dict[str, list[str]]:
    fields: dict[str, list[str]] = {}
    for name, value in metadata or ():
        fields.setdefault(name, []).append(value)
    return fields


class ClientStream:
    def __init__(self, call: grpc.aio.StreamStreamCall[bytes, bytes]) -> None:
        self.call = call

    async def head(self) -> Json:
        return {"headers": to_fields(await self.call.initial_metadata())}

    async def write(self, message: bytes) -> None:
        await self.call.write(message)

    async def read(self) -> bytes | None:
        """Returns the next message, or None once the call has ended for any reason."""
        try:
            message = await self.call.read()
        except grpc.aio.AioRpcError, asyncio.CancelledError:
            return None
        return message if isinstance(message, bytes) else None

    async def outcome(self) -> Json:
        return {
            "outcome": "complete",
            "status": (await self.call.code()).value[0],
            "message": await self.call.details(),
            "trailers": to_fields(await self.call.trailing_metadata()),
        }

    async def end(self, _command: Json) -> None:
        await self.call.done_writing()

    def abort(self) -> None:
        self.call.cancel()


class ServerStream:
    def __init__(self, context: grpc.aio.ServicerContext[bytes, bytes]) -> None:
        self.context = context
        self.headers = to_fields(context.invocation_metadata())
        self.finished = asyncio.Event()
        self.cancelled = asyncio.Event()

    async def hold_handler(self) -> None:
        """Blocks the call's handler until the call is finished or cancelled."""
        try:
            await self.finished.wait()
        except asyncio.CancelledError:
            self.cancelled.set()
            raise

    async def head(self) -> Json:
        return {"headers": self.headers}

    async def respond(self, command: Json) -> None:
        await self.context.send_initial_metadata(to_metadata(command.get("headers", {})))

    async def write(self, message: bytes) -> None:
        await self.context.write(message)

    async def read(self) -> bytes | None:
        message = await self.context.read()
        return message if isinstance(message, bytes) else None

    async def outcome(self) -> Json:
        return {"outcome": "broken" if self.cancelled.is_set() else "complete"}

    async def end(self, command: Json) -> None:
        self.context.set_code(STATUS_CODES[command["status"]])
        self.context.set_details(command.get("message", ""))
        self.context.set_trailing_metadata(to_metadata(command.get("trailers", {})))
        self.finished.set()

    def abort(self) -> None:
        if not self.finished.is_set():
            self.context.set_code(grpc.StatusCode.ABORTED)
            self.finished.set()
