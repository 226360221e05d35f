"""Derives the names and IDs of Envoy listeners (bpf/maps/http_proxy.h). No I/O.

A connection pauses while it moves to another listener. A listener's name therefore depends only on
the fields that choose its connections: the local pod's identity, direction, port, peer selectors
and TLS fields. A change of HTTP rules keeps the name.
"""

from collections.abc import Container
from hashlib import blake2b
from typing import Final

import msgspec

from cilia.abi.enums import ProxyRule
from cilia.contracts.ids import Identity
from cilia.contracts.layer7 import Layer7, Layer7Rule
from cilia.contracts.tables import PolicyKey

_VERSIONS: Final = range(0, ProxyRule.VERSION + 1, 2)


def digest(*parts: object) -> bytes:
    """Return a hash that is equal in every process."""
    return blake2b(msgspec.msgpack.encode(parts), digest_size=16).digest()


def shape_of(rule: Layer7Rule) -> tuple[object, ...]:
    """Return the fields of a rule that choose its connections."""
    return rule.peers, bool(rule.http), rule.server_names, rule.terminating, rule.originating


def name_of(subject: Identity, key: PolicyKey, policy: Layer7) -> str:
    """Return the name of the listener for some rules."""
    shapes = {digest(*shape_of(rule)) for rule in policy.rules}
    return digest(subject, key.egress, key.port, key.port_bits, sorted(shapes)).hex()


def without_version(number: int) -> int:
    """Return the part of an ID that all versions of a listener share."""
    return number & ~ProxyRule.VERSION


def new_id(name: str, used: Container[int]) -> int:
    """Derive an ID from a name, so that it usually survives the loss of the state directory."""
    seed = name.encode()
    while True:
        seed = digest(seed)
        number = int.from_bytes(seed[:4]) & ~ProxyRule.AUDITED | ProxyRule.LISTENER
        is_reserved = without_version(number) & ~ProxyRule.OPEN == ProxyRule.LISTENER
        if not is_reserved and not used_versions(number, used):
            return number


def used_versions(number: int, used: Container[int]) -> list[int]:
    """Return the IDs of a listener's versions of which either twin is used."""
    return [each for each in _versions(number) if each in used or each ^ ProxyRule.OPEN in used]


def next_version(number: int, used: Container[int]) -> int:
    """Return the ID of a listener's next free version, or 0 if all are used."""
    taken = used_versions(number, used)
    return next((each for each in _versions(number) if each not in taken), 0)


def _versions(number: int) -> list[int]:
    shared = without_version(number)
    return [shared | (number + step) & ProxyRule.VERSION for step in _VERSIONS]
