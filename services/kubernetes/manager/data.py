"""etcd's data directory on this node.

===============  =================================================================================
member           etcd's own files
token            names the membership to which they belong (:attr:`~.record.Member.token`)
member.previous  the files of the membership before it
restored         a snapshot that ``cilia restore`` has unpacked
===============  =================================================================================
"""

import shutil
from pathlib import Path

from cilia.runtime.files.disk import replace_file, sync_files


class DataDirectory:
    """The directory. It may be changed only while etcd is stopped."""

    def __init__(self, path: Path) -> None:
        self._member, self._token, self._restored = path / "member", path / "token", path / "restored"

    @property
    def has_data(self) -> bool:
        """Whether etcd has written its log."""
        return (self._member / "wal").is_dir()

    @property
    def has_snapshot(self) -> bool:
        """Whether a restore is waiting."""
        return self._restored.is_dir()

    def belongs_to(self, token: str) -> bool:
        """Return True if the directory was prepared for a membership, or that one was adopted."""
        return not token or (self._token.exists() and self._token.read_bytes() == token.encode())

    def prepare(self, token: str, *, from_snapshot: bool) -> None:
        """Set the present data aside, and give the directory to a new membership. Blocks."""
        if self.has_data:
            previous = self._member.with_suffix(".previous")
            shutil.rmtree(previous, ignore_errors=True)
            self._member.rename(previous)
        shutil.rmtree(self._member, ignore_errors=True)
        replace_file(self._token, token.encode())
        if from_snapshot:
            self._restored.rename(self._member)
        sync_files([self._token])
