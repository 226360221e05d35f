"""Messages of the recorder component, which keeps a summary of the cluster's distinct flows.

A distinct flow is one combination of source, destination, protocol, port and verdict, however often
it was seen. Agents count locally and send new flows and increased counts. The recorder
(services/recorder) adds them up.
"""

from enum import StrEnum

from msgspec.structs import replace

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.http_requests import RequestSummary
from cilia.contracts.ids import NamedPort
from cilia.contracts.messages import Empty, Message, NodeMessage


class PolicyVerdict(StrEnum):
    """Verdict of policy on a flow."""

    ALLOWED = "allowed"
    DENIED = "denied"
    AUDITED = "audited"
    """Forwarded in audit mode; the policy would have denied it."""


class FlowPeer(Message, frozen=True, omit_defaults=True, cache_hash=True):
    """Source or destination of a flow as an agent knows it."""

    identity: int
    workload: str = ""
    """``namespace/name`` of a pod's workload (:func:`~.names.workload_of`)."""
    address: str = ""
    """Address of a peer that is not a pod."""
    cluster: str = ""
    """Remote cluster of a pod whose name is unknown. Its identity may not be exported."""
    names: tuple[str, ...] = ()
    """Sorted DNS names by which the source had looked up an external destination."""
    has_more_addresses: bool = False
    """The names have too many addresses to record separately. This peer represents all addresses
    over the quota, and ``address`` is one example.
    """
    is_host_subject: bool = False
    """It is the reporting node, and the verdict is that of its host policy."""


class DistinctFlow(Message, frozen=True, omit_defaults=True):
    """A distinct flow that one node has seen since it last reported that flow.

    Attributes:
        protocol: IP protocol number.
        port: Destination port, or ICMP type.
        egress: The verdict came from egress policy, not from ingress policy.
        policy: Key of the policy object that decided; empty for a default verdict.
        ports: Named ports of the destination.
        count: Number of verdicts: one per new flow, re-evaluated flow and denied packet.
        first_ns, last_ns: Unix time in ns.
        isolated_by: Keys of the policies that caused a default deny when the flow was last seen.
        query: If set, this counts DNS queries for a name, and the destination is the server. Names
            over the source's quota are counted as ``*.<parent domain>``, or as ``*``.
        is_nxdomain: The latest answer of the server to ``query`` was that the name does not exist.
        request: If set, this counts HTTP requests or TLS connections
            (:mod:`cilia.model.http.quota`).
    """

    source: FlowPeer
    destination: FlowPeer
    protocol: int
    port: int
    verdict: PolicyVerdict
    egress: bool
    policy: str = ""
    ports: tuple[NamedPort, ...] = ()
    count: int = 1
    first_ns: int = 0
    last_ns: int = 0
    isolated_by: tuple[str, ...] = ()
    query: str = ""
    is_nxdomain: bool = False
    request: RequestSummary | None = None


class RecordFlows(NodeMessage, frozen=True):
    """``recorder.record``: report the distinct flows that a node has seen.

    The recorder responds once the new flows are stored durably.
    """

    node: str
    flows: tuple[DistinctFlow, ...]
    batch: str = ""
    """Unique name of the report, so that a report that is sent again counts only once."""
    lost: int = 0
    """Number of distinct flows that the agent dropped for lack of capacity."""
    queries: tuple[DistinctFlow, ...] = ()
    """Flows that count DNS queries. ``flows`` has only those that count connections."""
    requests: tuple[DistinctFlow, ...] = ()
    """Flows that count HTTP requests or TLS connections."""


