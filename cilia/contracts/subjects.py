"""NATS subjects: ``cilia.v1.<cluster>.<kind>...``. Tokens are lower case; names have no dots.

``<root>`` is ``cilia.v1.<cluster>``, and ``<sub>`` is the name of a subscriber.
:mod:`cilia.contracts.permissions` defines which principal may use which subject.

====================================  ===========================================  ================
subject                               payload                                      publisher
====================================  ===========================================  ================
``<root>.delta.<table>.<shard>``      msgpack :class:`~.distribution.Delta`        table's owner
``<root>.delta-batch.<table>.<sub>``  msgpack :class:`~.distribution.DeltaBatch`   table's owner
``<root>.beacon.<table>``             msgpack :class:`~.distribution.Beacon`       table's owner
``<root>.beacon.pods.changed``        JSON ``PodsChanged``                         identity
``<root>.beacon.secrets.changed``     JSON :class:`~.secrets.SecretsBeacon`        policy
``<root>.snapshot.<table>.<shard>``   request; msgpack chunks to the reply inbox   any client
``<root>.request.<service>.<call>``   JSON request and reply                       any client
``<root>.request.<service>.<call>.    JSON request and reply, in a caller's name   node, user
<signer>``                            (:class:`~.messages.SignedMessage`)
``<root>.node.<node>.<call>``         JSON request and reply, to one agent         CLI, operator
``<root>.ack.<node>``                 JSON :class:`~.realisation.Acknowledgement`  agents
``<root>.observe``                    JSON :class:`~.flow_events.ObserveFlows`     observers
``<root>.flow.<node>.<stream>``       JSON :class:`~.flow_events.FlowBatch`, or    agents
                                      compressed by zlib
``<root>.flow.<node>``                JSON :class:`~.flow_events.FlowBatch`        agents, if set
``<root>.drift.<node>``               JSON :class:`~.drift.ForeignChange`          agents
``<root>.events.<node>``              JSON :class:`~.agent_events.AgentEvents`     agents
``<root>.shadow``                     JSON :class:`~.flows.ShadowVerdicts`         recorder
====================================  ===========================================  ================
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

        It is below ``beacon``, which the agents' permissions include.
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
