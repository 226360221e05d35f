"""Replays the CNI DEL requests that the plugin saved to disk while the agent was unreachable.

The saved requests are replayed before every ADD, because a container ID can be reused. They are
also replayed when their directory changes, in case the agent was only hung and did not restart.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cilia.runtime.files.directory_watch import DirectoryWatch
from cilia.runtime.files.disk import rename_damaged
from services.agent.core.endpoint.store import Endpoints
from services.agent.features.cni.errors import CniError
from services.agent.features.cni.request import Command, Request, read_request
from services.agent.features.cni.socket import read_message

log = logging.getLogger(__name__)

ABANDONED_SECONDS: Final = 60.0
"""Age after which a partial file, left by a killed plugin, is deleted."""


class SavedDeletions:
    """The DEL requests that are saved in a directory. The supervisor runs ``run``."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._turn = asyncio.Lock()

    def mark_disconnecting(self, endpoints: Endpoints) -> None:
        """Mark endpoints with a saved DEL as disconnecting, so that startup does not restore
        them.
        """
        for _, request in self._read():
            for pod in tuple(endpoints):
                if pod.attachment.endswith(f"/{request.container}/{request.interface}"):
                    endpoints.put(replace(pod, disconnecting=True))

    async def replay(self, delete: Callable[[Request], Awaitable[None]]) -> None:
        """Execute all saved requests and delete their files."""
        async with self._turn:
            for path, request in self._read():
                await delete(request)
                path.unlink(missing_ok=True)
                log.info("completed the deferred CNI DEL of container %s", request.container)

    async def run(self, delete: Callable[[Request], Awaitable[None]]) -> None:
        """Execute saved requests as they appear, until cancelled."""
        with DirectoryWatch(self._directory) as watch:
            while True:
                await self.replay(delete)
                self._remove_abandoned()
                await watch.wait(ABANDONED_SECONDS)

    def _remove_abandoned(self) -> None:
        for path in self._directory.glob("*.del.*"):
            with suppress(FileNotFoundError):
                if path.suffix != ".damaged" and time.time() - path.stat().st_mtime > ABANDONED_SECONDS:
                    path.unlink()

    def _read(self) -> Iterator[tuple[Path, Request]]:
        for path in sorted(self._directory.glob("*.del")):
            try:
                request = read_request(*read_message(path.read_bytes()))
                if request.command is not Command.DEL:
                    raise ValueError(f"the saved CNI request is {request.command}, expected DEL")
            except FileNotFoundError:
                continue
            except (OSError, ValueError, CniError) as error:
                rename_damaged(path, error)
                continue
            yield path, request
