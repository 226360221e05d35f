"""Picks a candidate identity for a new label set. No I/O; an etcd transaction allocates it."""

import re
from collections.abc import Container, Mapping
from random import Random
from typing import Final

from cilia.contracts.identities import CLUSTER_ID_BITS, Numbering, Reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import Labels
from cilia.runtime.errors import BadConfig

RANDOM_ATTEMPTS: Final = 16
"""Number of random tries before a linear search. If half the range is in use, all of them fail in
one of 65,536 allocations.
"""

RESERVED_BY_LABEL: Final[Mapping[str, Identity]] = {each.label: Identity(each) for each in Reserved}


def pick_free_identity(numbers: range, taken: Container[int], random: Random) -> Identity | None:
    """Pick a free identity at random, or return None if all are taken.

    A random choice makes collisions between replicas rare. It also makes it unlikely that a
    recently freed identity is reused while a node still associates it with the old labels.
    """
    for _ in range(RANDOM_ATTEMPTS):
        number = numbers[random.randrange(len(numbers))]
        if number not in taken:
            return Identity(number)
    start = random.randrange(len(numbers))
    for step in range(len(numbers)):
        number = numbers[(start + step) % len(numbers)]
        if number not in taken:
            return Identity(number)
    return None


def reserved_identity(labels: Labels) -> Identity | None:
    """Return the reserved identity if ``labels`` is exactly one known ``reserved:`` label."""
    if len(labels) != 1:
        return None
    return RESERVED_BY_LABEL.get(str(next(iter(labels))))


def identity_range(numbering: Numbering, limits: str) -> range:
    """Return the range of identities that this cluster may allocate.

    Args:
        limits: Empty for the cluster's entire range, or ``first-last`` within that range.

    Raises:
        BadConfig: The cluster ID, its width or the limits are invalid.
    """
    cluster_id, bits = numbering.cluster_id, numbering.cluster_id_bits
    if bits not in CLUSTER_ID_BITS:
        reason = f"must be {CLUSTER_ID_BITS[0]} to {CLUSTER_ID_BITS[-1]}"
        raise BadConfig("cluster_id_bits", bits, reason=reason)
    if not 0 <= cluster_id < 1 << bits:
        reason = f"must be 0 to {(1 << bits) - 1}, since cluster_id_bits is {bits}"
        raise BadConfig("cluster_id", cluster_id, reason=reason)
    whole = numbering.numbers
    if not limits:
        return whole
    match = re.fullmatch(r"(\d+)-(\d+)", limits)
    if match is None:
        raise BadConfig("identities", limits, reason="must be first-last, such as 256-65535")
    first, last = int(match[1]), int(match[2])
    if first > last or first not in whole or last not in whole:
        reason = f"must lie within {whole[0]}-{whole[-1]}, the range of cluster {cluster_id}"
        raise BadConfig("identities", limits, reason=reason)
    return range(first, last + 1)
