"""Messages and stored state that coordinate WireGuard encryption between nodes.

The *plan* is the encryption state that all nodes should have. The leader of the ipam component
changes it one step at a time. It asks each agent to apply the step (``encryption-sync``), and
continues when all agents have confirmed. Two nodes are therefore at most one step apart, and such
nodes can still exchange packets. No messages are sent once a change is complete.
"""

import re
from collections.abc import Sequence
from enum import IntEnum, StrEnum
from typing import Final, Self

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.ids import Incarnation, NodeName
from cilia.contracts.messages import Empty, Message, NodeMessage
from cilia.contracts.tables import WireguardKey

DEFAULT_PORT: Final = 51871
DEVICES: Final = ("cilia_wg0", "cilia_wg1")
"""Names of the WireGuard devices by slot. Each key rotation moves the traffic to the other slot."""
MAX_EXEMPT_PORTS: Final = 16
_PUBLIC_KEY: Final = re.compile(r"(?!A{43})[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=")
"""The canonical base64 of 32 bytes that are not all zero, so that equal keys have equal text."""


class Phase(StrEnum):
    """Steps from clear text to full encryption, in order. Each includes the earlier ones."""

    OFF = "off"
    KEYS = "keys"
    """Nodes lower their pods' MTU, publish a key, and accept encrypted packets."""
    PEERS = "peers"
    """Nodes have the keys of all other nodes."""
    HANDSHAKES = "handshakes"
    """Nodes complete a handshake with each other, which shows that the UDP port is open."""
    SENDING = "sending"
    """Nodes encrypt the pod traffic that they send, and still accept clear text."""
    STRICT = "strict"
    """Nodes drop pod traffic in clear text."""
    NODES_READY = "nodes-ready"
    """Nodes accept encrypted traffic to their own addresses."""
    NODES_SENDING = "nodes-sending"
    """Nodes encrypt the traffic to each other's addresses."""
    NODES_STRICT = "nodes-strict"
    """Nodes drop clear text between their addresses."""

    @property
    def rank(self) -> int:
        """Position in the order of the phases."""
        return _PHASE_RANKS[self]

    def includes(self, other: "Phase") -> bool:
        """Return True if this phase is ``other`` or a later one."""
        return self.rank >= other.rank


_PHASE_RANKS: Final = {phase: rank for rank, phase in enumerate(Phase)}
TARGETS: Final = (Phase.OFF, Phase.STRICT, Phase.NODES_STRICT)
"""The phases that a user can order."""


def weakest(*phases: Phase) -> Phase:
    """Return the phase that encrypts least."""
    return min(phases, key=_PHASE_RANKS.__getitem__)


def strongest(*phases: Phase) -> Phase:
    """Return the phase that encrypts most."""
    return max(phases, key=_PHASE_RANKS.__getitem__)


class Rotation(IntEnum):
    """Steps of a key rotation. After the last one comes IDLE, which deletes the old device."""

    IDLE = 0
    KEYS = 1
    PEERS = 2
    HANDSHAKES = 3
    SENDING = 4


class Step(Message, frozen=True):
    """An encryption state that nodes apply: a phase, and the progress of key rotations."""

    phase: Phase = Phase.OFF
    key_step: int = 0
    """Number of rotation steps since encryption was enabled. Clusters of a mesh share it."""

    @property
    def rotation(self) -> Rotation:
        """The step of the current key rotation."""
        return Rotation(self.key_step % len(Rotation))

    @property
    def slots(self) -> tuple[int, ...]:
        """Slots that have a device, the newest last."""
        slot = self.key_step // len(Rotation) % len(DEVICES)
        if self.phase is Phase.OFF:
            return ()
        return (slot,) if self.rotation is Rotation.IDLE else (slot, 1 - slot)

    @property
    def sending_slot(self) -> int | None:
        """Slot whose device sends the traffic; None if it is sent in clear text."""
        if not self.phase.includes(Phase.SENDING):
            return None
        return self.slots[-1 if self.rotation is Rotation.SENDING else 0]

    @property
    def node_slot(self) -> int | None:
        """Slot whose device sends node-to-node traffic; None if it is sent in clear text."""
        return self.sending_slot if self.phase.includes(Phase.NODES_SENDING) else None


