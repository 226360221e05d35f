"""The DNS names of pods outside Kubernetes (docs/guides/names.md).

Only nodes with ``names.enabled`` publish such names, and only they receive the names of other
nodes' pods.
"""

import re
import zlib
from collections.abc import Iterable
from typing import Final

from cilia.contracts.networks import MAX_NAME_BYTES, MAX_NETWORKS, NetworkMembership
from cilia.contracts.tables import EndpointKey, Readers, Row, Table

SHARDS: Final = 16
MAX_ALIASES: Final = 30
MAX_NAMES: Final = MAX_ALIASES + 1
"""Maximum number of DNS names of a pod: its own name and its aliases."""
NAME_IN_WORDS: Final = "dot-separated labels of up to 63 lowercase letters, digits, '-' and '_', at most 120 characters"
# The length limit leaves space for the longest namespace and domain.
_NAME_RE: Final = re.compile(r"(?=.{1,120}\Z)[-\w]{1,63}(\.[-\w]{1,63})*", re.ASCII)


class PodNames(Row, frozen=True):
    """A pod's DNS names within its namespace. PTR records use the first name. Writer: identity."""

    namespace: str
    names: tuple[str, ...]
    addresses: tuple[str, ...]
    membership: NetworkMembership | None = None


def is_dns_name(text: str) -> bool:
    """Return True if a pod can have this name."""
    return bool(_NAME_RE.fullmatch(text)) and text == text.lower()


def select_dns_names(texts: Iterable[str]) -> tuple[str, ...]:
    """Return the distinct texts that are valid DNS names, in lower case."""
    return tuple(dict.fromkeys(filter(is_dns_name, map(str.lower, texts))))


def find_membership_problem(membership: NetworkMembership) -> tuple[str, str] | None:
    """Return an invalid value of a container's networks and the reason; None if all are valid."""
    names = [each.name for each in membership.networks]
    if not 0 < len(names) == len(set(names)) <= MAX_NETWORKS:
        return ",".join(names), f"must be 1 to {MAX_NETWORKS} different networks"
    if membership.attached not in ("", *names):
        return membership.attached, "the attached network must be one of the container's networks"
    for name in (*names, *filter(None, [membership.project])):
        if not 0 < len(name.encode()) <= MAX_NAME_BYTES:
            return name, f"the name of a network or project must have 1 to {MAX_NAME_BYTES} bytes"
    for each in membership.networks:
        if len(each.aliases) > MAX_ALIASES or not all(map(is_dns_name, each.aliases)):
            return ",".join(each.aliases), f"aliases must be up to {MAX_ALIASES} names of {NAME_IN_WORDS}"
    return None


POD_NAMES: Final = Table(
    "podnames",
    "identity",
    EndpointKey,
    PodNames,
    lambda key: str(zlib.crc32(key.node.encode()) % SHARDS),
    Readers.ALL_AGENTS,
)
"""DNS names of containers, in 16 shards, for the agents that have ``names.enabled``."""
