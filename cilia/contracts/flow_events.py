"""Flow events: the data plane's reports about packets, as ``cilia monitor`` shows them.

Agents send flow events only while a client (an *observer*) requests them, and only the events that
match its filters.
"""

from collections.abc import Iterable
from enum import StrEnum
from hashlib import blake2s
from typing import Final

import msgspec

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.direction import Direction
from cilia.contracts.gateway_labels import GATEWAY_KEY, GATEWAY_NAME_KEY, INGRESS
from cilia.contracts.ids import NodeName
from cilia.contracts.labels import CLUSTER, NAMESPACE
from cilia.contracts.messages import Count, Empty, Message, Natural
from cilia.contracts.networks import DOCKER_LABEL

UNASSIGNED: Final = "reserved:unassigned"
"""Label of a pod address that is not assigned to any pod. It appears only in flows."""
TCP_FLAGS: Final = ("FIN", "SYN", "RST", "PSH", "ACK", "URG", "ECE", "CWR")
"""Names of the TCP flags, starting with the lowest bit (RFC 9293, 3.1)."""
LABEL_CHARACTERS: Final = 1500
"""Maximum total length of the labels of a flow's source or destination, so that one pod's labels
cannot fill a message that also carries other flows.
"""
DNS: Final = "dns"
"""Value of ``FlowFilter.headers`` that matches DNS flows."""
HTTP: Final = "http"
TLS: Final = "tls"
"""Values of ``FlowFilter.headers`` that match the flows of Envoy (:attr:`HttpDetails.layer`)."""
LAYERS: Final = (DNS, HTTP, TLS)
NAMED_STREAM: Final = "json-"
"""Prefix of the streams that observers name. It keeps them apart from the shared streams."""
_KEPT_LABELS: Final = (
    f"k8s:{NAMESPACE}=",
    f"k8s:{CLUSTER}=",
    DOCKER_LABEL,
    str(INGRESS),
    f"k8s:{GATEWAY_KEY}=",
    f"k8s:{GATEWAY_NAME_KEY}=",
)


def labels_in_flows(labels: Iterable[str]) -> tuple[str, ...]:
    """Return the labels of a source or destination as flows carry them.

    If they exceed LABEL_CHARACTERS, keep namespace, cluster, networks, gateway and the shortest
    others.
    """
    kept, remaining = [], LABEL_CHARACTERS
    for label in sorted(labels, key=lambda label: (not label.startswith(_KEPT_LABELS), len(label))):
        remaining -= len(label)
        if remaining >= 0:
            kept.append(label)
    return tuple(sorted(kept))


class FlowKind(StrEnum):
    """Type of a flow event."""

    VERDICT = "verdict"
    """First packet of a flow."""
    DROP = "drop"
    TRACE = "trace"
    """An established flow continues, opens or closes."""
    RECORD = "record"
    """Counters of a connection from conntrack. Sent only to observers that request records."""


class FlowVerdict(StrEnum):
    """What happened to the observed packet."""

    FORWARDED = "forwarded"
    DROPPED = "dropped"
    AUDIT = "audit"
    """Forwarded in audit mode; policy would have dropped it."""


class Totals(Message, frozen=True, gc=False):
    """Traffic of a connection from its start. Byte counts include the Ethernet header."""

    packets: int
    bytes: int
    reply_packets: int
    reply_bytes: int
    duration_ms: Count
    has_ended: bool


class DnsDetails(Message, frozen=True, omit_defaults=True, gc=False):
    """A DNS query, or a DNS response if its flow is a reply.

    Names are in lower case, without the final dot; the root is ``.``. Characters that are not valid
    in a host name are replaced by ``?``.
    """

    query: str
    qtype: str
    """Type of the question, such as ``AAAA``."""
    rcode: int = 0
    ips: tuple[str, ...] = ()
    cnames: tuple[str, ...] = ()
    rrtypes: tuple[str, ...] = ()
    """Type of each record in the answer section."""
    ttl: Count = 0
    """Lowest TTL of the address and CNAME records, in seconds."""
    latency_us: Count = 0
    """Time from the query to this answer."""
    is_partial: bool = False
    """The DNS response has more records than fit into the event."""