class Plan(Message, frozen=True):
    """The cluster's encryption state. Writer: ipam. A cluster without a stored plan has Plan()."""

    version: int = 0
    """Changes whenever agents have something new to apply. Compare it only for equality."""
    step: Step = Step()
    """The step that nodes must apply."""
    previous: Step = Step()
    """The step that some nodes may still be in. It equals ``step`` once all have acknowledged."""
    target: Step = Step()
    """The step that the user asked for."""
    port: int = DEFAULT_PORT
    """UDP port of slot 0. Slot 1 has the next port."""
    exempt_ports: tuple[int, ...] = ()
    """TCP ports that node-to-node encryption leaves in clear text."""
    revisions: tuple[tuple[str, int], ...] = ()
    """For the PEERS steps: the sequence that an agent's table of nodes must reach, by cluster.
    The local cluster has the empty name.
    """
    skipped: tuple[str, ...] = ()
    """Nodes, and remote clusters as ``<cluster>/``, for which the current change does not wait.
    A remote node is named ``<cluster>/<node>``.
    """
    changed_ns: int = 0
    """Unix time in ns at which the current ``step`` began."""
    keys_ns: int = 0
    """Unix time in ns at which encryption was enabled, or the latest rotation began."""
    is_syncing: bool = False
    """The leader is collecting acknowledgements of ``version``, even if the step is unchanged."""
    orders: tuple[tuple[Phase, int], ...] = ()
    """Unix time in ns at which a user or a setting last ordered each target phase. An order is
    always later than the orders before it, even if a clock is wrong.
    """

    @property
    def known_orders(self) -> tuple[tuple[Phase, int], ...]:
        """The orders. A stored plan may have none; the time of its latest step then counts."""
        return self.orders or (((self.target.phase, self.changed_ns),) if self.changed_ns else ())

    @property
    def ordered_ns(self) -> int:
        """Unix time in ns of the latest order; 0 if there was none."""
        return max((at_ns for _, at_ns in self.known_orders), default=0)

    def target_after(self, other: "Plan") -> Phase:
        """Return this plan's target phase, lowered by the newer orders of another plan."""
        return weakest(self.target.phase, *(phase for phase, at_ns in other.known_orders if at_ns > self.ordered_ns))

    def skips(self, node: str) -> bool:
        """Return True if the current change does not wait for a node, or for its cluster."""
        return node in self.skipped or f"{node.rpartition('/')[0]}/" in self.skipped

    def weakens(self, current: "Plan") -> bool:
        """Return True if this plan encrypts less than ``current``, without a newer order for it."""
        kept = weakest(current.step.phase, current.target_after(self))
        return kept.includes(Phase.SENDING) and not weakest(self.step.phase, self.target.phase).includes(kept)

    @property
    def is_settled(self) -> bool:
        """Whether the nodes have acknowledged the target."""
        return self.previous == self.step == self.target and not self.is_syncing


class Progress(Message, frozen=True):
    """The part of a plan that a cluster exports to its mesh. Phases above STRICT count as STRICT.

    A cluster that exports none has Progress().
    """

    step: Step = Step()
    previous: Step = Step()
    is_enabled: bool = False
    """The cluster's target is to encrypt."""

    @classmethod
    def of(cls, plan: Plan) -> Self:
        """Return the progress of a plan."""
        step, previous = (
            Step(Phase.STRICT, each.key_step) if each.phase.includes(Phase.STRICT) else each
            for each in (plan.step, plan.previous)
        )
        return cls(step, previous, plan.target.phase is not Phase.OFF)

    @property
    def lowest(self) -> Phase:
        """The earliest phase that a node of the cluster may be in."""
        return min(self.step.phase, self.previous.phase, key=lambda phase: phase.rank)

    @property
    def highest(self) -> Phase:
        """The latest phase that a node of the cluster may be in."""
        return max(self.step.phase, self.previous.phase, key=lambda phase: phase.rank)

    @property
    def key_step(self) -> int:
        """The key rotation step that all nodes of the cluster have reached."""
        return min(self.step.key_step, self.previous.key_step)


def key_problem(keys: Sequence[WireguardKey]) -> tuple[str, str, str] | None:
    """Return the field, value and reason of the first error in a node's keys; None if valid."""
    for index, key in enumerate(keys):
        if not 0 <= key.slot < len(DEVICES):
            return "slot", str(key.slot), "must be 0 or 1"
        if not _PUBLIC_KEY.fullmatch(key.public_key):
            return "public_key", key.public_key, "must be the base64 of 32 bytes that are not all zero"
        if not 0 < key.port <= 0xFFFF:
            return "port", str(key.port), "must be 1 to 65535"
        if not 0 <= key.since_ns < 1 << 63:
            return "since_ns", str(key.since_ns), "is not a Unix time in ns"
        for field in ("slot", "public_key"):
            if any(getattr(other, field) == getattr(key, field) for other in keys[:index]):
                return field, str(getattr(key, field)), "occurs twice"
    return None


