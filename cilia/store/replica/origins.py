"""Prevents objects applied with ``cilia`` and objects from Kubernetes from replacing each other.

It also rejects delayed writes from a previous leader of the kubernetes component. See
:mod:`cilia.contracts.origins`.
"""

from cilia.contracts.keys import Keys
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.origins import Fence, is_imported
from cilia.contracts.principals import Role
from cilia.runtime.errors import Refused
from cilia.store.kvstore import Compare, Etcd, Txn, unchanged


class OtherOrigin(Refused):
    """A user tried to change a Kubernetes object, or the reverse. ``author`` stored the object."""

    def __init__(self, key: str, author: str) -> None:
        if is_imported(author):
            text = f"{key} comes from Kubernetes; change or delete it with kubectl"
        else:
            text = f"{key} was applied by {author or 'a user'} with cilia, not kubectl; delete it with cilia first"
        super().__init__(Problem(ProblemCode.CONFLICT, text, "metadata.name", key.rpartition("/")[2]))


class Fenced(Refused):
    """A change claims to come from Kubernetes, but is not the current leader's latest request."""

    def __init__(self, fence: Fence | None) -> None:
        text = f"the author {Role.KUBERNETES} is reserved for the latest request of the kubernetes component's leader"
        super().__init__(Problem(ProblemCode.FORBIDDEN, text, "fence", f"{fence.term}.{fence.token}" if fence else ""))


def fence_conditions(keys: Keys, owner: Role, author: str, fence: Fence | None) -> list[Compare]:
    """Return the etcd conditions that fence a change from Kubernetes. A user's change has none.

    Raises:
        Fenced: The author is the kubernetes component, but the request has no valid fence.
    """
    if not is_imported(author):
        return []
    if fence is None or min(fence.term, fence.token) <= 0:  # revision 0 would match a missing key
        raise Fenced(fence)
    return [unchanged(keys.leader(Role.KUBERNETES), fence.term), unchanged(keys.fence(owner), fence.token)]


async def require_fence(etcd: Etcd, conditions: list[Compare], fence: Fence | None) -> None:
    """Check that the fence is still valid before a failed transaction is retried.

    Raises:
        Fenced: The fence is no longer valid.
    """
    if conditions and not (await etcd.txn(Txn(conditions, ()))).succeeded:
        raise Fenced(fence)
