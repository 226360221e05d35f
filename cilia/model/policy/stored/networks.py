"""Reads the networks of pools and remote clusters from their values in etcd."""

from typing import Final

import msgspec

from cilia.contracts.inspection import ClusterNetworks
from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Remote
from cilia.contracts.tables import Pool
from cilia.model.policy.engine.rules import parse_prefix

_EVERYWHERE: Final = ("0.0.0.0/0", "::/0")


def read_networks(keys: Keys, key: str, value: bytes) -> ClusterNetworks:
    """Decode a value under ``keys.pools`` or ``keys.remotes``, or raise ValueError."""
    if key.startswith(keys.pools):
        return ClusterNetworks("", _checked(msgspec.json.decode(value, type=Pool).cidrs))
    claims = msgspec.json.decode(value, type=Remote).membership
    return ClusterNetworks(
        key.removeprefix(keys.remotes), _checked(claims.pod_networks), _checked(claims.node_networks)
    )


def unreadable_networks(keys: Keys, key: str) -> ClusterNetworks:
    """Return the replacement of an unreadable value, whose pods may have any address."""
    return ClusterNetworks("" if key.startswith(keys.pools) else key.removeprefix(keys.remotes), _EVERYWHERE)


def _checked(texts: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(str(parse_prefix(each)) for each in texts)
