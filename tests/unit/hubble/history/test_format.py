"""Format versions of the history's files."""

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from cilia.runtime.errors import Unavailable
from cilia.runtime.files.formats import FORMAT_VERSION, UNVERSIONED
from services.hubble.history.database import scalar
from tests.unit.hubble.history.archives import ALL, flow, kept, opened, write

FILE = "flows-v2.sqlite"


def read_files(directory: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in directory.iterdir()}


async def write_history(directory: Path, version: int) -> None:
    async with opened(directory) as archive:
        await write(archive, [flow(1)])
    with closing(sqlite3.connect(directory / FILE)) as sql:
        sql.execute(f"PRAGMA user_version = {version}")


async def test_unversioned_flow_archive_is_upgraded_without_losing_flows(tmp_path: Path) -> None:
    await write_history(tmp_path, UNVERSIONED)
    async with opened(tmp_path) as archive:
        assert await kept(archive) == [1]
    with closing(sqlite3.connect(tmp_path / FILE)) as sql:
        assert scalar(sql, "PRAGMA user_version") == FORMAT_VERSION


async def test_history_file_with_newer_format_is_rejected_without_modification(tmp_path: Path) -> None:
    await write_history(tmp_path, 99)
    before = read_files(tmp_path)
    async with opened(tmp_path) as archive:
        await write(archive, [flow(2)])
        with pytest.raises(Unavailable, match=f"{FILE}: the file has format version 99"):
            await archive.query_flows(ALL)
        assert archive.counters.dropped == 1
    assert read_files(tmp_path) == before
