"""The agent's ``hubble_export.*`` settings."""

import os

from msgspec import Struct

from services.agent.base.validation import check_range, refuse


class HubbleExportConfig(Struct, frozen=True, kw_only=True):
    """Export of flows to a rotating file in Hubble's JSON format (docs/guides/export.md)."""

    file_path: str = ""
    """File to which the agent appends flow events, or ``stdout``. A relative path starts in
    ``state_directory``. If empty, the export is off.
    """
    file_max_size_mb: int = 10
    """Size in MiB at which the file is rotated, 1 to 1,048,576."""
    file_max_backups: int = 5
    """Number of rotated files to keep, up to 10,000. 0 keeps all of them, as in Cilium."""
    file_compress: bool = False
    """Compress rotated files with gzip."""
    allowlist: str = ""
    """Hubble's filters as JSON objects, separated by commas or white space. Only events that match
    one of them are exported. If empty, all events are.
    """
    denylist: str = ""
    """Filters for events that are not exported, in the form of ``hubble_export.allowlist``."""
    fieldmask: tuple[str, ...] = ()
    """Fields of Hubble's flows to write, such as ``source.pod_name``. If empty, all are written."""
    dynamic_file: str = ""
    """YAML file with further exports, in the format of Cilium's ``flowlogs.yaml``. The agent
    rereads it every 5 seconds.
    """
    dynamic_directories: tuple[str, ...] = ()
    """Directories below which those exports may write. If empty, they may write anywhere."""

    def __post_init__(self) -> None:
        if self.file_path and (os.path.basename(self.file_path) in ("", ".", "..") or not self.file_path.isprintable()):
            refuse("hubble_export.file_path", self.file_path, "must be the path of a file, or stdout")
        check_range("hubble_export.file_max_size_mb", self.file_max_size_mb, 1, 1 << 20)
        check_range("hubble_export.file_max_backups", self.file_max_backups, 0, 10_000)
        for directory in self.dynamic_directories:
            if not os.path.isabs(directory):
                refuse("hubble_export.dynamic_directories", directory, "must be an absolute path")
        for name in ("allowlist", "denylist", "fieldmask"):
            if getattr(self, name) and not self.file_path:
                refuse(f"hubble_export.{name}", getattr(self, name), "needs hubble_export.file_path")