class HttpDetails(Message, frozen=True, omit_defaults=True, gc=False):
    """An HTTP request, or its response if the flow is a reply. All text is printable ASCII."""

    scheme: str = "http"
    """``https`` if Envoy terminated TLS. ``tls`` is a connection that Envoy did not decrypt, of
    which only ``server_name`` is known.
    """
    method: str = ""
    host: str = ""
    path: str = ""
    """The normalised path that the rules were applied to."""
    query: str = ""
    """The URL's query string; empty unless the agent's setting ``proxy.flow_query`` is on."""
    protocol: str = ""
    """HTTP version, such as ``HTTP/1.1`` or ``HTTP/2``."""
    status: Count = 0
    """Status code of a response."""
    latency_us: Count = 0
    """Time from the start of the request to the start of this response."""
    headers: tuple[tuple[str, str], ...] = ()
    """The headers of a request that the agent's setting ``proxy.flow_headers`` names."""
    server_name: str = ""
    is_truncated: bool = False
    """The path or the query string was too long, and has been truncated."""
    gateway: str = ""
    """The gateway that passed the request on, as ``namespace/name`` of its Service. The flow is
    then from the gateway's client to the backend, or to the replica if that responded itself.
    """
    route: str = ""
    """The gateway's rule that matched, as ``<kind>/<namespace>/<name>#<position of the rule>``."""

    @property
    def layer(self) -> str:
        """``http``, or ``tls`` for a connection that was not decrypted."""
        return TLS if self.scheme == TLS else HTTP

    @property
    def url(self) -> str:
        """The URL of the request, or ``tls://`` and the server name."""
        return f"{self.scheme}://{self.host or self.server_name}{self.path}{'?' if self.query else ''}{self.query}"


class PolicyMatch(StrEnum):
    """What the deciding rule selects: the peer (L3), the port (L4), or only the protocol."""

    NONE = "none"
    """No rule matches, so the default deny applies."""
    L3_ONLY = "l3-only"
    L3_L4 = "l3-l4"
    L4_ONLY = "l4-only"
    ALL = "all"
    """The rule selects everything, or no policy isolates the pod."""
    L3_PROTOCOL = "l3-protocol"
    PROTOCOL_ONLY = "protocol-only"


