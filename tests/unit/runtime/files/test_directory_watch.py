"""A directory watch wakes for changes of entries, also if the directory is created later."""

import asyncio
import shutil

import pytest

from cilia.runtime.files.directory_watch import DirectoryWatch


async def test_directory_watcher_notices_directory_creation_and_deletion(tmp_path):
    directory = tmp_path / "a/b"
    changes = lambda: directory.mkdir(parents=True), (directory / "file").touch, lambda: shutil.rmtree(tmp_path / "a")
    with DirectoryWatch(directory) as watch:
        for change in changes * 2:
            await watch.wait(0)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(watch.wait(), 0.01)
            change()
            await asyncio.wait_for(watch.wait(), 30)