class PublishKeys(NodeMessage, frozen=True):
    """``ipam.encryption-keys``: replace the node's public keys. The response is the current Plan,
    read from etcd. Fails with ``conflict`` if another node has one of the keys.
    """

    node: NodeName
    incarnation: Incarnation
    keys: tuple[WireguardKey, ...] | None = None
    """The node's public keys. None leaves the keys unchanged, and only requests the plan."""
    encryption: Plan | None = None
    """The plan that the node follows. ipam recovers it if etcd has an older and weaker one. The
    agent's call ``encryption-plan`` returns the same plan.
    """


class ListDeleted(NodeMessage, frozen=True):
    """``ipam.encryption-deleted``: list the addresses of the nodes that were deleted since etcd
    last lost data, so that the agent stops requiring encryption for them.
    """

    node: NodeName


class DeletedAddresses(Message, frozen=True):
    """Response to ``ipam.encryption-deleted``."""

    addresses: tuple[str, ...] = ()


class SyncEncryption(Message, frozen=True):
    """The agent's call ``encryption-sync``: fetch the plan from ipam unless it has this version,
    and apply it. The response is NodeEncryption, within about a second even if work remains.
    """

    version: int
    trial: Step | None = None
    """The next step, if it moves traffic. The agent sends probes along that step's path."""


class TrialResult(Message, frozen=True):
    """The result of a node's probes along the path of the next step."""

    problem: str = ""
    """Why the step must wait; empty if it may begin."""
    is_blocked: bool = False
    """The probes have finished and failed."""


class DeviceState(Message, frozen=True):
    """A WireGuard device of a node. The counters are those of the network device."""

    name: str
    public_key: str
    port: int
    peers: int
    sent_packets: int = 0
    received_packets: int = 0
    sent_bytes: int = 0
    received_bytes: int = 0


class NodeEncryption(Message, frozen=True):
    """A node's encryption state."""

    version: int = 0
    """Version of the latest plan that the node has applied completely."""
    step: Step = Step()
    """The step of the latest plan that the node has applied completely."""
    waiting: str = ""
    """Why the node has not applied a newer plan, or cannot keep this one; empty if all is well."""
    implementation: str = ""
    """WireGuard implementation, ``kernel`` or ``wireguard-go``; empty if the node has no device."""
    devices: tuple[DeviceState, ...] = ()
    trial: TrialResult | None = None
    """Set only in the response to a request for a trial."""


class ChangeEncryption(Message, frozen=True):
    """``ipam.encryption-change``: turn encryption on or off, rotate the keys, or skip a node.

    The subject does not end with a node's name, so that no agent may send this request.
    """

    phase: Phase | None = None
    """OFF, STRICT or NODES_STRICT; None keeps the target phase."""
    rotate: bool = False
    """Replace all keys. If a rotation is running or already requested, no further one is added."""
    skip: tuple[str, ...] = ()
    """Names to add to ``Plan.skipped``."""


class Straggler(Message, frozen=True):
    """A node, or a remote cluster as ``<cluster>/``, that has not acknowledged the plan's step."""

    name: str
    reason: str
    is_blocked: bool = False
    """The node's probes along the path of the next step have failed."""


class EncryptionStatus(Message, frozen=True):
    """Response of ipam's leader to ``ipam.encryption-status``."""

    plan: Plan
    nodes: int = 0
    waiting: int = 0
    """Number of nodes and remote clusters that have not acknowledged the current step."""
    stragglers: tuple[Straggler, ...] = ()
    """The first 100 nodes and remote clusters that have not acknowledged the current step."""
    warnings: tuple[str, ...] = ()
    """Problems such as a remote cluster that does not encrypt, one sentence each."""


IPAM_ENCRYPTION_KEYS = Call("ipam", "encryption-keys", PublishKeys, Plan)
IPAM_ENCRYPTION_DELETED = Call("ipam", "encryption-deleted", ListDeleted, DeletedAddresses)
IPAM_ENCRYPTION_CHANGE = Call("ipam", "encryption-change", ChangeEncryption, Plan)
IPAM_ENCRYPTION_STATUS = Call("ipam", "encryption-status", Empty, EncryptionStatus, OBSERVERS)
"""Get the cluster's encryption state, and the nodes that have not completed the current step."""
AGENT_ENCRYPTION_SYNC = Call("agent", "encryption-sync", SyncEncryption, NodeEncryption)
AGENT_ENCRYPTION_PLAN = Call("agent", "encryption-plan", Empty, Plan)
"""Get the node's copy of the encryption plan, for a recovery."""
