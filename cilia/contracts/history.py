"""The stored history of policy changes, and the API requests and responses that use it."""

from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.explanations import Explained, ExplainFlow
from cilia.contracts.ids import Revision
from cilia.contracts.messages import Message
from cilia.contracts.policies import ChangeOfPolicies, PoliciesChanged


class PolicyStep(Message, frozen=True):
    """The change that a revision made to one policy."""

    key: str
    before: str
    """JSON document before the change; empty if the policy was created."""
    after: str
    """JSON document after the change; empty if the policy was deleted."""


class PolicyRevision(Message, frozen=True):
    """One change of policies, stored in etcd. Its number is the etcd revision that wrote it."""

    author: str
    applied_ns: int
    """Unix time in ns."""
    cause: str
    """The operation, such as ``apply``, ``promote``, ``mode never``, ``rollback to <revision>``."""
    steps: tuple[PolicyStep, ...]
    message: str = ""
    """The author's description of the change."""


class HistoryRow(Message, frozen=True):
    """A revision with its number."""

    revision: Revision
    change: PolicyRevision


class HistoryQuery(Message, frozen=True):
    """``policy.history``: list revisions, newest first."""

    key: str = ""
    """List only revisions that changed this policy, ``[kind/]namespace/name``; empty means all."""
    revision: Revision = Revision(0)
    """List only this revision; 0 means all."""
    limit: int = 20
    brief: bool = False
    """Omit the documents. Many revisions of a large directory exceed the bus's message size."""


class PolicyHistory(Message, frozen=True):
    """Response to ``policy.history``."""

    rows: tuple[HistoryRow, ...]
    oldest: Revision
    """Oldest revision that is still stored; 0 if there is none."""


class RollbackPolicies(ChangeOfPolicies, frozen=True):
    """``policy.rollback``: restore all policies to their state at a revision, atomically."""

    revision: Revision
    author: str = ""
    dry_run: bool = False


class RevertPolicies(ChangeOfPolicies, frozen=True):
    """``policy.revert``: undo one revision, atomically.

    Fails with ``conflict`` if one of its policies has changed again since that revision.
    """

    revision: Revision
    author: str = ""


class Origin(Message, frozen=True):
    """The revision that gave a rule, or a whole policy, its current text."""

    policy: str
    rule: str
    """Path of the rule; empty for the whole policy."""
    row: HistoryRow | None
    """The revision; None if it is older than the stored history."""


class Blamed(Message, frozen=True):
    """Response to ``policy.blame``: a flow's explanation, and the origins of its rules."""

    explained: Explained
    origins: tuple[Origin, ...]


POLICY_HISTORY = Call("policy", "history", HistoryQuery, PolicyHistory, OBSERVERS)
LOADBALANCER_HISTORY = Call("loadbalancer", "history", HistoryQuery, PolicyHistory, OBSERVERS)
POLICY_ROLLBACK = Call("policy", "rollback", RollbackPolicies, PoliciesChanged)
POLICY_REVERT = Call("policy", "revert", RevertPolicies, PoliciesChanged)
POLICY_BLAME = Call("policy", "blame", ExplainFlow, Blamed, OBSERVERS)
"""Get the revisions and authors of the rules that decide a flow."""
