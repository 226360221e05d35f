"""Stores when pod addresses were freed, so that a restarted agent does not reuse them early.

Times are on the monotonic clock, which all processes of one boot share and which is never set. The
file needs no fsync, because it only has to survive an agent restart. A reboot frees the addresses
of all pods again.
"""

import logging
import time
from collections.abc import Mapping
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cilia.runtime.files.disk import read_or_set_aside, replace_file
from cilia.runtime.net.netns import boot_id

log = logging.getLogger(__name__)

RELEASES_FILE: Final = "releases.json"


class ReleaseTimes(Struct, frozen=True):
    """Contents of the file."""

    boot: str
    addresses: dict[str, float]
    """Address -> seconds on the monotonic clock of ``boot``, oldest first."""


def read_releases(path: Path) -> dict[str, float]:
    """Return the stored release times, oldest first; none if the file is missing or damaged.

    An address that was freed in an earlier boot counts as freed at the start of this boot.
    """

    def decode(data: bytes) -> dict[str, float]:
        stored = msgspec.json.decode(data, type=ReleaseTimes)
        latest = time.monotonic() if stored.boot == boot_id() else 0.0
        return {str(ip_address(address)): min(at, latest) for address, at in stored.addresses.items()}

    return read_or_set_aside(path, decode) or {}


def write_releases(path: Path, addresses: Mapping[str, float]) -> None:
    """Store the release times. A failure is only logged, so that pods can still be deleted."""
    try:
        replace_file(path, msgspec.json.encode(ReleaseTimes(boot_id(), dict(addresses))))
    except OSError as error:
        log.warning(
            "failed to write %s, so a restarted agent may reuse the addresses of deleted pods too soon: %s", path, error
        )
