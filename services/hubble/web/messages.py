"""Messages sent to the web page. web/src/messages.ts defines the same types.

Times are Unix time in ms, because JavaScript numbers lack the precision for nanoseconds.
"""

from enum import StrEnum

from msgspec import Raw

from cilia.client.status.report import Check
from cilia.contracts.flow_events import FlowVerdict
from cilia.contracts.messages import Message
from cilia.contracts.realisation import Realised


class Question(Message, frozen=True):
    """A flow to explain, in the form that ``cilia policy explain`` accepts."""

    source: str
    destination: str
    port: str
    names: str = ""
    """DNS names of the destination, separated by commas."""
    query: str = ""
    method: str = ""
    path: str = ""
    host: str = ""
    server_name: str = ""


class Link(Message, frozen=True):
    """An edge of the map: the flows from one workload to one port of another workload.

    ``verdict``, ``cause`` and ``question`` come from the latest flow.
    """

    source: str
    destination: str
    port: str
    verdict: FlowVerdict
    cause: str
    flows: int
    drops: int
    question: Question | None
    active_ms: int = 0
    """Time of the latest traffic, rounded down to the second; 0 if none was seen."""
    source_kind: str = ""
    """Kind of the workload, such as ``Deployment``; empty if it is unknown."""
    destination_kind: str = ""


class Volume(Message, frozen=True):
    """Traffic in both directions of the connections that one workload opened to another."""

    source: str
    destination: str
    bytes_per_second: int


class Result(StrEnum):
    """How an HTTP request or a DNS lookup ended."""

    OK = "ok"
    CLIENT_ERROR = "client-error"
    """HTTP 4xx, or NXDOMAIN."""
    SERVER_ERROR = "server-error"
    """HTTP 5xx, or any other DNS error."""
    DENIED = "denied"
    """A node dropped the request or its response."""
    UNANSWERED = "unanswered"


class Request(Message, frozen=True):
    """An HTTP request or a DNS lookup, with its response."""

    protocol: str
    """``http`` or ``dns``."""
    method: str
    """HTTP method, or type of the DNS query."""
    target: str
    """Path with the query string, or DNS name."""
    result: Result
    status: str = ""
    """Status code, or name of the DNS response code; empty without a response."""
    latency_us: int = 0
    host: str = ""
    answers: tuple[str, ...] = ()
    gateway: str = ""
    route: str = ""
    """The rule by which ``gateway`` passed the request on."""


class ErrorRate(Message, frozen=True):
    """Results of the recent requests and lookups from one workload to another."""

    source: str
    destination: str
    requests: int
    """0 if the filter selects by result, because a share of such requests would mislead."""
    client_errors: int
    server_errors: int
    denied: int


class Party(Message, frozen=True):
    """The source or destination of a flow. ``address`` includes the port and the called Service."""

    name: str
    workload: str
    address: str
    identity: int
    labels: tuple[str, ...]
    ip: str = ""
    port: int = 0
    """0 if the protocol has no ports."""
    kind: str = ""
    """Kind of the workload, such as ``Deployment``; empty if it is unknown."""


class Decision(Message, frozen=True):
    """What a node decided on one side of a connection."""

    side: str
    node: str
    verdict: FlowVerdict
    cause: str


class Row(Message, frozen=True):
    """A row of the flow table, numbered within its stream. The source is always the client.

    With ``rows=connections``, a row has the worst verdict of both nodes, and it replaces an earlier
    row with the same number.
    """

    number: int
    time_ms: int
    node: str
    source: Party
    destination: Party
    port: str
    packet: str
    verdict: FlowVerdict
    side: str
    cause: str
    question: Question | None
    service: str = ""
    """Service that the client called, as ``namespace/name``."""
    frontend: str = ""
    """Address and port at which the client called the Service."""
    decisions: tuple[Decision, ...] = ()
    is_reply: bool = False
    drops: int = 0
    """Number of dropped packets, including retries."""
    is_partial: bool = False
    """With ``rows=connections``: only one of the connection's two nodes has reported it."""
    request: Request | None = None
    policies: tuple[str, ...] = ()
    """Names of the policies that decided, on either side."""
    backend_of: tuple[str, ...] = ()
    """The server's Services, if no report shows which address the client called."""


class Update(Message, frozen=True):
    """One line of the stream: changed links, new rows, all volumes if recomputed, and all
    notices.
    """

    links: list[Link]
    rows: list[Row]
    volumes: list[Volume] | None
    notices: list[str]
    withdrawn: tuple[int, ...] = ()
    """Rows that a later flow has excluded from the filter, or replaced by the row of a request."""
    now_ms: int = 0
    """Time that the update describes, by hubble's clock."""
    error_rates: list[ErrorRate] | None = None
    """All rates, if they were recomputed."""


class Citation(Message, frozen=True):
    """A policy's key, optionally one of its rules, and how that rule differs from the flow."""

    policy: str
    rule: str = ""
    differences: tuple[str, ...] = ()


class Ruling(Message, frozen=True):
    """The policy verdict for one direction of a flow, with its reasons."""

    direction: str
    subject: str
    verdict: FlowVerdict
    reason: str
    deciding: list[Citation]
    nearest: list[Citation]
    suggestion: str
    notes: tuple[str, ...] = ()


class Explanation(Message, frozen=True):
    """The explanation of a flow, with the YAML of the cited policies by key."""

    allowed: bool
    sides: list[Ruling]
    documents: dict[str, str]


class Trial(Message, frozen=True):
    """The ``PolicyDiff`` of pasted policies, with notes such as gaps in the recorded flows."""

    diff: Raw
    notes: list[str]


class Change(Message, frozen=True):
    """Change of a policy."""

    time_ms: int
    summary: str


class Timeline(Message, frozen=True):
    """The range of the time slider, and the policy changes that it marks."""

    oldest_ms: int
    now_ms: int
    changes: list[Change]


class NodeRow(Message, frozen=True):
    """A node's status. Only the name is set if its agent does not respond."""

    name: str
    state: str = "silent"
    address: str = ""
    endpoints: int = 0
    endpoints_ready: int = 0
    rss_bytes: int = 0
    uptime_seconds: float = 0.0


class Path(Message, frozen=True):
    """A cell of the connectivity matrix. ``milliseconds`` is None if the node is unreachable."""

    source: str
    destination: str
    is_well: bool
    milliseconds: float | None
    detail: str


class Overview(Message, frozen=True):
    """The health of the cluster. Long lists contain only the worst nodes and checks."""

    verdict: str
    summary: str
    checks: list[Check]
    node_count: int
    nodes: list[NodeRow]
    paths: list[Path]
    propagation: Realised | None
