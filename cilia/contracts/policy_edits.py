"""Messages of the ``policy.edits`` API, which summarises recent policy changes.

Hubble's agent events use the summaries to name the changed policies.
"""

from typing import Final

from cilia.contracts.calls import AGENTS, OBSERVERS, Call
from cilia.contracts.messages import Message

MAX_EDITS: Final = 4096
"""Number of edits that the policy component keeps."""
MAX_IDENTITIES: Final = 64
"""Maximum length of a list of identities in an edit or an agent event."""


class PolicyEdit(Message, frozen=True, omit_defaults=True):
    """The creation, update or deletion of one policy."""

    revision: int
    key: str
    rules: int
    """Number of rules in Cilium's sense: ``spec`` is one, and so is each item of ``specs``."""
    labels: tuple[str, ...] = ()
    """The ``labels`` of those rules, as ``source:key=value``."""
    is_deleted: bool = False
    identities: tuple[int, ...] | None = None
    """Identities whose resolved policy the revision changed; None if unknown or too many."""


class ListEdits(Message, frozen=True):
    """``policy.edits``: list a page of the latest policy changes, sorted by revision and key."""

    after: tuple[int, str] = (0, "")
    """Revision and key of the last edit that the caller has."""
    at_least: int = 0
    """Revision that the replica must have resolved before it responds."""


class EditsListed(Message, frozen=True):
    """Response to ``policy.edits``."""

    edits: tuple[PolicyEdit, ...]
    has_more: bool
    revision: int
    """Revision up to which the replica has recorded edits."""


POLICY_EDITS = Call("policy", "edits", ListEdits, EditsListed, AGENTS | OBSERVERS)
