"""Collects the files of ``cilia sysdump``.

Each file has its own timeout, so that an unresponsive component does not block the other files.
"""

import asyncio
import io
import os
import tarfile
import time
from collections.abc import Awaitable
from pathlib import Path
from typing import IO, Any, TypeVar

import msgspec

from cilia.client.data import as_data
from cilia.runtime.diagnostics.redaction import redact

R = TypeVar("R")


class Collection:
    """The collected files by name, and the reasons why other files are missing.

    Args:
        seconds: Timeout for each file.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.files: dict[str, bytes] = {}
        self.failures: dict[str, str] = {}

    async def read(self, name: str, reading: Awaitable[R]) -> R | None:
        """Await a result. After a failure or timeout, record the reason and return None."""
        try:
            async with asyncio.timeout(self.seconds):
                return await reading
        except TimeoutError:
            self.failures[name] = f"timed out after {self.seconds:g} s"
        except Exception as error:  # a sysdump must work on a broken cluster, whatever fails
            self.failures[name] = str(error) or type(error).__name__
        return None

    def put(self, name: str, found: object) -> None:
        """Add a file with a text, or with another value as JSON. Secrets are redacted."""
        self.files[name] = _encode(found)

    async def add(self, name: str, reading: Awaitable[object]) -> None:
        """Await a result, and add it as a file."""
        if (found := await self.read(name, reading)) is not None:
            self.put(name, found)

    def write(self, path: Path) -> None:
        """Write the archive to a new file that only its owner can read.

        Raises:
            OSError: The file exists, or the disk is full.
        """
        with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as opened:
            self.write_to(opened, path.name.removesuffix(".tar.gz"))

    def write_to(self, opened: IO[bytes], folder: str) -> None:
        """Write the archive to a stream, with all files and ``failures.txt`` inside ``folder``."""
        listed = "".join(f"{name}: {reason}\n" for name, reason in sorted(self.failures.items()))
        files = {**self.files, "failures.txt": redact(listed).encode()}
        with tarfile.open(fileobj=opened, mode="w:gz") as archive:
            for name, content in sorted(files.items()):
                entry = tarfile.TarInfo(f"{folder}/{name}")
                entry.size, entry.mtime, entry.mode = len(content), int(time.time()), 0o600
                archive.addfile(entry, io.BytesIO(content))


def _encode(found: Any) -> bytes:
    if isinstance(found, str):
        return redact(found).encode()
    return msgspec.json.format(msgspec.json.encode(_redacted(as_data(found))), indent=1)


def _redacted(value: Any) -> Any:
    """Redact each string in a value separately, so that the result is still valid JSON."""
    match value:
        case str():
            return redact(value)
        case dict():
            return {key: _redacted(item) for key, item in value.items()}
        case list():
            return [_redacted(item) for item in value]
        case _:
            return value
