"""Finds the revision that last changed each of the rules that decide a flow."""

from collections.abc import Awaitable, Callable

from cilia.contracts.explanations import Explained, ExplainFlow
from cilia.contracts.history import Blamed, Origin
from cilia.replica.history import History
from services.policy.history.revisions import find_origin


async def blame(
    history: History, explain: Callable[[ExplainFlow], Awaitable[Explained]], request: ExplainFlow
) -> Blamed:
    """Handle ``policy.blame``: explain a flow, and find the last change of each deciding rule."""
    explained = await explain(request)
    rows = await history.read()
    deciding = [
        (policy, rule)
        for side in (explained.egress, explained.ingress)
        for policy, rule in (
            *((path.policy, path.rule) for path in side.rules),
            *((key, "") for key in side.isolated_by),
        )
    ]
    origins = (Origin(policy, rule, find_origin(rows, policy, rule)) for policy, rule in dict.fromkeys(deciding))
    return Blamed(explained, tuple(origins))
