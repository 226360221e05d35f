"""Messages sent to the web page. web/src/messages.ts defines the same types.

Times are Unix time in ms, because JavaScript numbers lack the precision for nanoseconds.
"""

from msgspec import Raw

from cilia.commands.status.report import Check
from cilia.contracts.flow_events import FlowVerdict
from cilia.contracts.messages import Message
from cilia.contracts.realisation import Realised


class Question(Message, frozen=True):
    """Flow as ``cilia policy explain`` takes it."""

    source: str
    destination: str
    port: str
    names: str = ""
    """DNS names of the destination, separated by commas."""
    query: str = ""


class Link(Message, frozen=True):
    """Flows from a workload to a port of another; verdict, cause and question are the latest's."""

    source: str
    destination: str
    port: str
    verdict: FlowVerdict
    cause: str
    flows: int
    drops: int
    question: Question | None


class Volume(Message, frozen=True):
    """Traffic of the connections that a workload began with another, both ways."""

    source: str
    destination: str
    bytes_per_second: int


class Party(Message, frozen=True):
    """End of a flow; its address is with the port, and with the service that led there."""

    name: str
    workload: str
    address: str
    identity: int
    labels: tuple[str, ...]


class Row(Message, frozen=True):
    """Flow in words, numbered within its stream; the source is the end that began."""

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


class Update(Message, frozen=True):
    """Line of a stream: changed links, new rows, all volumes if they are new, and all notices."""

    links: list[Link]
    rows: list[Row]
    volumes: list[Volume] | None
    notices: list[str]


class Citation(Message, frozen=True):
    """Key of a policy, perhaps one of its rules, and how that differs from a flow."""

    policy: str
    rule: str = ""
    differences: tuple[str, ...] = ()


class Ruling(Message, frozen=True):
    """Verdict of one side's policies, in words."""

    direction: str
    subject: str
    verdict: FlowVerdict
    reason: str
    deciding: list[Citation]
    nearest: list[Citation]
    suggestion: str
    notes: tuple[str, ...] = ()


class Explanation(Message, frozen=True):
    """Answer to a question, with the YAML of the cited policies by key."""

    allowed: bool
    sides: list[Ruling]
    documents: dict[str, str]


class Trial(Message, frozen=True):
    """``PolicyDiff`` of a pasted text, and what was said beside it, such as gaps of the record."""

    diff: Raw
    notes: list[str]


class Change(Message, frozen=True):
    """Change of a policy."""

    time_ms: int
    summary: str


class Timeline(Message, frozen=True):
    """Range of the slider, and its marks."""

    oldest_ms: int
    now_ms: int
    changes: list[Change]


class NodeRow(Message, frozen=True):
    """Node as its agent tells of it, if it does."""

    name: str
    state: str = "silent"
    address: str = ""
    endpoints: int = 0
    endpoints_ready: int = 0
    rss_bytes: int = 0
    uptime_seconds: float = 0.0


class Path(Message, frozen=True):
    """Cell of the health matrix; one without milliseconds is unreachable."""

    source: str
    destination: str
    is_well: bool
    milliseconds: float | None
    detail: str


class Overview(Message, frozen=True):
    """Health of the cluster; of many nodes and checks it has the worst."""

    verdict: str
    summary: str
    checks: list[Check]
    node_count: int
    nodes: list[NodeRow]
    paths: list[Path]
    propagation: Realised | None
