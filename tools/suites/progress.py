"""Remembers which suites passed on a commit, so that an interrupted run can go on."""

from contextlib import suppress
from pathlib import Path

import msgspec

from tools.suites.changes import find_clean_commit
from tools.suites.runner import Result, Verdict


class Progress:
    """The passed suites of the commit that is checked out. Uncommitted changes void them."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self.commit = find_clean_commit(root)
        self._directory = root / "build/suites/passed" / self.commit

    def find(self, name: str) -> Result | None:
        """Return a suite's result, if its last run on this commit passed."""
        if self.commit:
            with suppress(FileNotFoundError, msgspec.DecodeError):  # a crash may have cut the file short
                return msgspec.json.decode((self._directory / name).read_bytes(), type=Result)
        return None

    def forget(self, name: str) -> None:
        """Discard the result of a suite that is about to run again."""
        if self.commit:
            (self._directory / name).unlink(missing_ok=True)

    def record(self, name: str, result: Result) -> None:
        """Keep a result if the suite passed, and the checkout has not changed meanwhile."""
        if result.verdict is Verdict.PASSED and self.commit and self.commit == find_clean_commit(self._root):
            self._directory.mkdir(parents=True, exist_ok=True)
            (self._directory / name).write_bytes(msgspec.json.encode(result))
