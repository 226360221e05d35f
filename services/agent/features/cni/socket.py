"""Serves the CNI plugin's unix socket. cilia/kernel/cni/cilia-cni.c describes the protocol."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from cilia.runtime.concurrency.cancellation import CLEANUP_SECONDS, cancel_all
from services.agent.core.api.listener import Listener

log = logging.getLogger(__name__)

MAX_BYTES: Final = 4 << 20
LINE_LIMIT: Final = 1 << 16
UNCANCELLABLE_COMMANDS: Final = frozenset({"DEL", "GC"})
"""Commands that run to completion even if the client disconnects."""

RequestHandler = Callable[[Mapping[str, str], bytes], Awaitable[tuple[int, bytes]]]


class Message(NamedTuple):
    """A request from the plugin: its environment variables and the raw configuration."""

    environment: Mapping[str, str]
    configuration: bytes

    @property
    def is_uncancellable(self) -> bool:
        """Whether the request runs to completion even if the client disconnects."""
        return self.environment.get("CNI_COMMAND") in UNCANCELLABLE_COMMANDS


def parse_sizes(line: bytes) -> tuple[int, int]:
    """Parse a request's first line: the sizes of the environment and configuration, in bytes.

    Raises:
        ValueError: The line is malformed, or the request is too large.
    """
    environment, configuration = map(int, line.split())
    if min(environment, configuration) < 0 or environment + configuration > MAX_BYTES:
        raise ValueError(
            f"invalid CNI request size: {environment:,} bytes of environment, {configuration:,} of configuration"
        )
    return environment, configuration


def read_message(data: bytes) -> Message:
    """Parse a request that the plugin saved to disk.

    Raises:
        ValueError: The data is malformed.
    """
    line, _, rest = data.partition(b"\n")
    environment, configuration = parse_sizes(line)
    if len(rest) != environment + configuration:
        raise ValueError(
            f"the request has {len(rest):,} bytes, but its header specifies {environment + configuration:,}"
        )
    return Message(_parse_environment(rest[:environment]), rest[environment:])


def _parse_environment(data: bytes) -> dict[str, str]:
    pairs = (each.partition("=") for each in data.decode(errors="replace").split("\0") if each)
    return {name: value for name, _, value in pairs}


class PluginSocket:
    """The server that the CNI plugin connects to. The supervisor runs ``run``."""

    def __init__(self, path: Path, answer: RequestHandler) -> None:
        self._answer = answer
        self.run = Listener(path, self._serve, LINE_LIMIT).run

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            environment, configuration = parse_sizes(await reader.readline())
            variables = _parse_environment(await reader.readexactly(environment))
            message = Message(variables, await reader.readexactly(configuration))
            status, document = await self._handle_until_disconnect(message, reader)
            if not writer.is_closing():  # uvloop raises RuntimeError for a write
                writer.write(b"%d\n%s" % (status, document))
                await writer.drain()
        except (OSError, ValueError, asyncio.IncompleteReadError) as error:
            log.info("failed to serve a client of the CNI socket: %s", error)

    async def _handle_until_disconnect(self, message: Message, reader: asyncio.StreamReader) -> tuple[int, bytes]:
        """Handle a request. Except for DEL and GC, cancel it if the client disconnects.

        Raises:
            ConnectionError: The client disconnected.
        """
        answering = asyncio.ensure_future(self._answer(*message))
        leaving = asyncio.ensure_future(reader.read(1))
        try:
            await asyncio.wait({answering, leaving}, return_when=asyncio.FIRST_COMPLETED)
            if answering.done() or message.is_uncancellable:
                return await answering
            raise ConnectionError(f"the client cancelled the CNI command {message.environment.get('CNI_COMMAND')}")
        finally:
            await cancel_all(answering, leaving, again_seconds=CLEANUP_SECONDS)
            await asyncio.wait({answering, leaving})
