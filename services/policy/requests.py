"""Request handlers that apply, delete and explain policies, and wait for their enforcement."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from msgspec import structs

from cilia.bus.rpc.calls import Calls
from cilia.contracts.explanations import POLICY_EXPLAIN, Explained, ExplainFlow
from cilia.contracts.history import POLICY_BLAME, POLICY_HISTORY, POLICY_REVERT, POLICY_ROLLBACK, Blamed, Origin
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.policies import (
    POLICY_APPLY,
    POLICY_DELETE,
    POLICY_NAMES,
    POLICY_SYNC,
    ApplyPolicies,
    NamePolicies,
    PoliciesChanged,
    PoliciesNamed,
    SyncPolicies,
)
from cilia.contracts.realisation import POLICY_WAIT, Realised, WaitRealised
from cilia.contracts.tables import PolicyObject, policy_cookie
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.language.parse import decode_object
from cilia.runtime.errors import Refused
from cilia.store.replica.history import History, check_text
from services.policy.changes.authentication import check_encryption
from services.policy.changes.plan import object_key
from services.policy.changes.reading import ParsedPolicies
from services.policy.changes.store import Store
from services.policy.history.revisions import find_origin

Parse = Callable[[ApplyPolicies, Sequence[PolicyObject]], ParsedPolicies]
"""Parses a request's policies. Raises Refused, with field and value, for the first invalid one."""

Explain = Callable[[ExplainFlow], Awaitable[Explained]]
"""Explains why a flow is allowed or denied."""

CheckTogether = Callable[[Sequence[Policy], PoliciesChanged, bool], Awaitable[Mapping[str, str]]]
"""Takes a request's policies, its result, and whether it is a dry run. Returns, by key, a warning
that depends on the cluster's other policies.
"""
CheckTiers = Callable[[Sequence[Policy], PoliciesChanged, bool], Awaitable[Mapping[str, tuple[str, ...]]]]
"""See :func:`services.policy.changes.warnings.check_tiers`."""


