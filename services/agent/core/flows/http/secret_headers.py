"""Finds the HTTP headers that policy rules take from secrets, so that flows can hide the values of
those headers.
"""

import logging
from collections.abc import Set
from pathlib import Path

import msgspec

from cilia.model.http.files import Listener

log = logging.getLogger(__name__)


class _Rules(msgspec.Struct):
    """A ProxyState without its secrets."""

    listeners: tuple[Listener, ...] = ()


class SecretHeaders:
    """Reads the rules of all listeners from the state file, which is never behind Envoy.

    A name stays hidden until the agent restarts, because clients go on sending a secret after its
    rule is gone.
    """

    def __init__(self, state_file: Path) -> None:
        self._path = state_file
        self._version = (0, 0)
        self._names: set[str] = set()

    def names(self) -> Set[str] | None:
        """Return the names in lower case, or None if the rules cannot be read."""
        try:
            status = self._path.stat()
            if (version := (status.st_ino, status.st_mtime_ns)) != self._version:
                listeners = msgspec.json.decode(self._path.read_bytes(), type=_Rules).listeners
                rules = (http for each in listeners for rule in each.policy.rules for http in rule.http)
                self._names.update(header.name.lower() for rule in rules for header in rule.headers if header.secret)
                self._version = version
        except (OSError, msgspec.DecodeError) as error:
            log.debug("failed to read the HTTP rules, leaving all headers out of flows: %s", error)
            return None
        return self._names
