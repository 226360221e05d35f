"""Exports the node's flows in Hubble's JSON format. The module is imported only if the export is
enabled.
"""

import logging
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from cilia.flows.hubble.dynamic_exports import STDOUT, DynamicExport
from cilia.flows.hubble.json_lines import LineEncoder, line_of, read_filters
from cilia.flows.hubble.masks import read_mask
from cilia.flows.hubble.notifications import encode_notification
from cilia.flows.hubble.schema import Proto
from cilia.flows.relay.notifications import Loss, LossCause
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import BadConfig, BadInput
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.flows.subsystem import FlowSubsystem
from services.agent.features.hubble.export.dynamic import DynamicExports
from services.agent.features.hubble.export.files import RotatingFile, append_to_stdout
from services.agent.features.hubble.export.writer import CpuBudget, ExportCounters, ExportWriter

log = logging.getLogger(__name__)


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
