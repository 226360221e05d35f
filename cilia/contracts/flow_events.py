"""Flow events: single observations of the data plane, as ``monitor`` shows them.

Agents send them only while somebody has announced interest, and only those that he wants.
"""

from collections.abc import Iterable
from enum import StrEnum
from hashlib import blake2s
from typing import Final

import msgspec

from cilia.contracts.direction import Direction
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import CLUSTER, NAMESPACE
from cilia.contracts.messages import Count, Message, Natural

UNASSIGNED: Final = "reserved:unassigned"
"""Label, in flows alone, of an address that is for pods and that none has."""
TCP_FLAGS: Final = ("FIN", "SYN", "RST", "PSH", "ACK", "URG", "ECE", "CWR")
"""Flags from the lowest bit on (RFC 9293, 3.1)."""
LABEL_CHARACTERS: Final = 1500
"""Characters of the labels of a flow's end: no pod's may fill the messages that tell of others."""
_ALWAYS_KEPT: Final = (f"k8s:{NAMESPACE}=", f"k8s:{CLUSTER}=")


def labels_in_flows(labels: Iterable[str]) -> tuple[str, ...]:
    """Return the labels of an end as flows carry them: of too many its namespace, its cluster,
    and short ones.
    """
    kept, room = [], LABEL_CHARACTERS
    for label in sorted(labels, key=lambda label: (not label.startswith(_ALWAYS_KEPT), len(label))):
        room -= len(label)
        if room >= 0:
            kept.append(label)
    return tuple(sorted(kept))


class FlowKind(StrEnum):
    """Kind of an observation."""

    VERDICT = "verdict"
    """First packet of a flow."""
    DROP = "drop"
    TRACE = "trace"
    """An established flow goes on, begins or ends."""
    RECORD = "record"
    """Account of a connection from conntrack, for those alone who ask for records."""


class FlowVerdict(StrEnum):
    """Fate of the observed packet."""

    FORWARDED = "forwarded"
    DROPPED = "dropped"
    AUDIT = "audit"
    """Forwarded by an audit; policy would have dropped it."""


class Totals(Message, frozen=True, gc=False):
    """Traffic of a connection since it began; bytes count from the Ethernet header on."""

    packets: int
    bytes: int
    reply_packets: int
    reply_bytes: int
    duration_ms: Count
    has_ended: bool


class Flow(Message, frozen=True, omit_defaults=True, gc=False):
    """One observation of the data plane."""

    time_ns: Natural
    """Unix time in ns."""
    node: NodeName
    kind: FlowKind
    verdict: FlowVerdict
    protocol: str
    source: str
    destination: str
    source_port: int = 0
    destination_port: int = 0
    """Destination port, or ICMP type."""
    source_identity: int = 0
    destination_identity: int = 0
    source_endpoint: str = ""
    """Sender as ``namespace/name`` where the node knows it."""
    destination_endpoint: str = ""
    direction: Direction | None = None
    """Side whose policy decided; None: no policy was asked about this packet. Of a record: ingress
    if the node has the end that didn't begin.
    """
    reason: str = ""
    """Drop reason: its name in bpf/lib/drop_reasons.h, in lower case with dashes."""
    policy: str = ""
    """Key of the policy object that decided; empty for default deny."""
    bytes: Count = 0
    """Length of the packet; of a record, what both ends have sent since the record before it."""
    is_reply: bool = False
    """Sent by the end that did not begin the flow."""
    source_labels: tuple[str, ...] = ()
    """Security labels of a pod, ``reserved:...`` of others. Those of a remote cluster's pod name
    its cluster (:func:`~.labels.cluster_in`), also if nothing else is known of it.
    """
    destination_labels: tuple[str, ...] = ()
    isolated_by: tuple[str, ...] = ()
    """Keys of the policies behind a default deny, as the node heard within the last half minute."""
    tcp_flags: int = 0
    icmp_error: int = 0
    """Type of an ICMP error, perhaps a router's, that is told as a packet of the flow which it is
    about; 0: the packet is none.
    """
    sequence: int = 0
    """Place among the flows of its agent's life, from 1: their order, whatever the clock does."""
    interface: int = 0
    """Index of the node's device at which it was seen."""
    interface_name: str = ""
    source_id: int = 0
    """Id of the sender among the node's endpoints; 0: it is none of them."""
    destination_id: int = 0
    hook: str = ""
    """Program that saw it, such as ``from-pod``."""
    totals: Totals | None = None
    """Account of a record, whose source is the end that began."""
    service: str = ""
    """Service by which the flow was begun, as ``namespace/name``; its responder is the backend."""
    frontend: str = ""
    """Address at which the service was asked, also if no service has it any more."""
    frontend_port: int = 0

    @property
    def family(self) -> int:
        """Version of IP."""
        return 6 if ":" in self.source or ":" in self.destination or self.protocol == "icmpv6" else 4

    @property
    def header(self) -> str:
        """Protocol of the packet itself, which for an ICMP error isn't that of its flow."""
        return f"icmpv{self.family}" if self.icmp_error or self.protocol.startswith("icmp") else self.protocol

    @property
    def flags(self) -> list[str]:
        """Names of the TCP flags."""
        return [name for bit, name in enumerate(TCP_FLAGS) if self.tcp_flags >> bit & 1]


