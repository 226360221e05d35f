"""Inspection of policies: what each does now, and whom it means. Calls of the policy service."""

from enum import StrEnum

from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.messages import Message


class Condition(StrEnum):
    """Reason why a policy doesn't do all that it says; one that has none is in force."""

    UNREADABLE = "unreadable"
    """This version cannot read the stored object. It fails closed."""
    SHADOW = "in shadow"
    OFF = "off"
    """The enforcement mode is ``never``."""
    PENDING = "pending"
    """Some nodes don't have it yet."""
    IDLE = "selects nobody"
    AUDITED = "audited"
    """Its denials are let through, by its own audit or the cluster's."""
    PARTIAL = "partly enforced"
    """It has fields that are not enforced yet."""


class InspectPolicies(Message, frozen=True):
    """``policy.states``, ``policy.selectors`` and ``policy.idle``; unknown keys are left out."""

    keys: tuple[str, ...]
    at_least: Revision = Revision(0)
    """Earliest revision to look at; the replica waits for it, bounded."""
    proposed: dict[str, str] = {}
    """Key -> document to look at in place of what is stored."""
    counts_nodes: bool = False
    """``policy.states`` shall tell each one's :class:`Spread`, which takes longer."""


class PolicyState(Message, frozen=True):
    """State of a policy."""

    conditions: tuple[Condition, ...] = ()
    selects: int | None = None
    """Number of endpoints that it is for; None: objects of its kind have no subjects."""
    stragglers: tuple[NodeName, ...] = ()
    """First few of the nodes that don't have it yet."""
    unenforced: tuple[str, ...] = ()


class Spread(Message, frozen=True):
    """Numbers of the nodes that have endpoints which a policy is for, and of those that lack it."""

    nodes: int = 0
    late: int = 0


class PolicyStates(Message, frozen=True):
    """Answer to ``policy.states``, by key."""

    states: dict[str, PolicyState]
    spreads: dict[str, Spread] = {}


class IdlePolicies(Message, frozen=True):
    """Answer to ``policy.idle``: those that select no endpoint."""

    hints: dict[str, str]
    """Key -> label, such as ``app=web``, with which it would select some; empty: none is near."""
    conditions: tuple[Condition, ...] = ()
    """Conditions that some of all have, whichever nodes are late."""


class SelectorUse(Message, frozen=True):
    """Selector of a policy, and how many it selects."""

    policy: str
    field: str
    """``subject``, or the path of the rule whose peer it is."""
    selector: str
    identities: int
    endpoints: int


class SelectorUses(Message, frozen=True):
    """Answer to ``policy.selectors``."""

    selectors: tuple[SelectorUse, ...]


class PolicySummary(Message, frozen=True):
    """Answer to ``policy.summary``."""

    mode: str
    audit: bool
    revision: Revision
    """Newest revision of policies."""
    policies: int
    conditions: dict[str, int] = {}
    """Numbers of the policies that have each :class:`Condition`."""
    stragglers: tuple[NodeName, ...] = ()
    nodes: tuple[NodeName, ...] = ()
    """Nodes that have endpoints."""


class FindIsolation(Message, frozen=True):
    """``policy.isolation``: tell which policies have subjects denied by default."""

    identities: tuple[Identity, ...]


class Isolation(Message, frozen=True, omit_defaults=True):
    """Isolation of a subject in one direction."""

    policies: tuple[str, ...] = ()
    """Keys of the first few that isolate it; none: the enforcement mode does."""
    audited: bool = False
    """Packets that nothing allows are let through all the same."""


class Isolations(Message, frozen=True):
    """Answer to ``policy.isolation``: subjects that aren't isolated are left out."""

    ingress: dict[Identity, Isolation] = {}
    egress: dict[Identity, Isolation] = {}
