"""Keeps the dynamic flow exports equal to those in a file, which is reread at an interval."""

import asyncio
import errno
import logging
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from cilia.contracts.flow_events import Flow
from cilia.flows.hubble.dynamic_exports import DynamicExport, find_exports, read_exports
from cilia.manifests.errors import BadPolicy
from cilia.runtime.files.encoding import BadEncoding, decode_text
from services.agent.features.hubble.export.writer import ExportWriter
from services.agent.features.hubble.settings import HubbleExportConfig

log = logging.getLogger(__name__)

RELOAD_SECONDS: Final = 5.0
MAX_FILE_BYTES: Final = 1 << 20
"""The largest ConfigMap."""


class DynamicExports:
    """The exports of the last valid file. ``add`` is the sink, and the supervisor runs ``run``.

    Args:
        taken_path: The file of the static export.
    """

    def __init__(
        self, config: HubbleExportConfig, open_writer: Callable[[DynamicExport], ExportWriter], *, taken_path: str
    ) -> None:
        self._config, self._open_writer, self._taken_path = config, open_writer, taken_path
        self._writers: dict[DynamicExport, ExportWriter] = {}
        self._tasks: dict[DynamicExport, asyncio.Task[None]] = {}
        self._content: bytes | None = None
        self._problem = ""

    def add(self, events: object, flows: Sequence[Flow]) -> None:
        """Queue flows in each export that has not ended."""
        now = time.time()
        for export, writer in self._writers.items():
            if now < export.end_seconds:
                writer.add(events, flows)

    def warning(self) -> str:
        """Return the problems of the file and of the exports; empty if there are none."""
        return "; ".join(filter(None, (self._problem, *(each.warning() for each in self._writers.values()))))

    async def run(self) -> None:
        """Follow the file until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                wanted = [each for each in await self._reload() if time.time() < each.end_seconds]
                before = self._writers
                self._writers = {each: before.get(each) or self._open_writer(each) for each in wanted}
                # A new writer already queues flows, but waits for the end of the previous writer.
                ending = [self._tasks.pop(each) for each in before.keys() - self._writers.keys()]
                for task in ending:
                    task.cancel()
                if ending:
                    await asyncio.wait(ending)
                for each in self._writers.keys() - before.keys():
                    self._tasks[each] = group.create_task(self._writers[each].run())
                await asyncio.sleep(RELOAD_SECONDS)

    async def _reload(self) -> Sequence[DynamicExport]:
        """Return the file's exports, or the current ones if it is unchanged or invalid."""
        path, exports = self._config.dynamic_file, [*self._writers]
        try:
            content = await asyncio.to_thread(_read_file, Path(path))
            if content != self._content:
                self._content = content
                listed = find_exports(decode_text(content), path)
                exports = read_exports(
                    listed, directories=self._config.dynamic_directories, taken_path=self._taken_path
                )
                self._problem = ""
        except OSError as error:
            self._content = None
            self._report(f"{path}: {error.strerror}")
        except BadEncoding as error:
            self._report(f"{path}: {error}")
        except BadPolicy as error:
            self._report(str(error))
        return exports

    def _report(self, reason: str) -> None:
        effect = "the previous ones continue" if self._writers else "none is running"
        problem = f"failed to load the dynamic flow exports, so {effect}: {reason}"
        if problem != self._problem:
            log.warning("%s", problem)
        self._problem = problem


def _read_file(path: Path) -> bytes:
    with path.open("rb") as file:
        if len(content := file.read(MAX_FILE_BYTES + 1)) > MAX_FILE_BYTES:
            raise OSError(errno.EFBIG, "The file is larger than 1 MiB")
    return content
