"""API of the policy component for reading each policy's current state and what it selects."""

from enum import StrEnum

from cilia.contracts.calls import AGENTS, KUBERNETES, OBSERVERS, Call
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.messages import Empty, Message


class Condition(StrEnum):
    """Reason why a policy is not fully enforced. A policy without conditions is enforced."""

    UNREADABLE = "unreadable"
    """This version cannot read the stored object. It fails closed."""
    SHADOW = "in shadow"
    OFF = "off"
    """The enforcement mode is ``never``."""
    PENDING = "pending"
    """Some nodes have not applied the policy yet."""
    IDLE = "selects nobody"
    AUDITED = "audited"
    """Traffic that it denies is forwarded, because the policy or the cluster is in audit mode."""
    PARTIAL = "partly enforced"
    """It has fields that are not enforced yet, or is a stricter version of a refused policy."""


class InspectPolicies(Message, frozen=True):
    """Request of ``policy.states``, ``policy.selectors`` and ``policy.idle``.

    Unknown keys are ignored.
    """

    keys: tuple[str, ...]
    at_least: Revision = Revision(0)
    """Minimum revision to inspect. The replica waits for it for a limited time."""
    proposed: dict[str, str] = {}
    """Key -> document to inspect instead of the stored one."""
    counts_nodes: bool = False
    """Make ``policy.states`` return each policy's :class:`Spread` too, which takes longer."""


class PolicyState(Message, frozen=True):
    """State of a policy."""

    conditions: tuple[Condition, ...] = ()
    selects: int | None = None
    """Number of endpoints and nodes that the policy selects; None for kinds that select neither."""
    stragglers: tuple[NodeName, ...] = ()
    """The first few nodes that have not applied the policy yet."""
    unenforced: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    """Warnings about the policy's DNS, HTTP and TLS rules; set only with ``counts_nodes``."""


class Spread(Message, frozen=True):
    """How many nodes have endpoints that a policy selects, and how many of them lack the policy."""

    nodes: int = 0
    late: int = 0
    host_state: str = ""
    """The worst state of a selected node that lacks the policy's host specs, such as
    ``RolledBack``, or ``HostFirewallOff``. Empty if there is none.
    """
    host_problem: str = ""


class PolicyStates(Message, frozen=True):
    """Response to ``policy.states``, by key."""

    states: dict[str, PolicyState]
    spreads: dict[str, Spread] = {}


class IdlePolicies(Message, frozen=True):
    """Response to ``policy.idle``: the policies that select no endpoint."""

    hints: dict[str, str]
    """Key -> a similar label, such as ``app=web``, that would select endpoints; empty if none."""
    conditions: tuple[Condition, ...] = ()
    """Conditions that any of the inspected policies has, without considering late nodes."""
    lacks_api_server: bool = False
    """A policy names the entity ``kube-apiserver``, and no address belongs to that entity."""


class SelectorUse(Message, frozen=True):
    """A selector of a policy, with the numbers of identities and endpoints that it selects."""

    policy: str
    field: str
    """``subject``, or the path of the rule in which the selector is a peer."""
    selector: str
    identities: int
    endpoints: int


class SelectorUses(Message, frozen=True):
    """Response to ``policy.selectors``."""

    selectors: tuple[SelectorUse, ...]


class ClusterNetworks(Message, frozen=True):
    """The networks of a remote cluster, or of a local pool if ``cluster`` is empty."""

    cluster: str
    pods: tuple[str, ...]
    nodes: tuple[str, ...] = ()


class EngineSettings(Message, frozen=True):
    """The policy component's settings that affect verdicts."""

    barred: tuple[str, ...]
    probes_pass: bool
    http_normalize_path: bool
    shared_secret_namespaces: tuple[str, ...] | None
    """None means all namespaces."""
    networks: tuple[ClusterNetworks, ...] = ()


class PolicySummary(Message, frozen=True):
    """Response to ``policy.summary``."""

    mode: str
    audit: bool
    revision: Revision
    """Newest revision of policies."""
    policies: int
    conditions: dict[str, int] = {}
    """:class:`Condition` -> number of policies that have it."""
    stragglers: tuple[NodeName, ...] = ()
    nodes: tuple[NodeName, ...] = ()
    """Nodes that have endpoints."""
    broken_files: tuple[str, ...] = ()
    """For each watched directory with files that could not be stored, its owner and those files."""
    authenticating: tuple[str, ...] = ()
    """The first 100 enforced policies that require authentication and select an endpoint."""
    settings: EngineSettings | None = None
    """The settings that affect verdicts."""


class FindIsolation(Message, frozen=True):
    """``policy.isolation``: find the policies that put the given subjects into default deny."""

    identities: tuple[Identity, ...]


class Isolation(Message, frozen=True, omit_defaults=True):
    """Default deny of a subject in one direction."""

    policies: tuple[str, ...] = ()
    """Keys of the first few policies that cause it; empty if the enforcement mode causes it."""
    audited: bool = False
    """Audit mode forwards the packets that no rule allows."""


class Isolations(Message, frozen=True):
    """Response to ``policy.isolation``. Subjects that are not in default deny are omitted."""

    ingress: dict[Identity, Isolation] = {}
    egress: dict[Identity, Isolation] = {}


POLICY_STATES = Call("policy", "states", InspectPolicies, PolicyStates, KUBERNETES | OBSERVERS)
"""Get the states of policies."""
POLICY_IDLE = Call("policy", "idle", InspectPolicies, IdlePolicies)
"""Find the policies that select no endpoint, with suggestions."""
POLICY_SELECTORS = Call("policy", "selectors", InspectPolicies, SelectorUses, OBSERVERS)
"""Count the identities and endpoints that each selector matches."""
POLICY_SUMMARY = Call("policy", "summary", Empty, PolicySummary, OBSERVERS)
"""Get the enforcement mode, the number of policies in each state, and the nodes that lag."""
POLICY_ISOLATION = Call("policy", "isolation", FindIsolation, Isolations, AGENTS | OBSERVERS)
