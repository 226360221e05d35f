"""API of the policy component for applying, deleting and synchronising policies."""

from enum import StrEnum

from cilia.contracts.calls import AGENTS, KUBERNETES, Call
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.messages import AuthoredMessage, Message
from cilia.contracts.origins import Fence


class ChangeOfPolicies(AuthoredMessage, frozen=True, kw_only=True):
    """Base class of the requests that change policies, with the fields for the history."""

    cause: str = ""
    """Operation that caused the request, such as ``promote``; empty means the call itself."""
    message: str = ""
    """The author's description of the change, in one line."""
    fence: Fence | None = None
    """Set only by the Kubernetes watcher, never by users."""
    allow_overflow: bool = False
    """``apply`` and ``sync`` accept a change that overflows a node's policy map, or exceeds the
    maximum number of policies. A dry run then returns the forecast without the documents.
    """
    needs_confirmation: bool = False
    """Nodes roll their host firewall back after this change, unless ``policy.confirm`` follows."""


class ApplyPolicies(ChangeOfPolicies, frozen=True):
    """``policy.apply``: store the policies in ``text``, atomically."""

    text: str
    """YAML or JSON, one or many documents."""
    source: str = ""
    """Where the text came from, for use in messages: a file name, or ``-`` for standard input."""
    namespace: str = "default"
    """Namespace for objects that do not specify one."""
    author: str = ""
    dry_run: bool = False
    allow_unenforced: bool = False
    shadow: bool = False
    """Store them as shadow policies, which are not enforced and only report their verdicts."""
    based_on: dict[str, int] = {}
    """Key -> ``applied_ns`` of the version that was edited, or 0 for a new policy. The request
    fails with ``conflict`` if the stored version is a different one.
    """


class PolicyFile(Message, frozen=True):
    """A named source of policies, such as a file in a directory."""

    name: str
    text: str


class SyncPolicies(ChangeOfPolicies, frozen=True):
    """``policy.sync``: make one owner's policies match its files, in a single revision.

    A policy of this owner that is not in ``files`` is deleted, unless it came from a file in
    ``keep``. Policies of other owners are never changed: if ``files`` contains a policy that was
    applied by someone else, the request fails with ``conflict``.
    """

    owner: str
    files: tuple[PolicyFile, ...]
    keep: tuple[str, ...] = ()
    """Names of files that are currently unreadable, and whose policies are kept."""
    adopt: bool = False
    """Take over existing policies that have the same name and no owner."""
    namespace: str = "default"
    author: str = ""
    dry_run: bool = False
    allow_unenforced: bool = False
    is_watching: bool = False
    """The caller syncs again if etcd loses data. Nodes then keep their maps until it has."""
    broken: tuple[str, ...] | None = None
    """The files in ``keep`` that have errors; None means all. The others are already stored."""


class DeletePolicies(ChangeOfPolicies, frozen=True):
    """``policy.delete``: delete policies by key, atomically."""

    keys: tuple[str, ...]
    author: str = ""


class ChangeAction(StrEnum):
    """Effect of a change on one policy."""

    CREATED = "created"
    CHANGED = "changed"
    UNCHANGED = "unchanged"
    DELETED = "deleted"


class PolicyChange(Message, frozen=True):
    """Effect of a change on one policy. In a dry run, it includes the documents."""

    key: str
    action: ChangeAction
    before: str = ""
    """JSON document before the change. Set only in a dry run, and only if the policy existed."""
    after: str = ""
    """JSON document after the change. Set only in a dry run, and only if the policy remains."""
    unenforced: tuple[str, ...] = ()
    """Paths of fields that were accepted but are not enforced yet."""
    owner: str = ""
    """The policy's owner, if it did not make this change. Its next sync will undo the change."""
    warnings: tuple[str, ...] = ()
    """Warnings about null fields and annotations of the policy that have no effect."""


class NamePolicies(Message, frozen=True):
    """``policy.names``: look up policies by cookie (:func:`~.tables.policy_cookie`)."""

    cookies: tuple[int, ...]


class PoliciesNamed(Message, frozen=True):
    """Response to ``policy.names``: pairs of cookie and policy key, for the known cookies."""

    names: tuple[tuple[int, str], ...]


class NodeForecast(Message, frozen=True):
    """Predicted usage of the policy map on a node that a change affects."""

    node: NodeName
    entries: int
    """Entries after the change."""
    peak: int
    """Entries during the change, when the changed subjects' old and new entries coexist."""
    capacity: int
    name_states: int = 0
    """Number of states of the node's DNS name matcher (:mod:`cilia.model.dns.automaton`) after the
    change; 0 if the change does not affect the node's name patterns.
    """
    name_patterns: int = 0
    """Number of DNS name patterns after the change; 0 if the change does not affect them."""
    is_upper_bound: bool = False
    """The node has room and was not counted exactly, so ``entries`` and ``peak`` may be lower."""


class PoliciesChanged(Message, frozen=True):
    """Response to ``policy.apply``, ``sync``, ``delete`` and ``rollback``."""

    revision: Revision
    changes: tuple[PolicyChange, ...]
    forecast: tuple[NodeForecast, ...] = ()
    """In a dry run, the forecast for each affected node, fullest first."""


POLICY_APPLY = Call("policy", "apply", ApplyPolicies, PoliciesChanged, KUBERNETES)
POLICY_SYNC = Call("policy", "sync", SyncPolicies, PoliciesChanged)
POLICY_DELETE = Call("policy", "delete", DeletePolicies, PoliciesChanged, KUBERNETES)
POLICY_NAMES = Call("policy", "names", NamePolicies, PoliciesNamed, AGENTS)