class EgressVerdict(Message, frozen=True, omit_defaults=True, gc=False):
    """How a flow between two pods of one node passed the initiator's egress policy."""

    policy: str = ""
    match: PolicyMatch = PolicyMatch.NONE
    isolated_by: tuple[str, ...] = ()
    is_audited: bool = False
    is_ingress_audited: bool = False
    """Audit mode forwarded the flow at ingress. The flow's own verdict does not show this, because
    it is ``audit`` if either side is audited.
    """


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
    """The sender as ``namespace/name``, if the node knows it."""
    destination_endpoint: str = ""
    direction: Direction | None = None
    """Direction of the policy that decided; None if no policy was evaluated for this packet. In a
    record, it is ingress if the responding end is on this node.
    """
    reason: str = ""
    """Drop reason: its name in bpf/lib/base/drop_reasons.h, in lower case with dashes."""
    policy: str = ""
    """Key of the policy object that decided; empty for default deny."""
    bytes: Count = 0
    """Length of the packet. In a record, the bytes that both ends sent since the last record."""
    is_reply: bool = False
    """The packet was sent by the responder, not by the initiator of the flow."""
    source_labels: tuple[str, ...] = ()
    """Security labels of a pod, or ``reserved:...`` for any other source. The labels of a remote
    pod always include its cluster (:func:`~.labels.cluster_in`), even if nothing else is known.
    """
    destination_labels: tuple[str, ...] = ()
    isolated_by: tuple[str, ...] = ()
    """Keys of the policies that cause a default deny, as the node learned in the last 30 s."""
    tcp_flags: int = 0
    icmp_error: int = 0
    """ICMP type if the packet is an ICMP error, otherwise 0. The error, which may come from a
    router, is reported as a packet of the flow that it refers to.
    """
    sequence: int = 0
    """Sequence number since the agent started, from 1. It orders flows even if the clock jumps."""
    interface: int = 0
    """Index of the node's device on which the packet was seen."""
    interface_name: str = ""
    source_id: int = 0
    """Endpoint ID of the sender on this node; 0 if it is not a local endpoint."""
    destination_id: int = 0
    hook: str = ""
    """BPF program that saw the packet, such as ``from-pod``."""
    totals: Totals | None = None
    """Counters of a record. The source of a record is the initiator of the connection."""
    service: str = ""
    """Service that the flow was addressed to, as ``namespace/name``. Its backend responds."""
    frontend: str = ""
    """Service address that the client used, even if no service has it any more."""
    frontend_port: int = 0
    source_names: tuple[str, ...] = ()
    destination_names: tuple[str, ...] = ()
    """DNS names by which the pod at the other end has looked up this external address."""
    names_expired_ns: Natural = 0
    """If all names have expired, only the last one is listed, and this is the Unix time in ns at
    which its TTL and grace period ended.
    """
    dns: DnsDetails | None = None
    """The DNS message of a *DNS flow*, whose kind is ``drop`` or ``trace``. DNS flows are sent in
    addition to the flows of their packets, and only to observers that request them
    (:meth:`ObserveFlows.with_dns`).
    """
    source_owner: str = ""
    """The sender's workload as ``Kind/name``, such as ``Deployment/web``. It is ``Pod/<name>`` for
    a pod without a controller, and empty if the runtime did not report it.
    """
    destination_owner: str = ""
    icmp_code: int = 0
    match: PolicyMatch = PolicyMatch.NONE
    """What the deciding rule of ``policy`` selects."""
    egress: EgressVerdict | None = None
    """The egress verdict, if this node evaluated both egress and ingress policy for the flow.
    ``direction``, ``policy``, ``match`` and ``isolated_by`` then describe ingress.
    """
    next_hop: str = ""
    """Where a forwarded packet went: ``pod``, ``overlay``, ``host`` (its stack), ``uplink`` or
    ``proxy`` (Envoy). ``reset`` means that the connection is reset, because its HTTP rules changed.
    """
    encrypted: bool = False
    """The packet reached this node through WireGuard, or was sent into the encrypted tunnel."""
    http: HttpDetails | None = None
    """The request or response of an *HTTP flow*, whose kind is ``drop`` or ``trace``. HTTP flows
    are sent only to observers that request them (:meth:`ObserveFlows.with_layer7`).
    """
    backend_of: tuple[str, ...] = ()
    """Services that have the responder's address and port as a backend. It is set instead of
    ``service`` if the node cannot see which address the client called.
    """
    is_client_translated: bool = False
    """The client is external, but has a node's address because of SNAT. Policy saw the client's
    identity, not the node's.
    """
    egress_gateway: str = ""
    """The node through which an egress gateway policy sends the flow out of the cluster."""
    egress_address: str = ""
    """The address that the gateway gives the pod's side of the flow."""

    @property
    def is_layer7(self) -> bool:
        """Whether it is a DNS or HTTP flow, which describes a message and not a packet."""
        return self.dns is not None or self.http is not None

    @property
    def family(self) -> int:
        """IP version, 4 or 6."""
        return 6 if ":" in self.source or ":" in self.destination or self.protocol == "icmpv6" else 4

    @property
    def header(self) -> str:
        """Protocol of the packet itself. For an ICMP error, it differs from that of the flow."""
        return f"icmpv{self.family}" if self.icmp_error or self.protocol.startswith("icmp") else self.protocol

    @property
    def expired_name(self) -> str:
        """The destination's expired DNS name, if policy denied or audited the packet; else
        empty.
        """
        is_unallowed = self.reason == "policy-denied" or self.verdict is FlowVerdict.AUDIT
        applies = self.names_expired_ns and is_unallowed and not self.is_layer7
        return "".join(self.destination_names) if applies else ""

    @property
    def flags(self) -> list[str]:
        """Names of the TCP flags."""
        return [name for bit, name in enumerate(TCP_FLAGS) if self.tcp_flags >> bit & 1]


