"""Sends commands to BIRD's control socket, and parses their output."""

import asyncio
import re
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from cilia.kernel.bird.speaker import CONTROL_SOCKET
from cilia.runtime.errors import Failure, Unavailable

REPLY_SECONDS: Final = 3.0
_LAST_LINE: Final = re.compile(rb"^(\d{4}) .*\n\Z", re.MULTILINE)
_LINE_PREFIX: Final = re.compile(r"^(\d{4}[ -]| )", re.MULTILINE)
_FIRST_ERROR_CODE: Final = 8000


class CommandRefused(Failure):
    """BIRD responded with an error."""


class SessionState(NamedTuple):
    """A BGP session as BIRD reports it."""

    state: str
    since_seconds: int = 0
    exported: int = 0
    error: str = ""
    families: tuple[int, ...] = ()
    """The IP families in which the peer gets routes."""


class ExportedRoute(NamedTuple):
    """A route as it leaves an export filter."""

    prefix: str
    communities: tuple[str, ...]
    local_preference: int | None


async def run_command(directory: Path, command: str, seconds: float = REPLY_SECONDS) -> str:
    """Return a command's output, without reply codes.

    Raises:
        Unavailable: BIRD is not running, or does not respond.
        CommandRefused: It responds with an error.
    """
    try:
        async with asyncio.timeout(seconds):
            reader, writer = await asyncio.open_unix_connection(str(directory / CONTROL_SOCKET))
            with closing(writer):
                await _read_reply(reader)  # the greeting
                writer.write(f"{command}\n".encode())
                return await _read_reply(reader)
    except OSError as error:
        is_absent = isinstance(error, FileNotFoundError | ConnectionRefusedError)
        reason = "it is not running; see docs/guides/bgp.md" if is_absent else str(error) or "it does not respond"
        raise Unavailable("the BGP speaker", reason) from error


async def _read_reply(reader: asyncio.StreamReader) -> str:
    data = bytearray()
    while not (last := _LAST_LINE.search(bytes(data[data.rfind(b"\n", 0, -1) + 1 :]))):
        if not (part := await reader.read(1 << 16)):
            raise ConnectionResetError("BIRD closed the connection to its control socket")
        data += part
    if int(last[1]) >= _FIRST_ERROR_CODE:
        raise CommandRefused(f"BIRD: {last[0][5:].decode(errors='replace').strip()}")
    return _LINE_PREFIX.sub("", data.decode(errors="replace"))


def _split_blocks(output: str) -> list[str]:
    """Split the output before each line that is not indented."""
    return re.split(r"\n(?=\S)", output)


def _find_field(block: str, name: str) -> str:
    found = re.search(rf"^\s+{name}: *(.*)", block, re.MULTILINE)
    return found[1].strip() if found else ""


def parse_sessions(output: str) -> dict[str, SessionState]:
    """Parse ``show protocols all``; return the BGP sessions by name."""
    return {
        head[1]: SessionState(
            _find_field(block, "BGP state").lower(),
            int(head[2]),
            sum(map(int, re.findall(r"(\d+) exported", block))),
            _find_field(block, "Last error"),
            tuple(int(each[0]) for each in block.split("Channel ipv")[1:] if re.search(r" [1-9]\d* exported", each)),
        )
        for block in _split_blocks(output)
        if (head := re.match(r"(\w+) +BGP +\S+ +\S+ +(\d+)", block))
    }


def parse_bfd(output: str) -> dict[str, str]:
    """Parse ``show bfd sessions``; return the state for each peer address."""
    return {
        address: state.lower() for address, state in re.findall(r"^([0-9a-f.:]+) +\S+ +(\w+)", output, re.MULTILINE)
    }


def parse_routes(output: str) -> Iterator[ExportedRoute]:
    """Parse ``show route export NAME all``. BIRD 2 and BIRD 3 spell attributes differently."""
    for block in _split_blocks(output):
        if prefix := re.match(r"[0-9a-f.:]+/\d+", block):
            listed = re.findall(r"\((\d+(?:, ?\d+)+)\)", block)
            preference = _find_field(block, r"(?:BGP\.|bgp_)local_pref")
            communities = tuple(re.sub(", ?", ":", each) for each in listed)
            yield ExportedRoute(prefix[0], communities, int(preference) if preference else None)
