"""Warns about applied policies whose ``toFQDNs`` has no DNS rule in any policy of the cluster."""

from collections.abc import Sequence
from contextlib import suppress

from cilia.contracts.policies import ChangeAction, PoliciesChanged
from cilia.model.policy.engine.rules import Policy
from cilia.model.policy.language.name_warnings import dependent_specs, missing_dns_rules
from cilia.runtime.errors import Unavailable
from services.policy.resolution.informer import PolicyInformer


async def check_dns_rules(
    informer: PolicyInformer, policies: Sequence[Policy], changed: PoliciesChanged, is_dry_run: bool
) -> dict[str, str]:
    """Return the warnings about the policies of a request, by key."""
    if not any(map(dependent_specs, policies)):
        return {}
    replaced = {each.key for each in changed.changes if each.action is not ChangeAction.UNCHANGED}
    if replaced and not is_dry_run:  # another replica may have stored the DNS rule just before
        with suppress(Unavailable):  # the change is stored, so the request must not fail
            await informer.reach_in_time(changed.revision)
    return await informer.turns.run(lambda: missing_dns_rules(policies, informer.resolver.current(), replaced))
