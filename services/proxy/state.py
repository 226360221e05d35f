"""Reads the file in which the agent passes rules and settings to ``cilia-proxy``, and keeps a copy
of the last valid version on disk.
"""

import logging
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from cilia.model.http.files import STATE_FILE, ProxyState
from cilia.runtime.files.disk import replace_file

log = logging.getLogger(__name__)

COPY_FILE: Final = "last-good.json"
_ERRORS: Final = (OSError, ValueError, msgspec.DecodeError)


class StateFile:
    """The last good state, and what is wrong with the present file."""

    def __init__(self, directory: Path) -> None:
        self.state: ProxyState | None = None
        self.exists = True
        self.problem = ""
        self._path, self._copy = directory / STATE_FILE, directory / COPY_FILE
        self._content: bytes | None = None
        with suppress(*_ERRORS):
            self.state = _decode(self._copy.read_bytes())

    def refresh(self) -> None:
        """Read the file. ``state`` remains the same object unless the content has changed."""
        self.exists, self.problem = True, ""
        try:
            if (content := self._path.read_bytes()) != self._content:
                self.state, self._content = _decode(content), content
                self._save_copy(content)
        except FileNotFoundError:
            self.exists = False
        except _ERRORS as error:
            self.problem = f"failed to read {STATE_FILE}, so the previous rules still apply: {error}"

    def remove_copy(self) -> None:
        """Delete the copy, which contains secrets."""
        with suppress(OSError):
            self._copy.unlink()

    def _save_copy(self, content: bytes) -> None:
        self.remove_copy()  # an outdated copy could bring back rules that were withdrawn
        try:
            replace_file(self._copy, content)
        except OSError as error:
            log.warning("failed to save a backup of the proxy's rules to %s: %s", COPY_FILE, error)


def _decode(content: bytes) -> ProxyState:
    state = msgspec.json.decode(content, type=ProxyState)
    for number, count in Counter(listener.id for listener in state.listeners).items():
        if count > 1:
            raise ValueError(f"listeners: the ID {number} occurs {count} times, but must be unique")
    return state
