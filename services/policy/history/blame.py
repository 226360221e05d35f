"""Finds the revision that last changed each of the rules that decide a flow."""

from collections.abc import Awaitable, Callable

from cilia.contracts.explanations import Explained, ExplainFlow
from cilia.contracts.history import Blamed, Origin
from cilia.store.replica.history import History
from services.policy.history.revisions import find_origin


async def blame(
    history: History, explain: Callable[[ExplainFlow], Awaitable[Explained]], request: ExplainFlow
) -> Blamed:
    """Handle ``policy.blame``: explain a flow, and find the last change of each deciding rule."""
    explained = await explain(request)
    rows = await history.read()
    origins = (Origin(policy, rule, find_origin(rows, policy, rule)) for policy, rule in explained.deciding)
    return Blamed(explained, tuple(origins))
