"""Timeline: policies, identities and endpoints as they were, and the calls of hubble about them.

Times are Unix time in ns by hubble's clock. One that no span covers is refused with ``not_found``
and a sentence that says why; a hubble that keeps no history serves none of these calls.
"""

from typing import Generic, TypeVar

from cilia.contracts.explanations import ExplainFlow
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.messages import Message

T = TypeVar("T")


class Span(Message, frozen=True):
    """Time throughout which changes were recorded, both ends included."""

    since_ns: int
    until_ns: int


class Coverage(Message, frozen=True):
    """``history.coverage``, which replicas of hubble tell each other: the times that one has."""

    replica: str
    """Name under which it serves ``history.<replica>-<call>``."""
    spans: tuple[Span, ...]
    """Spans of its timeline; one that goes on ends at the greatest time."""
    flows_since_ns: int


class PolicyMoment(Message, frozen=True):
    """Change of a policy; one that was made in a gap has the time of the gap's end."""

    time_ns: int
    key: str
    change: str
    """``created``, ``changed`` or ``deleted``."""
    author: str = ""
    """Author of the new text; empty for a deletion."""


class Timeline(Message, frozen=True):
    """Answer to ``hubble.timeline``, whose request is empty: the latest thousand of each, the
    oldest first.
    """

    spans: tuple[Span, ...]
    moments: tuple[PolicyMoment, ...]


class ListAt(Message, frozen=True):
    """``hubble.policies-at``, ``identities-at`` and ``endpoints-at``: list what there was."""

    time_ns: int
    after: str = ""
    """``next`` of the former answer."""


class Page(Message, Generic[T], frozen=True):
    """Answer to :class:`ListAt`."""

    items: tuple[T, ...]
    next: str = ""
    """Place of further items; empty: there are none."""


class PastPolicy(Message, frozen=True):
    """Item of ``hubble.policies-at``."""

    kind: str
    namespace: str
    name: str
    document: str
    """The object as JSON."""
    author: str
    applied_ns: int


class PastIdentity(Message, frozen=True):
    """Item of ``hubble.identities-at``."""

    identity: Identity
    labels: tuple[str, ...]


class PastEndpoint(Message, frozen=True):
    """Item of ``hubble.endpoints-at``."""

    namespace: str
    name: str
    node: NodeName
    id: EndpointId
    identity: Identity
    ipv4: str
    ipv6: str


class ExplainAt(Message, frozen=True):
    """``hubble.verdict-at``: answer as ``policy.explain`` would have, with its ``Explained``."""

    time_ns: int
    flow: ExplainFlow
