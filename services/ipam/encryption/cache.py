"""Caches the cluster's current and desired WireGuard state, and nodes' public keys. No I/O."""

import msgspec

from cilia.contracts.encryption import Plan, Progress
from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Node
from cilia.runtime.concurrency.notify import Wakeup


def read_plan(value: bytes) -> Plan:
    """Decode a stored plan.

    Raises:
        ValueError: The value is not a plan. Without a step, any JSON object would decode as OFF.
    """
    if "step" not in msgspec.json.decode(value, type=dict[str, msgspec.Raw]):
        raise ValueError("the stored encryption state has no field 'step'")
    plan = msgspec.json.decode(value, type=Plan)
    return msgspec.structs.replace(plan, orders=plan.known_orders)  # or each further step would count as an order


class EncryptionCache:
    """The plan, the progress of remote clusters, and an index of the nodes that have keys."""

    def __init__(self, keys: Keys) -> None:
        self._keys = keys
        self.prefixes = (keys.encryption, keys.remote_encryption)
        self.changed = Wakeup()
        """Set when the leader may have work to do."""
        self.clear()

    def clear(self) -> None:
        """Discard all state before a full reload from etcd."""
        self.plan: Plan | None = Plan()
        """None if the stored plan is unreadable."""
        self.revision = 0
        """Revision that wrote the plan; 0 if none is stored."""
        self.stored: dict[str, bytes] = {}
        """The plan's key and value, to write back after a restore of etcd."""
        self.progress: dict[str, Progress] = {}
        self.holders: dict[str, set[NodeName]] = {}
        """The nodes that have keys, by each public key and by their IPv4 address."""
        self.changed.set()

    def put(self, key: str, value: bytes, revision: int) -> None:
        """Apply a written key."""
        self.changed.set()
        if key == self._keys.encryption:
            self.plan, self.revision, self.stored = None, revision, {key: value}
            self.plan = read_plan(value)
        else:
            self.progress[self._cluster_of(key)] = msgspec.json.decode(value, type=Progress)

    def delete(self, key: str) -> None:
        """Apply a deleted key."""
        self.changed.set()
        if key == self._keys.encryption:
            self.plan, self.revision, self.stored = Plan(), 0, {}
        else:
            self.progress.pop(self._cluster_of(key), None)

    def replace_node(self, old: Node | None, new: Node | None) -> None:
        """Apply a change of a node's row; None stands for no row."""
        if old is not None:
            for claim in _address_and_keys(old):
                self.holders[claim].remove(old.name)
                if not self.holders[claim]:
                    del self.holders[claim]
        if new is not None:
            for claim in _address_and_keys(new):
                self.holders.setdefault(claim, set()).add(new.name)
        if self.plan is not None and (self.plan.skipped or not self.plan.is_settled):
            self.changed.set()

    def _cluster_of(self, key: str) -> str:
        return key.removeprefix(self._keys.remote_encryption).partition("/")[0]


def _address_and_keys(node: Node) -> set[str]:
    return {node.ipv4, *(key.public_key for key in node.wireguard)} if node.wireguard else set()
