"""Tests of services.agent.core.api.listener."""

import asyncio
import os
import socket
import stat
from pathlib import Path

import pytest

from services.agent.core.api.listener import Listener


async def unused(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Serve nobody."""


async def until_listening(paths: list[Path]) -> None:
    for path in paths:
        while True:
            with socket.socket(socket.AF_UNIX) as caller:
                if caller.connect_ex(str(path)) == 0:
                    break
            await asyncio.sleep(0)


@pytest.mark.parametrize("count", [1, 2, 5])
async def test_concurrently_created_agent_sockets_are_private_without_changing_umask(
    tmp_path: Path, count: int
) -> None:
    before = os.umask(0o022)
    paths = [tmp_path / f"{number}.sock" for number in range(count)]
    try:
        running = [asyncio.create_task(Listener(path, unused, 100).run()) for path in paths]
        await until_listening(paths)
        assert [stat.S_IMODE(path.stat().st_mode) for path in paths] == [0o600] * count
        assert os.umask(0o022) == 0o022
    finally:
        os.umask(before)
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
    assert not any(path.exists() for path in paths)
