"""Remembers the addresses of the encrypting nodes that were deleted since etcd last lost data.

An agent cannot tell from its next snapshot whether a missing node was deleted or lost. It blocks
clear text to the node's addresses until it finds them in this list.
"""

from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from cilia.contracts.keys import Keys
from cilia.contracts.tables import Node
from cilia.store.kvstore import Etcd, OutOfSpace

KEEP_SECONDS: Final = 7 * 86_400


async def record_deleted(etcd: Etcd, keys: Keys, node: Node) -> None:
    """Record the addresses of a node that a user or Kubernetes deletes."""
    if node.wireguard:
        names = (keys.deleted_addresses + str(ip_address(each)) for each in (node.ipv4, node.ipv6) if each)
        with suppress(OutOfSpace):  # a full etcd must still permit the deletion
            await etcd.put_many([(each, str(etcd.history).encode()) for each in names], await etcd.grant(KEEP_SECONDS))


async def read_deleted(etcd: Etcd, keys: Keys) -> tuple[str, ...]:
    """Return the addresses. Those from a backup do not count, because they may have been reused."""
    records, _ = await etcd.range(keys.deleted_addresses)
    current = str(etcd.history).encode()
    return tuple(each.key.removeprefix(keys.deleted_addresses) for each in records if each.value == current)
