"""Exports the node's flows in Hubble's JSON format. The module is imported only if the export is
enabled.
"""

import asyncio
import errno
import logging
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from cilia.contracts.flow_events import Flow
from cilia.flows.hubble.dynamic_exports import STDOUT, DynamicExport, find_exports, read_exports
from cilia.flows.hubble.json_lines import LineEncoder, line_of, read_filters
from cilia.flows.hubble.masks import read_mask
from cilia.flows.hubble.notifications import encode_notification
from cilia.flows.hubble.schema import Proto
from cilia.flows.relay.notifications import Loss, LossCause
from cilia.manifests.errors import BadPolicy
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import BadConfig, BadInput
from cilia.runtime.files.encoding import BadEncoding, decode_text
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.flows.subsystem import FlowSubsystem
from services.agent.features.hubble.export.files import RotatingFile, append_to_stdout
from services.agent.features.hubble.export.writer import CpuBudget, ExportCounters, ExportWriter
from services.agent.features.hubble.settings import HubbleExportConfig

log = logging.getLogger(__name__)
RELOAD_SECONDS: Final = 5.0
MAX_FILE_BYTES: Final = 1 << 20
"""The largest ConfigMap."""


class ExportSubsystem(Subsystem):
    """The static export and the dynamic ones, which add themselves to the event reader's ``sinks``.

    Raises:
        BadConfig: A filter or the field mask of the static export is invalid.
    """

    def __init__(self, config: Config, flows: FlowSubsystem) -> None:
        self._config, self._flows = config, flows
        self._budget, self._totals = CpuBudget(config.event_share), ExportCounters()
        self._exports: dict[str, ExportWriter | DynamicExports] = {}
        own = config.hubble_export
        path = Path(config.state_directory, own.file_path)
        if own.file_path:
            file = RotatingFile(
                path,
                max_bytes=own.file_max_size_mb << 20,
                max_backups=own.file_max_backups,
                compresses=own.file_compress,
            )
            name = STDOUT if own.file_path == STDOUT else str(path)
            self._exports["hubble export"] = self._open_writer(name, file, _build_encoder(config, flows.node_labels))
        if own.dynamic_file:
            self._exports["dynamic exports"] = DynamicExports(own, self._open_dynamic, taken_path=str(path))
        for each in self._exports.values():
            flows.sinks.subscribe(each.add)

    def _open_dynamic(self, export: DynamicExport) -> ExportWriter:
        file = RotatingFile(
            Path(export.path),
            max_bytes=export.max_size_mb << 20,
            max_backups=export.max_backups,
            compresses=export.compresses,
        )
        allow, deny, labels = read_filters(export.allow), read_filters(export.deny), self._flows.node_labels
        encoder = LineEncoder(self._config.cluster, lambda _: labels(), allow=allow, deny=deny, paths=export.mask)
        if encoder.absent_paths:
            log.warning("flow export %s: Cilia's flows have no field %s", export.name, ", ".join(encoder.absent_paths))
        return self._open_writer(export.path, file, encoder)

    def _open_writer(self, name: str, file: RotatingFile, encoder: LineEncoder) -> ExportWriter:
        log.info("exporting flows to %s", name)
        return ExportWriter(
            name,
            append_to_stdout if name == STDOUT else file.append,
            encode=encoder.encode,
            encode_loss=self._encode_loss,
            unshown=self._flows.observers.unshown_with_layer7,
            budget=self._budget,
            totals=self._totals,
        )

    def _encode_loss(self, cause: LossCause, count: int) -> bytes:
        return line_of(encode_notification(Loss(self._config.node, cause, count), self._config.cluster, time.time_ns()))

    def loops(self) -> dict[str, Loop]:
        """Return the loops that write."""
        return {name: each.run for name, each in self._exports.items()}

    def warnings(self) -> tuple[str, ...]:
        """Return why events are missing from the exports."""
        return tuple(each.warning() for each in self._exports.values())

    def register_metrics(self, metrics: Metrics) -> None:
        """Export how many events were written and lost, in all exports together."""
        metrics.count("hubble_export", self._totals)


def _build_encoder(config: Config, node_labels: Callable[[], Sequence[str]]) -> LineEncoder:
    paths = " ".join(config.hubble_export.fieldmask).split()
    allow, deny = _filters(config, "allowlist"), _filters(config, "denylist")
    try:
        read_mask(paths)
    except BadInput as error:
        raise _bad_setting(config, "fieldmask", error) from error
    try:
        encoder = LineEncoder(config.cluster, lambda _: node_labels(), allow=allow, deny=deny, paths=paths)
    except BadInput as error:
        raise _bad_setting(config, "allowlist" if allow else "denylist", error) from error
    if encoder.absent_paths:
        log.warning("hubble_export.fieldmask: Cilia's flows have no field %s", ", ".join(encoder.absent_paths))
    return encoder


def _filters(config: Config, field: str) -> list[Proto]:
    try:
        return read_filters(getattr(config.hubble_export, field))
    except ValueError as error:
        raise _bad_setting(config, field, error) from error


def _bad_setting(config: Config, field: str, error: Exception) -> BadConfig:
    name = f"hubble_export.{field}"
    source = config.sources.by_setting.get(name, "configuration")
    return BadConfig(name, getattr(config.hubble_export, field), source=source, reason=str(error))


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
