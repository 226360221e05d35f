"""API of the hubble component for reading the policies, identities and endpoints of a past time.

Times are Unix time in ns, by that component's clock. A request for a time that was not recorded
fails with ``not_found`` and an explanation. The API is available only if the flow history is
enabled.
"""

from typing import Generic, TypeVar

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.explanations import Explained, ExplainFlow
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.messages import Empty, Message

T = TypeVar("T")


class Span(Message, frozen=True):
    """A period, including both ends, during which all changes were recorded."""

    since_ns: int
    until_ns: int


class Coverage(Message, frozen=True):
    """``history.coverage``: the periods that a hubble replica has, for the other replicas."""

    replica: str
    """Name under which the replica serves ``history.<replica>-<call>``."""
    spans: tuple[Span, ...]
    """Spans of the replica's timeline. A span that is still open ends at the maximum time."""
    flows_since_ns: int


class PolicyMoment(Message, frozen=True):
    """A change of a policy. A change made during a gap is dated at the end of the gap."""

    time_ns: int
    key: str
    change: str
    """``created``, ``changed`` or ``deleted``."""
    author: str = ""
    """Author of the new text; empty for a deletion."""


class Timeline(Message, frozen=True):
    """Response to ``hubble.timeline``, whose request is empty. It has the latest thousand spans and
    the latest thousand changes, oldest first.
    """

    spans: tuple[Span, ...]
    moments: tuple[PolicyMoment, ...]


class ListAt(Message, frozen=True):
    """``hubble.policies-at``, ``identities-at`` and ``endpoints-at``: list objects at a time."""

    time_ns: int
    after: str = ""
    """Cursor for paging: the field ``next`` of the previous response."""


class Page(Message, Generic[T], frozen=True):
    """Response to :class:`ListAt`."""

    items: tuple[T, ...]
    next: str = ""
    """Cursor for the next page; empty on the last page."""


class PastPolicy(Message, frozen=True):
    """A policy as it was at the requested time; an item of ``hubble.policies-at``."""

    kind: str
    namespace: str
    name: str
    document: str
    """The object as JSON."""
    author: str
    applied_ns: int


class PastIdentity(Message, frozen=True):
    """An identity as it was at the requested time; an item of ``hubble.identities-at``."""

    identity: Identity
    labels: tuple[str, ...]


class PastEndpoint(Message, frozen=True):
    """An endpoint as it was at the requested time; an item of ``hubble.endpoints-at``."""

    namespace: str
    name: str
    node: NodeName
    id: EndpointId
    identity: Identity
    ipv4: str
    ipv6: str


class ExplainAt(Message, frozen=True):
    """``hubble.verdict-at``: return the ``Explained`` that ``policy.explain`` would have given."""

    time_ns: int
    flow: ExplainFlow


HUBBLE_TIMELINE = Call("hubble", "timeline", Empty, Timeline, OBSERVERS)
"""Get the time ranges that the history covers, and the policy changes."""
HUBBLE_POLICIES_AT = Call("hubble", "policies-at", ListAt, Page[PastPolicy], OBSERVERS)
HUBBLE_IDENTITIES_AT = Call("hubble", "identities-at", ListAt, Page[PastIdentity], OBSERVERS)
HUBBLE_ENDPOINTS_AT = Call("hubble", "endpoints-at", ListAt, Page[PastEndpoint], OBSERVERS)
HUBBLE_VERDICT_AT = Call("hubble", "verdict-at", ExplainAt, Explained, OBSERVERS)
