"""Tests the agent's CNI socket: a request is undone if its caller exits, unless it is a
deletion.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from services.agent.features.cni.socket import MAX_BYTES, PluginSocket, parse_sizes, read_message
from tests.unit.agent.features.cni.calls import message
from tests.unit.agent.loops import running, until


class Slow:
    """Answers that wait, and what became of them."""

    def __init__(self) -> None:
        self.may_end = asyncio.Event()
        self.journal: list[str] = []

    async def answer(self, environment: Mapping[str, str], configuration: bytes) -> tuple[int, bytes]:
        command = environment["CNI_COMMAND"]
        self.journal.append(f"{command} begun")
        try:
            await self.may_end.wait()
        except asyncio.CancelledError:
            self.journal.append(f"{command} undone")
            raise
        self.journal.append(f"{command} done")
        return 3, configuration


@asynccontextmanager
async def served(directory: Path) -> AsyncIterator[tuple[Slow, Path]]:
    """Serve; give what answers, and the path."""
    slow, path = Slow(), directory / "agent.cni"
    async with running(PluginSocket(path, slow.answer).run):
        await until(path.exists)
        yield slow, path


async def test_cni_socket_returns_exit_status_and_json_result(tmp_path: Path) -> None:
    async with served(tmp_path) as (slow, path):
        slow.may_end.set()
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(message("ADD", "one"))
        assert await reader.read() == b'3\n{"cniVersion": "1.0.0", "name": "cilia"}'
        writer.close()


@pytest.mark.parametrize(("command", "end"), [("ADD", "undone"), ("CHECK", "undone"), ("DEL", "done"), ("GC", "done")])
async def test_cni_plugin_exit_cancels_its_request_unless_it_is_cni_del(tmp_path: Path, command: str, end: str) -> None:
    async with served(tmp_path) as (slow, path):
        _, writer = await asyncio.open_unix_connection(path)
        writer.write(message(command, "one"))
        await until(lambda: slow.journal == [f"{command} begun"])
        writer.close()
        if end == "done":
            await asyncio.sleep(0.05)
            slow.may_end.set()
        await until(lambda: slow.journal == [f"{command} begun", f"{command} {end}"])


@pytest.mark.parametrize("line", [b"", b"\n", b"7\n", b"a b\n", b"-1 5\n", b"1 %d\n" % MAX_BYTES])
async def test_cni_socket_client_with_wrong_protocol_is_disconnected(tmp_path: Path, line: bytes) -> None:
    with pytest.raises(ValueError):  # noqa: PT011
        parse_sizes(line)
    async with served(tmp_path) as (slow, path):
        reader, writer = await asyncio.open_unix_connection(path)
        writer.write(line)
        writer.write_eof()
        assert await reader.read() == b""
        assert slow.journal == []
        writer.close()


def test_truncated_queued_cni_request_is_rejected() -> None:
    kept = message("DEL", "one")
    assert read_message(kept).environment["CNI_CONTAINERID"] == "one"
    for cut in range(len(kept)):
        with pytest.raises(ValueError):  # noqa: PT011
            read_message(kept[:cut])
