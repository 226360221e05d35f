"""Serves the CNI plugin's unix socket. cilia/cni/cilia-cni.c describes the protocol."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from services.agent.api.listener import Listener

log = logging.getLogger(__name__)

MAX_BYTES: Final = 4 << 20
LINE_LIMIT: Final = 1 << 16
FINISHED_ALONE: Final = frozenset({"DEL", "GC"})
"""Commands that are carried out though nobody waits for them any more."""

Answer = Callable[[Mapping[str, str], bytes], Awaitable[tuple[int, bytes]]]


class Message(NamedTuple):
    """Call of the plugin: its variables, and the configuration as it came."""

    environment: Mapping[str, str]
    configuration: bytes

    @property
    def is_finished_alone(self) -> bool:
        """Tell whether it is carried out though its caller has gone."""
        return self.environment.get("CNI_COMMAND") in FINISHED_ALONE


def sizes_of(line: bytes) -> tuple[int, int]:
    """Return the bytes of environment and configuration that a call's first line announces.

    Raises:
        ValueError: It is none, or they are too many.
    """
    environment, configuration = map(int, line.split())
    if min(environment, configuration) < 0 or environment + configuration > MAX_BYTES:
        raise ValueError(
            f"invalid request size: {environment:,} bytes of environment, {configuration:,} of configuration"
        )
    return environment, configuration


def read_message(data: bytes) -> Message:
    """Read a call as it was kept on disk.

    Raises:
        ValueError: It is none.
    """
    line, _, rest = data.partition(b"\n")
    environment, configuration = sizes_of(line)
    if len(rest) != environment + configuration:
        raise ValueError(
            f"the request has {len(rest):,} bytes, but its header specifies {environment + configuration:,}"
        )
    return Message(_variables(rest[:environment]), rest[environment:])


def _variables(data: bytes) -> dict[str, str]:
    pairs = (each.partition("=") for each in data.decode(errors="replace").split("\0") if each)
    return {name: value for name, _, value in pairs}


class PluginSocket:
    """Server of the plugin. ``run`` goes to the supervisor."""

    def __init__(self, path: Path, answer: Answer) -> None:
        self._answer = answer
        self.run = Listener(path, self._serve, LINE_LIMIT).run

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            environment, configuration = sizes_of(await reader.readline())
            variables = _variables(await reader.readexactly(environment))
            message = Message(variables, await reader.readexactly(configuration))
            status, document = await self._answer_while_awaited(message, reader)
            writer.write(b"%d\n%s" % (status, document))
            await writer.drain()
        except (OSError, ValueError, asyncio.IncompleteReadError) as error:
            log.info("failed to serve a client of the CNI socket: %s", error)

    async def _answer_while_awaited(self, message: Message, reader: asyncio.StreamReader) -> tuple[int, bytes]:
        """Answer a call; what nobody waits for any more is undone.

        Raises:
            ConnectionError: The caller has gone.
        """
        answering = asyncio.ensure_future(self._answer(*message))
        leaving = asyncio.ensure_future(reader.read(1))
        try:
            await asyncio.wait({answering, leaving}, return_when=asyncio.FIRST_COMPLETED)
            if answering.done() or message.is_finished_alone:
                return await answering
            raise ConnectionError(f"the client cancelled {message.environment.get('CNI_COMMAND')}")
        finally:
            for task in (answering, leaving):
                task.cancel()
            await asyncio.wait({answering, leaving})
