"""Switches east between the two forms of resolved policy, and checks the form."""

from cilia.contracts.tables import RESOLVED
from laboratory.balancing.control import Services
from laboratory.wait import block_until
from tests.chaos.journal import Violation
from tests.cluster.prometheus import scrape
from tests.soak.faults import ALL_UPDATES, delaying_updates
from tests.soak.site import HEALING_SECONDS

POLICY = "service/policy-1"


def is_shared(site):
    return bool(scrape(site.east, "policy")["cilia_policy_shared_form"].samples[0].value)


def use_form(site, *, shared):
    """Restart the policy component with another threshold, unless it has the right one."""
    settings = {} if shared else {"shared-form-identities": "2000"}
    if site.settings.get(POLICY, {}) != settings:
        site.journal.note(f"  switching to the {'shared' if shared else 'flat'} form")
        site.settings[POLICY] = settings
        with delaying_updates(site, *ALL_UPDATES):
            site.restart(POLICY)
    block_until(lambda: is_shared(site) == shared, poll_seconds=0.5)


def switch_form(site, turn):
    """Read resolved policy as an older program does, which brings the flat form for 10 s."""
    shard = str(site.pods["api"].endpoint.identity)
    turn.begin_change()
    with delaying_updates(site, *ALL_UPDATES):
        Services(site.east).run(lambda session: session.read(RESOLVED, HEALING_SECONDS, shards=[shard]))
        if is_shared(site):
            raise Violation("an older program has read resolved policy, which still has the shared form")
        site.journal.note("  resolved policy has the flat form")
        block_until(lambda: is_shared(site) == turn.round.shares_rules, poll_seconds=0.5)
