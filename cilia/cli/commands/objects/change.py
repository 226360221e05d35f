"""Changes the objects of several components together, for ``cilia apply`` and ``cilia delete``.

The components share no transaction, so all validate their objects before any stores them. Policies
are applied first and deleted last, so that a failure never leaves a Service without its policies.
"""

import argparse
from collections.abc import Mapping
from typing import Any

from msgspec import Struct

from cilia.cli.commands.objects.stores import STORES, Send
from cilia.cli.commands.policy.changes import ChangeReport, is_dry_run, print_rollout
from cilia.cli.commands.service.changes import ServicesReport
from cilia.client.problems import describe_problem
from cilia.client.session import Session
from cilia.contracts.kinds import OWNERS
from cilia.contracts.policies import PolicyChange
from cilia.runtime.errors import Failure, Refused, Unavailable


class ObjectsReport(Struct, frozen=True):
    """Result of a change whose input has Services or related objects."""

    changes: tuple[PolicyChange, ...]
    warnings: tuple[str, ...]
    dry_run: bool
    policies: ChangeReport | None
    services: ServicesReport | None


class PartlyChanged(Failure):
    """One component stored its part, and another failed or did not respond."""

    def __init__(self, done: str, error: Refused | Unavailable, advice: str) -> None:
        reason = describe_problem(error.problem) if isinstance(error, Refused) else error
        super().__init__(f"{done}, but the request for the other objects failed: {reason}; {advice}")


async def change_objects(arguments: argparse.Namespace, session: Session, changes: Mapping[str, Send[Any]]) -> int:
    """Send each owner its change, and report the results. Returns the exit code."""
    results = await _store_objects(arguments, changes)
    parts: dict[str, Any] = {}
    for owner, store in STORES.items():
        parts[store.field] = await store.follow(arguments, session, results[owner]) if owner in results else None
    reports = [*filter(None, parts.values())]
    realisations = [each.realisation for each in reports if each.realisation]
    if arguments.output.is_data:
        steps = tuple(change for each in reports for change in each.changes)
        warnings = tuple(text for each in reports for text in each.warnings)
        arguments.output.data(ObjectsReport(steps, warnings, is_dry_run(arguments), **parts))
    else:
        for each in realisations:
            await print_rollout(session, each)
    return 0 if all(each.complete for each in realisations) else 3


async def _store_objects(arguments: argparse.Namespace, changes: Mapping[str, Send[Any]]) -> dict[str, Any]:
    is_deletion = arguments.noun == "delete"
    owners = sorted(changes, key=OWNERS.index, reverse=is_deletion)
    if is_dry_run(arguments):
        return {owner: await changes[owner](True) for owner in owners}
    for owner in owners if len(owners) > 1 and not is_deletion else ():  # preparing a deletion has checked it
        await changes[owner](True)
    results, done = {}, list[str]()
    action, option = ("deleted", " with --ignore-not-found") if is_deletion else ("stored", "")
    for owner in owners:
        try:
            results[owner] = await changes[owner](False)
        except (Refused, Unavailable) as error:
            if not done:
                raise
            raise PartlyChanged(" and ".join(done), error, f"repeat the command{option}") from error
        done.append(f"the {STORES[owner].contents} were {action} in revision {results[owner].revision}")
    return results
