"""Sends imported Kubernetes objects to the components that store them.

Each request has a fencing token, so that a delayed request cannot overwrite a later change
(:mod:`cilia.contracts.origins`).
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any, Final, TypeVar

from cilia.contracts.calls import Call
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.kinds import kinds_of
from cilia.contracts.loadbalancer import LOADBALANCER_APPLY, LOADBALANCER_DELETE, ApplyServices
from cilia.contracts.messages import Message, ProblemCode, Revised
from cilia.contracts.origins import Fence
from cilia.contracts.policies import POLICY_APPLY, POLICY_DELETE, ApplyPolicies, NodeForecast, PoliciesChanged
from cilia.contracts.principals import Role
from cilia.manifests.errors import BadPolicy
from cilia.model.balancing import parse as balancing
from cilia.model.policy.language import parse as policy
from cilia.runtime.errors import NoResponders, Refused, Unavailable
from cilia.store.kvstore import Txn, put, unchanged
from services.kubernetes.imports.inventory import Inventory
from services.kubernetes.term import Term

R = TypeVar("R", Revised, PoliciesChanged)
RESPONSE_SECONDS: Final = 5.0
CHARACTERS_PER_SECOND: Final = 20_000
"""The assumed throughput of a busy component, by which a large request's timeout is extended."""
_TRANSIENT_CODES: Final = (ProblemCode.UNAVAILABLE, ProblemCode.BUSY, ProblemCode.FORBIDDEN)


@dataclass(frozen=True)
class StoringComponent:
    """A component that stores imported objects: its kinds, its parser and its two calls."""

    role: Role
    parse: Callable[[str], object]
    build_apply: Callable[..., Message]
    apply: Call[Any, Any]
    delete: Call[Any, Any]

    @cached_property
    def kinds(self) -> Collection[str]:
        """The kinds that it imports."""
        return [name for name, kind in kinds_of(self.role).items() if kind.is_imported or kind.feature]

    def why_invalid(self, text: str) -> str:
        """Return why an object is invalid, with field and value, or an empty string if it
        parses.
        """
        try:
            self.parse(text)
        except BadPolicy as error:
            return "; ".join(each.without_place for each in (error, *error.others[:2]))
        return ""


POLICY: Final = StoringComponent(
    Role.POLICY,
    partial(policy.parse_policies, allow_unenforced=True),
    partial(ApplyPolicies, allow_unenforced=True),  # rejecting a new policy would leave its pods open
    POLICY_APPLY,
    POLICY_DELETE,
)
LOADBALANCER: Final = StoringComponent(
    Role.LOADBALANCER,
    partial(balancing.parse_objects, is_imported=True),
    ApplyServices,
    LOADBALANCER_APPLY,
    LOADBALANCER_DELETE,
)
STORES: Final = (POLICY, LOADBALANCER)


class LeaderTermEnded(Unavailable):
    """The leader key in etcd no longer belongs to this replica's term."""

    def __init__(self, term: Revision) -> None:
        super().__init__("leadership", f"this replica is no longer the leader (its term {term} has ended)")


class Client:
    """Sends requests to one component, one at a time. Each waits until the inventory has its
    change.
    """

    def __init__(self, owner: StoringComponent, term: Term, *, keys: Keys, inventory: Inventory) -> None:
        self.owner = owner
        self.max_objects = term.etcd.limits.group.operations // 2 - 2
        """Maximum objects per request. A Service needs two keys, and a transaction has overhead."""
        self.max_characters = term.etcd.limits.group.size_bytes // 8
        self._term, self._keys, self._inventory = term, keys, inventory
        self._fence: Fence | None = None

    async def fence_and_sync(self) -> None:
        """Fence off requests that got no response, and wait until the inventory is up to date.

        Raises:
            LeaderTermEnded: Another replica leads, or etcd was restored.
            Unavailable: etcd does not respond.
        """
        if self._fence is not None:
            return
        term, keys = self._term, self._keys
        leads = unchanged(keys.leader(Role.KUBERNETES), term.revision)
        outcome = await term.etcd.txn(Txn([leads], [put(keys.fence(self.owner.role), b"")]))
        if not outcome.succeeded:
            raise LeaderTermEnded(term.revision)
        await self._inventory.reach_in_time(outcome.revision)
        self._fence = Fence(term.revision, Revision(outcome.revision))

    async def apply(self, texts: Sequence[str], **options: bool) -> None:
        """Store objects atomically. ``options`` are fields of the request.

        Raises:
            Refused: The objects were rejected, and none was stored.
            Unavailable: The outcome is unknown. Call :meth:`fence_and_sync` before the next
                request.
        """
        text = _as_list(texts)
        await self._request(
            self.owner.apply.decoded_as(Revised), partial(self.owner.build_apply, text, **options), _timeout_for(text)
        )

    async def dry_run_policy(self, text: str) -> Sequence[NodeForecast]:
        """Check a policy without storing it. Raises the same errors as :meth:`apply`."""
        request = partial(self.owner.build_apply, _as_list([text]), dry_run=True, allow_overflow=True)
        return (await self._request(POLICY_APPLY, request, _timeout_for(text))).forecast

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects atomically. Raises the same errors as :meth:`apply`."""
        call = self.owner.delete.decoded_as(Revised)
        await self._request(
            call, lambda **fields: call.request(tuple(keys), **fields), RESPONSE_SECONDS + len(keys) / 10
        )

    async def _request(self, call: Call[Any, R], request: Callable[..., Message], seconds: float) -> R:
        bus, role = self._term.bus, self.owner.role
        fence, self._fence = self._fence, None
        try:
            message = request(author=Role.KUBERNETES.value, fence=fence)
            response = await bus.call(call, message, timeout=seconds)
        except NoResponders:
            self._fence = fence
            raise
        except Refused as refused:
            if refused.problem.code in _TRANSIENT_CODES:
                raise Unavailable(role, refused.problem.message) from refused
            self._fence = fence
            raise
        if not (isinstance(message, ApplyPolicies) and message.dry_run):
            await self._inventory.reach_in_time(response.revision)
        self._fence = fence
        return response


def _as_list(texts: Sequence[str]) -> str:
    return f'{{"apiVersion":"v1","kind":"List","items":[{",".join(texts)}]}}'


def _timeout_for(text: str) -> float:
    return RESPONSE_SECONDS + len(text) / CHARACTERS_PER_SECOND
