"""The files in which the agent passes the DNS records of Services and pods to ``cilia-dns``.

``names.json`` has the resolver's settings. The records are in the directory ``zone`` beside it,
grouped into one entry per Service or pod. The entries are spread over several files, so that a
change rewrites and reloads only a small part of them.
"""

import zlib
from pathlib import Path
from typing import Annotated, Final

import msgspec
from msgspec import Struct

from cilia.model.dns.resolv_conf import DNS_PORT, Server

REFRESH_SECONDS: Final = 0.04
"""Maximum time for which the resolver answers from a zone file that has been replaced."""
ZONE_DIRECTORY: Final = "zone"
SHARD_COUNT: Final = 64
CLUSTERSET: Final = "clusterset.local"

ZoneRecord = tuple[Annotated[bytes, msgspec.Meta(min_length=1)], int, bytes]
"""A record's name, type and data, in lower case and in wire form."""
Shard = dict[str, bytes]
"""Entries by key. Each is a list of records in msgpack, so it can be compared without decoding."""

decode_entry: Final = msgspec.msgpack.Decoder(frozenset[ZoneRecord]).decode
_decode_shard: Final = msgspec.msgpack.Decoder(Shard).decode


class ResolverSettings(Struct, frozen=True, kw_only=True):
    """Content of ``names.json``."""

    addresses: tuple[str, ...]
    port: int = DNS_PORT
    domain: str
    clients: tuple[str, ...]
    """Networks whose queries are answered."""
    upstreams: tuple[Server, ...] = ()
    resolv_conf: str = ""
    """File that lists the upstream servers; if empty, ``upstreams`` does."""


def shard_of(key: str) -> int:
    """Return the number of the file that has an entry."""
    return zlib.crc32(key.encode()) % SHARD_COUNT


def shard_paths(directory: Path) -> list[Path]:
    """Return the files of the records, given the directory of ``names.json``."""
    return [directory / ZONE_DIRECTORY / f"{number}.msgpack" for number in range(SHARD_COUNT)]


def read_shard(path: Path) -> Shard:
    """Read a file of records.

    Raises:
        OSError, ValueError: The file is missing or damaged.
    """
    return _decode_shard(path.read_bytes())