class AgentRun(Message, frozen=True, gc=False):
    """One process of a node's agent. Sequence numbers restart with each run."""

    started_ns: Natural = 0
    """Unix time in ns at which the agent started."""
    is_first: bool = False
    """No agent has run on this node before, so the node has no earlier flows."""


class StreamPosition(Message, frozen=True, gc=False):
    """Position of a batch in its stream. An observer uses it to fetch the flows that it missed from
    the agent's ring of recent flows.

    Times are Unix time in ns by the agent's clock.
    """

    run: AgentRun
    since_ns: Natural
    """Start of the stream. Offsets and totals restart when it changes."""
    after: Count
    through: Count
    """The batch covers the sequence numbers above ``after`` and up to ``through``."""
    sent_ns: Natural
    """Time of the last flow in the stream's earlier batches; 0 if they had none."""
    now_ns: Natural
    totals: tuple[Count, Count, Count]
    """Sums of ``lost``, ``limited`` and ``skipped`` over this batch and all earlier ones."""


class FlowBatch(Message, frozen=True):
    """Flow events of one node, in the order in which its kernel saw them."""

    node: NodeName
    flows: tuple[Flow, ...]
    lost: Count = 0
    """Events dropped since the last batch because the ring buffer or the agent was full."""
    limited: Count = 0
    """Events dropped since the last batch by the rate limit of their pod or of the node."""
    skipped: Count = 0
    """Flows skipped since the last batch because they exceeded the observers' requested rate."""
    offset: Count = 0
    """Number of flows in the stream's earlier batches. A gap shows that the bus lost some."""
    is_refused: bool = False
    """The agent does not serve this stream, because of its limit of streams or ``problem``."""
    position: StreamPosition | None = None
    """Position of the batch in an observer's stream. It is None if the batch belongs to no such
    stream.
    """
    problem: str = ""
    """Why the agent refuses a named stream."""
    columns: bytes = b""
    """If it is not empty, it replaces ``flows``. It is used only while all observers of a stream
    set ``accepts_columns``.
    """


class PeerFilter(Message, frozen=True, omit_defaults=True):
    """Filter on one end of a flow. Fields are ANDed; the values of one field are ORed."""

    pods: tuple[str, ...] = ()
    """Pods, each as ``namespace/name``. A trailing ``*`` matches a prefix, and ``/name`` matches in
    any namespace.
    """
    identities: tuple[int, ...] = ()
    """Numeric security identities."""
    prefixes: tuple[str, ...] = ()
    """IP addresses, or networks such as ``10.0.0.0/8``."""
    ports: tuple[int, ...] = ()
    """Layer 4 port numbers."""
    workloads: tuple[str, ...] = ()
    """Workloads, each as ``namespace/name``, such as a Deployment or a Compose service."""
    labels: tuple[str, ...] = ()
    """Label selectors in the syntax of ``kubectl -l``."""
    services: tuple[str, ...] = ()
    """Services for which this end is the backend, in the same syntax as ``pods``."""
    names: tuple[str, ...] = ()
    """DNS names of an external address. ``*`` matches any characters, also dots."""


ANY_PEER = PeerFilter()


