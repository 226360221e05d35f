"""Versions Cilia's storage format, so that a release refuses data that is too new for it.

Each store records the version that last wrote it: etcd and its backups, the agent's state
directory, the pinned maps, the certificate directory, the flow history and ``cluster.json``. Data
without a recorded version comes from the earliest releases (formats 1 and 2), and is migrated.
"""

from typing import Final

import msgspec
from msgspec import Struct

from cilia.runtime.errors import Failure

FORMAT_VERSION: Final = 3
"""The format version that this release writes. Increase it when a release stores data that the
previous release would misread.
"""
UNVERSIONED: Final = 0
"""The version of a store that records none."""


class UnsupportedFormat(Failure):
    """A store has a newer format version than this release reads, or one that is not a number."""

    def __init__(self, store: str, version: int | str) -> None:
        super().__init__(
            f"{store} has format version {version!r}, but this release reads versions 1 to {FORMAT_VERSION}; "
            "it was left unchanged: run the release that wrote it, or a later one"
        )
        self.store = store
        self.version = version


class _Header(Struct, frozen=True):
    format_version: int | str = UNVERSIONED


def check_format(store: str, recorded: int | str | bytes) -> int:
    """Return the format version that a store records, as a number.

    Args:
        store: Name of the store in an error message.

    Raises:
        UnsupportedFormat: This release cannot read that version.
    """
    text = (recorded.decode(errors="backslashreplace") if isinstance(recorded, bytes) else str(recorded)).strip()
    if not (text.isascii() and text.isdecimal() and len(text) < 20):
        raise UnsupportedFormat(store, text[:40])
    if int(text) > FORMAT_VERSION:
        raise UnsupportedFormat(store, int(text))
    return int(text)


def check_json_format(store: str, document: bytes) -> int:
    """Return the ``format_version`` of a JSON object, without reading its other fields.

    Raises:
        UnsupportedFormat: This release cannot read that version.
        msgspec.DecodeError: The document is not a JSON object.
    """
    return check_format(store, msgspec.json.decode(document, type=_Header).format_version)
