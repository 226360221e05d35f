"""Clients with certificates. The authority signs for every node too, and none may see others'
flows; nor may whoever was revoked.
"""

import logging
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from cilia.contracts.principals import PEOPLE, read_principal
from cilia.pki.authority import read_revoked
from cilia.pki.directory import REVOKED

log = logging.getLogger(__name__)

FRESH_SECONDS: Final = 1.0


def common_name(certificate: Mapping[str, Any] | None) -> str:
    """Return whose a certificate is, which is given as ``ssl.SSLSocket.getpeercert`` does."""
    return str(dict(part[0] for part in (certificate or {}).get("subject", ())).get("commonName", ""))


class Clients:
    """Judge of certificates that the handshake has verified, by a directory of credentials."""

    def __init__(self, directory: Path, clock: Callable[[], float] = time.monotonic) -> None:
        self._list = directory / REVOKED
        self._clock = clock
        self._revoked: set[int] = set()
        self._expires = 0.0

    def refusal(self, certificate: Mapping[str, Any] | None) -> str:
        """Return why a client is not served, or an empty text."""
        if not certificate:
            return "a client certificate is needed"
        name = common_name(certificate)
        with suppress(ValueError):  # an authority that isn't ours names clients as it likes
            if read_principal(name).role not in PEOPLE:
                return f"{name} is neither an admin nor an observer"
        return f"{name} is revoked" if int(certificate["serialNumber"], 16) in self._read_revoked() else ""

    def _read_revoked(self) -> set[int]:
        if self._clock() >= self._expires:
            self._expires = self._clock() + FRESH_SECONDS
            try:
                with suppress(FileNotFoundError):
                    self._revoked |= read_revoked(self._list.read_bytes())
            except (OSError, ValueError) as error:
                log.warning("%s can't be read; who was revoked stays so: %s", self._list, error)
        return self._revoked
