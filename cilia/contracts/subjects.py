"""NATS subjects: ``cilia.v1.<cluster>.<kind>...``. Tokens are lower case; names have no dots.

Calls, tables and :mod:`cilia.contracts.channels` declare the messages on each subject, and
docs/reference/asyncapi.json lists them all. :mod:`cilia.contracts.permissions` defines which
principal may use which subject.
"""

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Table

VERSION = "v1"
EVERY_SHARD = "_"
"""Token for all shards of a table in a snapshot's subject."""


def inbox(client: str) -> str:
    """Return the prefix of a client's reply subjects: its role and one more token.

    The client's name starts with the name of its principal.
    """
    role, _, name = client.partition(".")
    return f"_INBOX.{role}.{name.replace('.', '-') or '-'}"


class Subjects:
    """Builds the NATS subjects of one cluster."""

    def __init__(self, cluster: str) -> None:
        self._prefix = f"cilia.{VERSION}.{cluster}"

    def every(self, kind: str) -> str:
        """Subject of all messages of a kind, such as ``delta``."""
        return f"{self._prefix}.{kind}.>"

    def delta(self, table: Table, shard: str = "*") -> str:  # type: ignore[type-arg]
        """Subject of a shard's deltas; ``*`` matches all shards."""
        return f"{self._prefix}.delta.{table.name}.{shard}"

    def delta_batch(self, table: Table, subscriber: str) -> str:  # type: ignore[type-arg]
        """Subject on which one subscriber gets the deltas of several of its shards together."""
        return f"{self._prefix}.delta-batch.{table.name}.{subscriber}"

    def beacon(self, table: Table) -> str:  # type: ignore[type-arg]
        """Subject of a table's beacon."""
        return f"{self._prefix}.beacon.{table.name}"

    def pod_changes(self) -> str:
        """Subject of :class:`~.identity_service.PodsChanged`.

        It is below ``beacon``, so that the agents' permissions of every release include it.
        """
        return f"{self._prefix}.beacon.pods.changed"

    def secret_changes(self) -> str:
        """Subject of :class:`~.secrets.SecretsBeacon`."""
        return f"{self._prefix}.beacon.secrets.changed"

    def snapshot(self, table: Table, shard: str = "*") -> str:  # type: ignore[type-arg]
        """Subject of requests for a shard or :data:`EVERY_SHARD`. Replicas form a queue group."""
        return f"{self._prefix}.snapshot.{table.name}.{shard}"

    def request(self, service: str, call: str = "*") -> str:
        """Subject of a call to any replica of a component."""
        return f"{self._prefix}.request.{service}.{call}"

    def node(self, node: NodeName, call: str = "*") -> str:
        """Subject of a call to one node's agent."""
        return f"{self._prefix}.node.{node}.{call}"

    def asked_node(self, subject: str) -> str:
        """Return the node that a call's subject addresses; empty for calls to other components."""
        prefix = f"{self._prefix}.node."
        return subject.removeprefix(prefix).partition(".")[0] if subject.startswith(prefix) else ""

    def ack(self, node: str = "*") -> str:
        """Subject of a node's acknowledgements."""
        return f"{self._prefix}.ack.{node}"

    def drift(self, node: str = "*") -> str:
        """Subject of the drift events of a node's agent."""
        return f"{self._prefix}.drift.{node}"

    def audit(self, node: str = "*") -> str:
        """Old subject of drift events. It carries a copy of each on a bus without TLS."""
        return f"{self._prefix}.audit.{node}"

    def events(self, node: str = "*") -> str:
        """Subject of the events of a node's agent."""
        return f"{self._prefix}.events.{node}"

    def observe(self) -> str:
        """Subject on which observers announce which flows they want."""
        return f"{self._prefix}.observe"

    def flow(self, stream: str = "", node: str = "*") -> str:
        """Subject of a node's flows in the stream that an observer announced.

        Without a stream, it is the subject of all flows of an agent with the setting ``flows``.
        """
        return f"{self._prefix}.flow.{node}.{stream}" if stream else f"{self._prefix}.flow.{node}"

    def shadow(self) -> str:
        """Subject of the verdicts that shadow policies would give."""
        return f"{self._prefix}.shadow"
