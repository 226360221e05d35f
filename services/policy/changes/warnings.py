"""Finds the warnings that depend on other policies: on ClusterNetworkPolicies and DNS rules."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from cilia.contracts.policies import ChangeAction, PoliciesChanged
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.explain.tier_warnings import TierWarnings
from cilia.model.policy.language.cluster_policy import KCNP
from cilia.model.policy.language.name_warnings import dependent_specs, missing_dns_rules
from cilia.runtime.errors import Unavailable
from services.policy.resolution.informer import PolicyInformer

MAX_CHECKED: Final = 100
"""Maximum number of policies of one request that are compared with ClusterNetworkPolicies."""


async def check_tiers(
    informer: PolicyInformer, policies: Sequence[Policy], changed: PoliciesChanged, is_dry_run: bool
) -> dict[str, tuple[str, ...]]:
    """Return the warnings about the policies of a request, by key."""
    given = {each.key: each for each in policies}
    if not is_dry_run and any(key.startswith(KCNP) for key in given):  # the engine then knows the pods' addresses
        with suppress(Unavailable):  # the change is stored, so the request must not fail
            await informer.reach_in_time(changed.revision)
    deleted = {each.key: Policy(each.key, ()) for each in changed.changes if each.action is ChangeAction.DELETED}
    return await tier_warnings(informer, given, given | deleted)


async def tier_warnings(
    informer: PolicyInformer, keys: Collection[str], proposed: Mapping[str, Policy]
) -> dict[str, tuple[str, ...]]:
    """Return the warnings about some policies. ``proposed`` replaces the stored versions."""
    tiered = {key for key in (*informer.stored, *proposed) if key.startswith(KCNP)} if keys else ()
    if not tiered:
        return {}

    def find(key: str) -> Policy:
        return proposed.get(key) or informer.resolver.current().policy(key)

    def check(key: str) -> tuple[str, ...]:
        return warnings.check(informer.resolver.current(), find(key))

    warnings = await informer.turns.run(lambda: TierWarnings(map(find, sorted(tiered))))
    return {key: await informer.turns.run(partial(check, key)) for key in [*keys][:MAX_CHECKED]}


async def check_dns_rules(
    informer: PolicyInformer, policies: Sequence[Policy], changed: PoliciesChanged, is_dry_run: bool
) -> dict[str, str]:
    """Warn about the policies whose ``toFQDNs`` has no DNS rule in any policy, by key."""
    if not any(map(dependent_specs, policies)):
        return {}
    replaced = {each.key for each in changed.changes if each.action is not ChangeAction.UNCHANGED}
    if replaced and not is_dry_run:  # another replica may have stored the DNS rule just before
        with suppress(Unavailable):  # the change is stored, so the request must not fail
            await informer.reach_in_time(changed.revision)
    return await informer.turns.run(lambda: missing_dns_rules(policies, informer.resolver.current(), replaced))
