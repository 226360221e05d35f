"""Reads the encryption status, and waits until all nodes have applied an encryption change.

The status comes from the leader of the ipam component, which coordinates these changes.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from cilia.cli.commands.output import disable_slow_hints, hint_if_slow, inform
from cilia.client.encryption import describe_plan, list_stragglers, poll_status
from cilia.client.session import Session
from cilia.contracts.encryption import EncryptionStatus, Phase, Plan, Step, Straggler
from cilia.runtime.errors import Failure, NoResponders, Unavailable
from cilia.runtime.text.lists import MAX_NAMES

POLL_SECONDS: Final = 0.1
ELECTION_SECONDS: Final = 6.0
"""Time in which ipam elects a new leader, and that leader reads the stored plan."""
REPORT_SECONDS: Final = 5.0
"""Time after which a step's stragglers are named, and the least time between two such lines."""
BLOCKED_SECONDS: Final = 15.0
"""Time for which probes must keep failing. It covers two of WireGuard's handshake retries."""


class PlanSuperseded(Failure):
    """The plan got a different target during the wait."""

    def __init__(self, plan: Plan) -> None:
        super().__init__(
            "another 'cilia encrypt' command or the ipam component's configuration replaced this change; "
            f"encryption: {describe_plan(plan)}"
        )


class ChangeTimedOut(Failure):
    """The change did not finish within the timeout."""

    exit_code = 3

    def __init__(self, status: EncryptionStatus, seconds: float) -> None:
        lines = [
            f"the encryption change did not finish within {seconds:g} s; {describe_plan(status.plan)}",
            *status.warnings,
        ]
        if status.stragglers:
            lines += (
                f"Waiting for {list_stragglers(status)}.",
                "Fix the cause, remove a lost node with 'cilia node delete NAME', or run 'cilia encrypt skip NAME'. "
                "A skipped node loses connectivity until it catches up.",
            )
        super().__init__("\n".join((*lines, "The change continues; 'cilia encrypt status' shows its progress.")))


class ChangeBlocked(Failure):
    """Probes show that the change would cut traffic."""

    exit_code = ChangeTimedOut.exit_code

    def __init__(self, blocked: Sequence[Straggler]) -> None:
        lines = (
            "the encryption change would cut traffic between nodes, so that traffic keeps its current path.",
            *(f"{each.name}: {each.reason}" for each in blocked[:MAX_NAMES]),
            "The change continues as soon as the probes pass; 'cilia encrypt status' shows its progress.",
        )
        super().__init__("\n".join(lines))


async def fetch_status(session: Session) -> EncryptionStatus:
    """Return the leader's status, retrying for as long as an election may take.

    Raises:
        Refused, Unavailable: The call is not permitted, or no leader responds.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + ELECTION_SECONDS
    with hint_if_slow("waiting for the ipam component's leader"):
        while isinstance(response := await poll_status(session), Failure):
            if clock() >= deadline:
                break
            await asyncio.sleep(POLL_SECONDS)
    if isinstance(response, NoResponders):
        raise Unavailable("ipam", "the component has no leader; see 'cilia status'")
    if isinstance(response, Failure):
        raise response
    return response


async def wait_for_plan(session: Session, target: Step, seconds: float) -> EncryptionStatus:
    """Print the plan's steps until the nodes have acknowledged ``target``.

    Raises:
        ChangeBlocked: Probes along the new path keep failing.
        ChangeTimedOut, Unavailable: The time is up.
        PlanSuperseded: The plan has a different target.
    """
    disable_slow_hints()
    clock = asyncio.get_running_loop().time
    started = reported = unblocked = clock()
    shown_step = shown_stragglers = ""
    while True:
        response = await poll_status(session)
        if isinstance(response, Failure):
            step, stragglers = "waiting for the ipam component's leader", ""
        elif not _is_target_reached(response.plan.target, target):
            raise PlanSuperseded(response.plan)
        elif response.plan.is_settled:
            return response
        elif shown_step and response.plan.step == response.plan.previous and not response.stragglers:
            step, stragglers = shown_step, ""  # the next step is about to begin
        else:
            step, stragglers = describe_plan(response.plan), list_stragglers(response)
        if step != shown_step:
            inform(step)
            shown_step, shown_stragglers, reported = step, "", clock()
        elif stragglers not in ("", shown_stragglers) and clock() - reported >= REPORT_SECONDS:
            inform(f"  waiting for {stragglers}")
            shown_stragglers, reported = stragglers, clock()
        blocked = [] if isinstance(response, Failure) else [each for each in response.stragglers if each.is_blocked]
        if not blocked:
            unblocked = clock()
        elif clock() >= min(unblocked + BLOCKED_SECONDS, started + seconds):
            raise ChangeBlocked(blocked)
        if clock() - started >= seconds:
            if isinstance(response, Failure):
                raise Unavailable(
                    "ipam", "no leader responds; the encryption change is stored, and the next leader continues it"
                )
            raise ChangeTimedOut(response, seconds)
        await asyncio.sleep(POLL_SECONDS)


def _is_target_reached(actual: Step, wanted: Step) -> bool:
    """Return True if ``actual`` is the wanted target, possibly after further rotations."""
    return actual.phase is wanted.phase and (wanted.phase is Phase.OFF or actual.key_step >= wanted.key_step)