class FlowBatch(Message, frozen=True):
    """Flow events of one node, in the order in which its kernel saw them."""

    node: NodeName
    flows: tuple[Flow, ...]
    lost: Count = 0
    """Events that the ring buffer, or the agent, had no room for since the last batch."""
    limited: Count = 0
    """Events above the limit of their pod, or of the node, since the last batch."""
    skipped: Count = 0
    """Flows above the rate that the observers asked for, since the last batch."""
    offset: Count = 0
    """Flows of the stream's batches before it: a gap shows what the bus has lost."""
    is_refused: bool = False
    """The agent serves as many streams as it will, and this is none of them."""


class PeerFilter(Message, frozen=True, omit_defaults=True):
    """Choice of an end of a flow. Each field that is set must match, with one of its values."""

    pods: tuple[str, ...] = ()
    """``namespace/name``; with a ``*`` behind it, what begins so. ``/name``: of any namespace."""
    identities: tuple[int, ...] = ()
    prefixes: tuple[str, ...] = ()
    """Networks such as ``10.0.0.0/8``, or addresses."""
    ports: tuple[int, ...] = ()
    workloads: tuple[str, ...] = ()
    """``namespace/name``, without the ending that each copy has."""
    labels: tuple[str, ...] = ()
    """Selectors as kubectl's ``-l`` takes them."""
    services: tuple[str, ...] = ()
    """Services for which it answers, written like ``pods``."""


ANY_PEER = PeerFilter()


class FlowFilter(Message, frozen=True, omit_defaults=True):
    """Choice of flows. Each field that is set must match, with one of its values."""

    source: PeerFilter = ANY_PEER
    destination: PeerFilter = ANY_PEER
    either: PeerFilter = ANY_PEER
    """One end or the other."""
    verdicts: tuple[FlowVerdict, ...] = ()
    kinds: tuple[FlowKind, ...] = ()
    protocols: tuple[int, ...] = ()
    """Numbers of IP protocols."""
    direction: Direction | None = None
    is_reply: bool | None = None
    nodes: tuple[str, ...] = ()
    reasons: tuple[str, ...] = ()
    families: tuple[int, ...] = ()
    headers: tuple[str, ...] = ()
    """Protocols as :attr:`Flow.header` has them."""
    tcp_flags: tuple[int, ...] = ()
    """Sets of flags, as bits; a packet may have further ones."""


class ObserveFlows(Message, frozen=True, omit_defaults=True):
    """Announcement of interest in flows, repeated while it lasts.

    Agents that begin later so hear of it too, and forget an observer that died.
    """

    filters: tuple[FlowFilter, ...] = (FlowFilter(),)
    """Flows that one of them matches are sent."""
    nodes: tuple[NodeName, ...] = ()
    """Nodes whose flows are wanted; none: all."""
    seconds: float = 5.0
    """Time for which it holds."""
    rate: Count = 1000
    """Most flows a second that each node sends."""
    required: tuple[tuple[FlowFilter, ...], ...] = ()
    """Further groups like ``filters``: one of each must match."""
    excluded: tuple[FlowFilter, ...] = ()
    """Flows that one of them matches are not sent."""
    records_seconds: float = 0.0
    """Time between two records of a connection that goes on; 0: no records are wanted."""
    age_seconds: float = 0.0
    """Time for which the observer has listened: an agent that didn't hear it makes up for it."""

    @property
    def stream(self) -> str:
        """Name of what is sent for it; observers of the same flows share it."""
        rest = (self.required, self.excluded, self.records_seconds)
        further = rest if any(rest) else ()
        return blake2s(msgspec.json.encode((self.filters, self.nodes, *further)), digest_size=8).hexdigest()


class RecallFlows(Message, frozen=True, omit_defaults=True):
    """``flows`` of an agent, or of hubble's history: tell wanted flows that it remembers."""

    wanted: ObserveFlows
    last: int
    since_ns: int = 0
    until_ns: int = 0
    """Unix times in ns; 0: no limit."""
    before: int = 0
    """``next`` of the former answer."""
    oldest_first: bool = False
    """Begin with the oldest, not with the latest; ``last`` is the most in either case."""


class RingState(Message, frozen=True):
    """State of an agent's ring of recent flows; times are Unix times in ns, by its own clock."""

    seen: Count = 0
    """Flows since it started, and so the ``sequence`` of the latest."""
    kept: Count = 0
    capacity: Count = 0
    oldest_ns: Natural = 0
    now_ns: Natural = 0

    @property
    def overwritten(self) -> int:
        """Flows that have made room."""
        return self.seen - self.kept


class FlowStatus(Message, frozen=True):
    """Answer to ``flow-status`` of an agent."""

    ring: RingState
    version: str
    uptime_ns: Natural
    per_second: float
    """Flows of the last minute."""
    namespaces: tuple[str, ...]
    """Namespaces of the last hour's flows."""


class RecalledFlows(Message, frozen=True):
    """Answer to ``flows``, in the order that was asked for."""

    flows: tuple[Flow, ...]
    next: int = 0
    """Place of further ones that are wanted too; 0: there are none."""
    since_ns: int = 0
    """Unix time in ns before which it has forgotten flows; 0: none since it started."""
    ring: RingState = RingState()
    caveat: str = ""
    """Reason, in words, why the history may lack flows of the time that was asked for."""
