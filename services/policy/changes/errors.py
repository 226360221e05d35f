"""Errors with which the policy component rejects a request to apply or delete policies.

A rejected request changes nothing. All of these errors are subclasses of ``Refused``:

- ``TooManyPolicies``, ``ChangeTooLarge``: the request is too large for one etcd transaction.
- ``TooManyStored``: the cluster would exceed its maximum number of policies.
- ``TooManyEntries``: a node's BPF policy map would overflow.
- ``TooManyNames``: the DNS name patterns are too many or too complex for a node to match.
- ``TooManyHttpRules``: the HTTP and TLS rules are too large, or need too many Envoy listeners.
- ``NoSuchPolicies``: the request deletes a policy that does not exist.
- ``OwnedByOthers``: a policy is managed by another owner, such as Kubernetes.
- ``ConcurrentChange``: a policy has changed since the client read it.
- ``PoliciesContended``: concurrent requests kept changing the same policies.
"""

from collections.abc import Sequence
from typing import Final

from cilia.contracts.ids import Identity
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.policies import NodeForecast
from cilia.contracts.tables import PolicyObject
from cilia.runtime.errors import Refused
from cilia.store.kvstore import TransactionTooLarge

MAX_POLICIES: Final = 50_000
"""Maximum number of policies in a cluster. Kubernetes and watched directories may exceed it."""
ATTEMPTS: Final = 40
"""Maximum number of transactions for one change, which takes a few seconds. Only other replicas
cause conflicts, because each replica serialises its own requests.
"""


class TooManyPolicies(Refused):
    """A request has more policies than fit into one etcd transaction."""

    def __init__(self, count: int, limit: int) -> None:
        text = (
            f"cannot change {count:,} policies in one request; an etcd transaction allows at most {limit:,} "
            "(max-txn-ops), so split the request"
        )
        super().__init__(Problem(ProblemCode.INVALID, text, field="text", value=str(count)))


class TooManyStored(Refused):
    """The cluster would exceed its policy limit, which lets every agent keep all policy names."""

    def __init__(self, count: int) -> None:
        text = f"there would be {count:,} policies; the limit per cluster is {MAX_POLICIES:,}, and no namespace may use it up"
        super().__init__(Problem(ProblemCode.EXHAUSTED, text, field="text", value=str(count)))


class ChangeTooLarge(Refused):
    """A change is too large for one transaction, including its old and new documents for the
    history.
    """

    def __init__(self, count: int, error: TransactionTooLarge) -> None:
        text = f"a change of {count:,} policies needs {error}; nothing was changed, so split it into smaller changes"
        super().__init__(Problem(ProblemCode.INVALID, text, field="text", value=str(count)))


class NoSuchPolicies(Refused):
    """A request deletes a policy that does not exist."""

    def __init__(self, keys: Sequence[str]) -> None:
        text = f"there is no policy {', '.join(keys)}; nothing was deleted"
        super().__init__(Problem(ProblemCode.NOT_FOUND, text, field="keys", value=keys[0]))


class OwnedByOthers(Refused):
    """A sync includes a policy that belongs to another owner, or was applied without an owner."""

    def __init__(self, key: str, row: PolicyObject) -> None:
        whose = f"is owned by {row.owner}" if row.owner else f"was applied by {row.author or 'an unknown author'}"
        text = f"{key} {whose}; delete it first, or use --adopt if it has no owner"
        super().__init__(Problem(ProblemCode.CONFLICT, text, field="metadata.name", value=row.name))


class ConcurrentChange(Refused):
    """A policy was changed or deleted after the client read it."""

    def __init__(self, key: str) -> None:
        text = f"{key} was changed by another request in the meantime; nothing was stored"
        super().__init__(Problem(ProblemCode.CONFLICT, text, field="based_on", value=key))


class PoliciesContended(Refused):
    """Every attempt to store a change conflicted with another change of the same policies."""

    def __init__(self) -> None:
        text = f"the change conflicted with other changes of the same policies {ATTEMPTS} times; try again"
        super().__init__(Problem(ProblemCode.BUSY, text))


class TooManyHttpRules(Refused):
    """The HTTP and TLS rules of a change are too large, or need too many listeners."""

    def __init__(self, policy: str, reason: str) -> None:
        super().__init__(Problem(ProblemCode.EXHAUSTED, f"{policy}: {reason}", field=policy))


class TooManyEntries(Refused):
    """A change doesn't fit the policy map of a node. The subject None is the node itself."""

    def __init__(self, policy: str, subject: Identity | None, entries: int, node: NodeForecast) -> None:
        user = "the host firewall" if subject is None else f"identity {subject}"
        text = (
            f"{policy}: {user} needs {entries:,} policy map entries; {node.node} would need "
            f"{node.peak:,} during the update and {node.entries:,} afterwards, but its map holds {node.capacity:,}"
        )
        super().__init__(Problem(ProblemCode.EXHAUSTED, text, field=policy, value=str(entries)))
