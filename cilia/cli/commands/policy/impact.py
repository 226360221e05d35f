"""Warns in a dry run about the recorded flows that a policy change would cut."""

from collections.abc import Sequence
from typing import Final

from cilia.cli.commands.output import warn
from cilia.cli.commands.policy.recorded import read_recorded, with_live_state
from cilia.cli.commands.session import try_lookup
from cilia.client.formatting import count
from cilia.client.session import Session
from cilia.contracts.flows import RECORDER_FLOWS, ListFlows
from cilia.contracts.policies import ChangeAction, PolicyChange
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.observed.comparison import PARTLY_DENIED, FlowChange, PolicyDiff
from cilia.model.policy.observed.record import BadFlows
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.text.lists import join_few

_SUBJECT: Final = "the recorded flows that the change affects"


async def find_cuts(session: Session, changes: Sequence[PolicyChange]) -> list[str]:
    """Return a warning about the flows that a change denies, and one about those that it resets."""
    changes = [each for each in changes if each.action is not ChangeAction.UNCHANGED]
    page = await try_lookup(_SUBJECT, session.call(RECORDER_FLOWS, ListFlows(limit=1))) if changes else None
    if page is None or not (page.flows or page.next):
        return []
    try:
        found = await _compare(session, changes)
    except (BadFlows, Refused, Unavailable) as error:
        warn(f"failed to look up {_SUBJECT}: {error}")
        return []
    uncertain = (
        [] if found.is_audited else [each for each in found.uncertain if each.uncertainty.startswith(PARTLY_DENIED)]
    )
    effects = {
        "deny": () if found.is_audited else found.newly_denied,
        "reset the open connections of": found.reset,
        "deny some node addresses in": uncertain,
    }
    return [f"the change would {effect} {_describe(flows)}" for effect, flows in effects.items() if flows]


async def _compare(session: Session, changes: Sequence[PolicyChange]) -> PolicyDiff:
    puts = []
    for change in (each for each in changes if each.after):
        kind, namespace, name = change.key.split("/", 2)
        puts.append(load_policy(PolicyObject(kind, namespace, name, change.after)))
    recorded = await read_recorded(session, quietly=True)
    policies = [*recorded.enforced.values(), *(each.policy for each in puts)]
    recorded = await with_live_state(session, recorded, policies)
    return recorded.compare(puts, [each.key for each in changes if each.action is ChangeAction.DELETED])


def _describe(flows: Sequence[FlowChange]) -> str:
    names = dict.fromkeys(f"{each.source} -> {each.destination} {each.port}/{each.protocol}" for each in flows)
    return f"{count(len(flows), 'recorded flow')}: {join_few(names)}; 'cilia policy diff' has the details"