class RecordedPeer(Message, frozen=True, omit_defaults=True):
    """Source or destination of a recorded flow, identified by labels, workload and address."""

    labels: tuple[str, ...] = ()
    """Sorted security labels of a pod, or ``reserved:...`` for any other peer."""
    workload: str = ""
    address: str = ""
    identity: int = 0
    """Numeric identity when the flow was last seen. Only the labels identify the peer."""
    ports: tuple[NamedPort, ...] = ()
    """Named ports of a destination."""
    prefixes: tuple[str, ...] = ()
    """Addresses of all pods with these labels, for matching an ``ipBlock``. They are looked up when
    flows are listed, and are not recorded.
    """
    names: tuple[str, ...] = ()
    """Sorted DNS names by which the source had looked up an external destination."""
    has_more_addresses: bool = False
    """The names have too many addresses to record separately. This peer represents all addresses
    over the quota, and ``address`` is one example.
    """
    node: str = ""
    """The name of the node that it is, if the verdict is that of this node's host policy."""
    node_labels: tuple[tuple[str, str], ...] = ()
    """Labels of ``node`` for a ``nodeSelector``. Like ``prefixes``, they are not recorded."""
    omitted_labels: tuple[tuple[str, ...], ...] = ()
    """The distinct sets of further labels that the pods have. They are not recorded either."""


class RecordedFlow(Message, frozen=True, omit_defaults=True):
    """A distinct flow of the cluster.

    The fields are those of :class:`DistinctFlow`, except that the protocol is given by name if it
    has one.
    """

    source: RecordedPeer
    destination: RecordedPeer
    protocol: str
    port: int
    verdict: PolicyVerdict
    egress: bool = False
    policy: str = ""
    count: int = 1
    first_ns: int = 0
    last_ns: int = 0
    isolated_by: tuple[str, ...] = ()
    query: str = ""
    is_nxdomain: bool = False
    request: RequestSummary | None = None

    @property
    def node(self) -> str:
        """The node whose host policy gave the verdict; empty if a pod's policy gave it."""
        return self.source.node or self.destination.node

    def with_node_labels(self, labels: tuple[tuple[str, str], ...]) -> "RecordedFlow":
        """Return the flow with the labels of its :attr:`node`."""
        if self.source.node:
            return replace(self, source=replace(self.source, node_labels=labels))
        return replace(self, destination=replace(self.destination, node_labels=labels))


class ListFlows(Message, frozen=True, omit_defaults=True):
    """``recorder.flows``: list recorded flows in key order, starting after the key ``after``.

    An empty field matches every flow. ``namespace`` and ``workload`` match the source or the
    destination. A remote cluster's workload is written ``cluster/namespace/name``.
    """

    after: str = ""
    limit: int = 500
    namespace: str = ""
    workload: str = ""
    verdict: PolicyVerdict | None = None
    since_ns: int = 0
    """List only flows seen since this Unix time in ns."""
    with_queries: bool = False
    """Also list the flows that count DNS queries."""
    with_requests: bool = False
    """Also list the flows that count HTTP requests and server names."""
    only_nodes: bool = False
    """List only the verdicts of host policies."""


class FlowPage(Message, frozen=True):
    """Response to ``recorder.flows``."""

    flows: tuple[RecordedFlow, ...]
    next: str = ""
    """Value of ``after`` for the next page; empty on the last page."""
    since_ns: int = 0
    """Unix time in ns at which recording started."""
    evicted: int = 0
    """Number of distinct flows that were evicted, and so are missing from the record."""


class ShadowVerdict(Message, frozen=True):
    """The verdict that a flow would have had if the shadow policies had been enforced.

    One is sent whenever an agent reports a distinct flow that a shadow policy affects.
    """

    flow: RecordedFlow
    """The flow, with the count since the last report."""
    allowed: bool
    """Verdict of the enforced policies."""
    would_be: bool
    """Verdict of the enforced policies and the shadow policies together."""
    policies: tuple[str, ...]
    """Keys of the shadow policies that decide, by a matching rule or by default deny."""
    uncertainty: str = ""
    """Why ``would_be`` may be wrong, if HTTP or TLS rules need more than is recorded."""
    is_audited: bool = False
    """``would_be`` is True only because of audit mode. Only the command line sets it."""


class ShadowVerdicts(Message, frozen=True):
    """The shadow verdicts for one node's report."""

    node: str
    verdicts: tuple[ShadowVerdict, ...]


RECORDER_RECORD = Call("recorder", "record", RecordFlows, Empty)
RECORDER_FLOWS = Call("recorder", "flows", ListFlows, FlowPage, OBSERVERS)