class FlowFilter(Message, frozen=True, omit_defaults=True):
    """Filter on flows. Fields are ANDed; the values of one field are ORed."""

    source: PeerFilter = ANY_PEER
    """Conditions that the packet's source must meet."""
    destination: PeerFilter = ANY_PEER
    """Conditions that the packet's destination must meet."""
    either: PeerFilter = ANY_PEER
    """Conditions that the packet's source or its destination must meet."""
    verdicts: tuple[FlowVerdict, ...] = ()
    """What happened to the packet."""
    kinds: tuple[FlowKind, ...] = ()
    """Types of flow event. ``trace`` does not match DNS, HTTP and TLS flows."""
    protocols: tuple[int, ...] = ()
    """IP protocol numbers of the flow, such as 6 for TCP."""
    direction: Direction | None = None
    """Direction of the policy that decided on the packet. With the ``kinds`` verdict, drop, trace
    and record, in this order, it is the direction of the connection.
    """
    is_reply: bool | None = None
    """If true, only replies match. If false, only packets of the flow's initiator match."""
    nodes: tuple[str, ...] = ()
    """Names of the nodes that observed the packet."""
    reasons: tuple[str, ...] = ()
    """Drop reasons, such as ``policy-denied``."""
    families: tuple[int, ...] = ()
    """IP versions: 4 or 6."""
    headers: tuple[str, ...] = ()
    """Protocols of the packet itself, such as ``tcp``, ``icmpv4`` or ``icmpv6``. For an ICMP error,
    this differs from the protocol of the flow. ``dns`` matches DNS queries and answers, ``http``
    requests and responses, and ``tls`` server names. ``http-status=5+``, ``http-method=GET``,
    ``http-path=REGEX``, ``http-url=REGEX`` and ``http-header=NAME:VALUE`` match some HTTP flows.
    ``dns-rcode=NXDOMAIN`` matches some DNS answers, and ``policy=NAME`` the flows of a policy.
    """
    tcp_flags: tuple[int, ...] = ()
    """Bit masks of TCP flags. A packet matches if it has at least the flags of one mask."""
    queries: tuple[str, ...] = ()
    """Names that a DNS query or answer is about. ``*`` matches any characters, also dots."""


ANY_WITH_DNS: Final = (FlowFilter(), FlowFilter(headers=(DNS,)))
ANY_WITH_HTTP: Final = (FlowFilter(), FlowFilter(headers=(HTTP,)))


def layer_of(header: str) -> str:
    """Return the protocol that a value of ``FlowFilter.headers`` is about."""
    return header.partition("-")[0]


class ObserveFlows(Message, frozen=True, omit_defaults=True):
    """An observer's announcement of the flows that it wants.

    The observer repeats it periodically, so that agents that start later receive it, and so that
    agents can forget an observer that has died.
    """

    filters: tuple[FlowFilter, ...] = (FlowFilter(),)
    """A flow is sent if it matches any of these filters."""
    nodes: tuple[NodeName, ...] = ()
    """Nodes whose flows are wanted; empty means all."""
    seconds: float = 5.0
    """How long the announcement is valid."""
    rate: Count = 1000
    """Maximum number of flows per second that each node sends."""
    required: tuple[tuple[FlowFilter, ...], ...] = ()
    """Further groups like ``filters``. A flow must match one filter of each group."""
    excluded: tuple[FlowFilter, ...] = ()
    """A flow is not sent if it matches any of these filters."""
    records_seconds: float = 0.0
    """Interval between records of an open connection; 0 means no records."""
    age_seconds: float = 0.0
    """How long the observer has been listening. An agent that missed the start catches up."""
    wants_position: bool = False
    """The observer may have missed batches. Each agent sends a batch now, even an empty one."""
    name: str = ""
    """If set, the flows are sent on ``flow.<node>.json-<name>``, and are never compressed. A name
    has lowercase letters, digits and ``-``, and at most 63 characters.
    """
    accepts_columns: bool = False
    """The observer reads large batches with ``cilia.flows.observation.decode_batch``, which unpacks
    their ``columns``. It has no effect on a stream with a ``name``.
    """

    @property
    def wants_dns(self) -> bool:
        """Whether DNS flows are sent. They are if a filter asks for ``dns`` or for queries."""
        filters = (each for group in (self.filters, *self.required) for each in group)
        return any(DNS in map(layer_of, each.headers) or each.queries for each in filters)

    def with_dns(self) -> "ObserveFlows":
        """Return an announcement that also requests the DNS flows that match these filters.

        The request is encoded as an extra group of filters that matches every flow. Agents compute
        :attr:`stream` from the filters, so a separate field would take two releases.
        """
        return self if self.wants_dns else msgspec.structs.replace(self, required=(*self.required, ANY_WITH_DNS))

    @property
    def wants_http(self) -> bool:
        """Whether HTTP and TLS flows are sent. They are if a filter asks for either."""
        filters = (each for group in (self.filters, *self.required) for each in group)
        return any(layer_of(header) in (HTTP, TLS) for each in filters for header in each.headers)

    @property
    def wants_layer7(self) -> bool:
        """Whether any DNS, HTTP or TLS flows are sent."""
        return self.wants_dns or self.wants_http

    def with_http(self) -> "ObserveFlows":
        """Return an announcement that also wants the matching HTTP and TLS flows."""
        return self if self.wants_http else msgspec.structs.replace(self, required=(*self.required, ANY_WITH_HTTP))

    def with_layer7(self) -> "ObserveFlows":
        """Return an announcement that also wants the matching DNS, HTTP and TLS flows."""
        return self.with_http().with_dns()

    @property
    def stream(self) -> str:
        """Name of the stream that carries these flows. Observers of the same flows share it."""
        if self.name:
            return NAMED_STREAM + self.name
        rest = (self.required, self.excluded, self.records_seconds)
        further = rest if any(rest) else ()
        return blake2s(msgspec.json.encode((self.filters, self.nodes, *further)), digest_size=8).hexdigest()