@dataclass(frozen=True, slots=True)
class Requests:
    """The policy component's request handlers."""

    store: Store
    parse: Parse
    history: History
    wait: Callable[[WaitRealised], Awaitable[Realised]]
    explain: Explain
    verdict_keys: Callable[[], Collection[str]]
    """Returns the keys of all policies and Docker networks."""
    check_together: CheckTogether | None = None
    admit_layer7: Callable[[ParsedPolicies, bool], Awaitable[Mapping[str, tuple[str, ...]]]] | None = None
    """See :func:`services.policy.changes.layer7.admit_layer7`."""
    check_secrets: Callable[[Sequence[Policy]], Awaitable[Mapping[str, tuple[str, ...]]]] | None = None
    """Returns the warnings about missing secrets, by policy key."""
    check_tiers: CheckTiers | None = None

    @property
    def calls(self) -> Calls:
        """The calls, for :func:`cilia.bus.rpc.calls.serve`."""
        return {
            **POLICY_APPLY.handled_by(self.apply),
            **POLICY_SYNC.handled_by(self.sync),
            **POLICY_DELETE.handled_by(self.store.delete),
            **POLICY_HISTORY.handled_by(self.history.list),
            **POLICY_ROLLBACK.handled_by(self.store.rollback),
            **POLICY_REVERT.handled_by(self.store.revert),
            **POLICY_BLAME.handled_by(partial(blame, self.history, self.explain)),
            **POLICY_EXPLAIN.handled_by(self.explain),
            **POLICY_WAIT.handled_by(self.wait),
            **POLICY_NAMES.handled_by(self.names),
        }

    async def apply(self, request: ApplyPolicies) -> PoliciesChanged:
        """Store all policies of a request atomically, and respond once they are in etcd."""
        read = await self._read(request)
        changed = with_warnings(await self.store.apply(read.rows, request), read.warnings)
        changed = await self._check_together(read.policies, changed, request.dry_run)
        return with_unenforced(changed, read) if request.allow_unenforced else changed

    async def sync(self, request: SyncPolicies) -> PoliciesChanged:
        """Make an owner's stored policies match its files."""
        if not request.owner:
            raise Refused(Problem(ProblemCode.INVALID, "the owner must not be empty", "owner", ""))
        check_text("owner", request.owner)
        check_text("author", request.author)
        rows: dict[str, PolicyObject] = {}
        warnings: dict[str, tuple[str, ...]] = {}
        policies: list[Policy] = []
        for file in request.files:
            text = ApplyPolicies(
                file.text,
                file.name,
                request.namespace,
                author=request.author,
                allow_unenforced=request.allow_unenforced,
            )
            read = await self._read(text)
            warnings |= read.warnings
            policies += read.policies
            for row in read.rows:
                key = object_key(row)
                if key in rows:
                    reason = f"{file.name}: {key} is also defined in {rows[key].file}"
                    raise Refused(Problem(ProblemCode.INVALID, reason, "metadata.name", row.name))
                rows[key] = structs.replace(row, owner=request.owner, file=file.name)
        changed = with_warnings(await self.store.sync(request, rows), warnings)
        return await self._check_together(policies, changed, request.dry_run)

    async def _check_together(
        self, policies: Sequence[Policy], changed: PoliciesChanged, is_dry_run: bool
    ) -> PoliciesChanged:
        if self.check_secrets:
            changed = with_warnings(changed, await self.check_secrets(policies))
        if self.check_tiers:
            changed = with_warnings(changed, await self.check_tiers(policies, changed, is_dry_run))
        found = await self.check_together(policies, changed, is_dry_run) if self.check_together else {}
        return with_warnings(changed, {key: (text,) for key, text in found.items()})

    async def _read(self, request: ApplyPolicies) -> ParsedPolicies:
        """Parse and check policies. Parsing uses a thread, because 1 MB of YAML takes seconds."""
        edited = [self.store.known[key].row for key in request.based_on if key in self.store.known]
        read = await asyncio.to_thread(self.parse, request, edited)
        found = await check_encryption(self.store, read, is_forced=request.allow_unenforced)
        more = await self.admit_layer7(read, request.allow_unenforced) if self.admit_layer7 else {}
        warnings = {key: texts + found.get(key, ()) + more.get(key, ()) for key, texts in read.warnings.items()}
        return replace(read, warnings=warnings)

    async def names(self, request: NamePolicies) -> PoliciesNamed:
        """Return the policy key for each requested cookie."""
        requested = set(request.cookies)
        found = ((policy_cookie(key), key) for key in self.verdict_keys())
        return PoliciesNamed(tuple((cookie, key) for cookie, key in found if cookie in requested))


def with_warnings(changed: PoliciesChanged, warnings: Mapping[str, tuple[str, ...]]) -> PoliciesChanged:
    """Add to each change the warnings about its policy."""
    changes = tuple(
        structs.replace(change, warnings=change.warnings + warnings.get(change.key, ())) for change in changed.changes
    )
    return structs.replace(changed, changes=changes)


def with_unenforced(changed: PoliciesChanged, read: ParsedPolicies) -> PoliciesChanged:
    """Add to each change the policy's fields that have no effect yet."""
    paths = {
        object_key(row): read.unenforced.get(object_key(row), ()) + decode_object(row).unenforced for row in read.rows
    }
    changes = tuple(structs.replace(change, unenforced=paths.get(change.key, ())) for change in changed.changes)
    return structs.replace(changed, changes=changes)


async def blame(
    history: History, explain: Callable[[ExplainFlow], Awaitable[Explained]], request: ExplainFlow
) -> Blamed:
    """Handle ``policy.blame``: explain a flow, and find the last change of each deciding rule."""
    explained = await explain(request)
    rows = await history.read()
    origins = (Origin(policy, rule, find_origin(rows, policy, rule)) for policy, rule in explained.deciding)
    return Blamed(explained, tuple(origins))
