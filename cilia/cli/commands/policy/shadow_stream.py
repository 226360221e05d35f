"""Corrects the verdicts of ``cilia policy shadow --follow`` with the state of the cluster.

The recorder evaluates only the rules. It knows neither audit mode, nor encryption, nor the
addresses of pods.
"""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from copy import copy
from typing import Final

from msgspec.structs import replace

from cilia.cli.commands.observe.record import add_addresses
from cilia.cli.commands.output import TerminalReporter, inform, warn
from cilia.cli.commands.policy.recorded import with_live_state, with_policies
from cilia.client.session import Session
from cilia.contracts.flows import PolicyVerdict, ShadowVerdict, ShadowVerdicts
from cilia.contracts.tables import POLICIES
from cilia.model.policy.observed.evaluator import FlowEvaluator, is_audited
from cilia.model.policy.observed.families import ONE_FAMILY, as_observed, choose_family
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.errors import Refused, Unavailable

MAX_PENDING: Final = 10_000
PAUSE_FACTOR: Final = 4
"""The pause after a batch, as a multiple of its duration. It limits the load on the cluster."""
MAX_PAUSE_SECONDS: Final = 5.0


class _OnceReporter(TerminalReporter):
    """Prints each message once, although every batch repeats the lookups."""

    def __init__(self) -> None:
        self._printed: set[str] = set()

    def inform(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            inform(text)

    def warn(self, text: str) -> None:
        self.inform(f"warning: {text}")


async def stream_verdicts(session: Session, key: str) -> AsyncGenerator[ShadowVerdict, None]:
    """Yield the verdicts of the shadow policy ``key``, or of all shadow policies if it is empty."""
    pending, now, quiet = (
        asyncio.Queue[ShadowVerdict | None](MAX_PENDING),
        asyncio.get_running_loop().time,
        copy(session),
    )
    quiet.reporter = _OnceReporter()

    async def receive() -> None:
        async for report in session.listen(session.bus.subjects.shadow(), ShadowVerdicts):
            for each in report.verdicts:
                if not key or key in each.policies:
                    await pending.put(each)

    receiving = asyncio.create_task(receive())
    receiving.add_done_callback(lambda _: None if pending.full() else pending.put_nowait(None))
    try:
        while not receiving.done() and (first := await pending.get()):
            batch, began = [first, *filter(None, (pending.get_nowait() for _ in range(pending.qsize())))], now()
            try:
                batch = await _correct(quiet, batch)
            except (Refused, Unavailable) as error:
                warn(f"failed to read the state of the cluster, so these verdicts follow only the rules: {error}")
            for each in batch:
                yield each
            await asyncio.sleep(min(PAUSE_FACTOR * (now() - began), MAX_PAUSE_SECONDS))
        await receiving
    finally:
        receiving.cancel()
        await asyncio.gather(receiving, return_exceptions=True)


async def _correct(session: Session, batch: Sequence[ShadowVerdict]) -> list[ShadowVerdict]:
    """Replace the verdicts that the cluster's state changes. The others stay as they arrived."""
    rows = await session.read(POLICIES)
    if not any(load_policy(row).policy.shadow for row in rows.values()):  # promoted or deleted meanwhile
        return [*batch]
    flows = await add_addresses(session, [each.flow for each in batch])
    recorded = await with_policies(session, flows, rows, quietly=True)
    sets = recorded.enforced.values(), (recorded.enforced | recorded.shadows).values()
    live = await with_live_state(session, recorded, sets[1])
    by_rules = [FlowEvaluator(each, live.options, live.services()) for each in sets]
    exact = [live.evaluator(each, audit=live.audit, pods=live.audited_pods()) for each in sets]
    corrected = []
    for verdict, flow in zip(batch, flows, strict=True):
        reported, _ = choose_family(as_observed(verdict.flow), *by_rules)
        variant, note = choose_family(as_observed(flow), *exact)
        old, new = (each.evaluate_recorded(reported).allowed for each in by_rules)
        now, then = (each.evaluate_recorded(variant) for each in exact)
        allowed = verdict.allowed if now.allowed == old else now.allowed
        would_be = verdict.would_be if then.allowed == new else then.allowed
        found = replace(verdict, allowed=allowed, would_be=would_be, is_audited=would_be and is_audited(then))
        if note or ONE_FAMILY in found.uncertainty:
            found = replace(found, uncertainty=note)
        if allowed and flow.verdict is PolicyVerdict.DENIED:
            doubt = "the node denied it although the rules allow it; see 'cilia policy explain'"
            found = replace(found, allowed=False, uncertainty=doubt if would_be else found.uncertainty)
        corrected.append(found)
    return corrected