class RecallFlows(Message, frozen=True, omit_defaults=True):
    """``flows``: request matching past flows from an agent or from hubble's history."""

    wanted: ObserveFlows
    last: int
    since_ns: int = 0
    until_ns: int = 0
    """End of the period as Unix time in ns. Like ``since_ns``, it is 0 for no limit."""
    before: int = 0
    """Cursor for paging: the field ``next`` of the previous response."""
    oldest_first: bool = False
    """Start with the oldest flow instead of the latest. ``last`` is the limit in both cases."""


class RingState(Message, frozen=True):
    """State of an agent's ring of recent flows. Times are Unix time in ns by the agent's clock."""

    seen: Count = 0
    """Number of flows since the agent started, which is also the latest flow's ``sequence``."""
    kept: Count = 0
    capacity: Count = 0
    oldest_ns: Natural = 0
    now_ns: Natural = 0
    run: AgentRun | None = None
    """The agent process that owns the ring."""

    @property
    def overwritten(self) -> int:
        """Number of flows that newer flows have overwritten."""
        return self.seen - self.kept


class FlowStatus(Message, frozen=True):
    """An agent's response to ``flow-status``."""

    ring: RingState
    version: str
    uptime_ns: Natural
    per_second: float
    """Flows per second over the last minute."""
    namespaces: tuple[str, ...]
    """Namespaces seen in flows during the last hour."""


class HistoryGap(Message, frozen=True, order=True, gc=False):
    """A period in which the history may lack flows. Times are Unix time in ns."""

    since_ns: Natural
    until_ns: Natural
    node: NodeName = NodeName("")
    """Node whose flows may be missing; empty means all nodes."""


class RecalledFlows(Message, frozen=True):
    """Response to ``flows``, in the requested order."""

    flows: tuple[Flow, ...]
    next: int = 0
    """Cursor for the next page of matching flows; 0 if there are no more."""
    since_ns: int = 0
    """Unix time in ns before which flows were discarded; 0 if none were since the start."""
    ring: RingState = RingState()
    caveat: str = ""
    """Explains why the history may lack flows of the requested period."""
    gaps: tuple[HistoryGap, ...] | None = None
    """The history's gaps that overlap this page. None from agents, and after a failure."""
    whole_nodes: tuple[NodeName, ...] = ()
    """Nodes whose very first flow is in the history, so that ``since_ns`` does not apply to them.
    Only the first page of a request that starts before ``since_ns`` lists them.
    """
    shifts: tuple[int, ...] = ()
    """Between replicas: for each flow, the distance in ns from its time to its cursor value."""


AGENT_FLOWS = Call("agent", "flows", RecallFlows, RecalledFlows, OBSERVERS)
HUBBLE_FLOWS = Call("hubble", "flows", RecallFlows, RecalledFlows, OBSERVERS)
"""Read past flows. Continue while the reply has a ``next`` cursor, even if a page is empty."""
AGENT_FLOW_STATUS = Call("agent", "flow-status", Empty, FlowStatus, OBSERVERS)
"""Get the node's flow counters."""
