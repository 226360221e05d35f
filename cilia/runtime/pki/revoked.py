"""Tracks the certificate revocation list for Cilia's own servers."""

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.runtime.pki.authority import read_revoked
from cilia.runtime.pki.directory import CRL_FILE

log = logging.getLogger(__name__)

RELOAD_SECONDS: Final = 1.0


class RevokedSerials:
    """The revoked serial numbers, reloaded from a credentials directory at most once a second.

    A serial number stays revoked even if it later disappears from the file.
    """

    def __init__(self, directory: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._list = directory / CRL_FILE
        self._clock = clock
        self._revoked: set[int] = set()
        self._expires = 0.0

    def __contains__(self, serial: object) -> bool:
        if self._clock() >= self._expires:
            self._expires = self._clock() + RELOAD_SECONDS
            try:
                with suppress(FileNotFoundError):
                    self._revoked |= read_revoked(self._list.read_bytes())
            except (OSError, ValueError) as error:
                log.warning(
                    "the certificate revocation list %s can't be read, so the known revocations are kept: %s",
                    self._list,
                    error,
                )
        return serial in self._revoked
