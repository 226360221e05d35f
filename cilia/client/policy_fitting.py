"""Finds the most faithful version of a refused policy that the cluster accepts, by dry runs.

The search starts from the smallest version, which only isolates and denies, and restores rules in
halves. A node on which even that version does not fit is full for other reasons. It does not keep
the policy from the other nodes, and reports the overflow itself.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple

from cilia.contracts.policies import NodeForecast
from cilia.manifests.documents import Value
from cilia.manifests.errors import BadPolicy
from cilia.manifests.objects import write_json
from cilia.model.policy.language.left_out import REDUCED_FROM, read_annotation
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.reduction.outline import Outline, digest_of, outline_of
from cilia.model.policy.reduction.rules import FORM_COUNT, Form
from cilia.runtime.errors import Refused

_MAX_DRY_RUNS: Final = 24
"""Maximum number of dry runs for one step of the search."""

DryRun = Callable[[str], Awaitable[Sequence[NodeForecast]]]
"""Checks a document with ``allow_overflow`` and ``allow_unenforced``. May raise Refused."""


class FitResult(NamedTuple):
    """The result of a search."""

    documents: tuple[str, ...] = ()
    """The document to store, and then a fallback. Empty if the stored state should stay."""
    best: str = ""
    """The document that a cluster with enough space would accept; empty if there is none."""


def canonical(source: Value, namespace: str) -> str:
    """Return the document of a valid object, or the empty string."""
    with suppress(BadPolicy):
        return parse_policies(write_json(source), namespace=namespace, allow_unenforced=True)[0].document
    return ""


async def find_fit(key: str, source: Value, stored: str, dry_run: DryRun) -> FitResult:
    """Return what to store for an object.

    Args:
        stored: The current document under this key, if any. If it was reduced from the same source,
            only the best version may replace it. Another search could alternate between results,
            because old and new entries must fit together.
    """
    is_current = read_annotation(stored, REDUCED_FROM) == digest_of(source)
    outline = await asyncio.to_thread(outline_of, key, source, has_previous=bool(stored) and not is_current)
    whole = await asyncio.to_thread(canonical, source, key.split("/")[1] or "default")
    if outline is None:
        return FitResult(best=whole)
    search = _Search(outline, dry_run, [forms[-1] for forms in outline.rules])
    best = whole or outline.write([forms[0] for forms in outline.rules])
    if best == stored:
        return FitResult((best,), best)
    cause = await search.problem_of(best)
    goal = "" if await asyncio.to_thread(_parse_problem, best) else best
    if is_current:
        return FitResult((stored,) if cause else (best, stored), goal)
    search.cause = f"the whole policy is refused: {cause or 'it cannot be stored'}"
    smallest = outline.write(search.chosen, search.cause)
    if cause and await search.problem_of(smallest, is_smallest=True):
        return FitResult(best=goal)
    if not cause or (search.full and not await search.problem_of(best)):
        return FitResult((best, smallest), goal)
    return FitResult((await search.restore_rules(), smallest), goal)


def _parse_problem(document: str) -> str:
    try:
        parse_policies(document, allow_unenforced=True)
    except BadPolicy as error:
        return error.reason
    return ""


@dataclass(slots=True)
class _Search:
    outline: Outline
    dry_run: DryRun
    chosen: list[Form]
    cause: str = ""
    full: frozenset[tuple[str, str]] = frozenset()
    """The nodes on which the smallest version overflows, during or after the update."""

    async def problem_of(self, document: str, *, is_smallest: bool = False) -> str:
        """Return why a document is not acceptable, or the empty string."""
        if problem := await asyncio.to_thread(_parse_problem, document):
            return problem
        try:
            forecast = await self.dry_run(document)
        except Refused as refused:
            return refused.problem.message.removeprefix(f"{self.outline.key}: ")
        overflows = {
            (each.node, when): f"{each.node} would need {needed:,} policy map entries, but holds {each.capacity:,}"
            for each in forecast
            for when, needed in (("after", each.entries), ("during", each.peak))
            if needed > each.capacity
        }
        if is_smallest:
            self.full = frozenset(overflows)
        return next((text for where, text in overflows.items() if where not in self.full), "")

    async def restore_rules(self) -> str:
        """Restore the deny rules step by step, and then the allow rules. Short rules come first."""
        rules = self.outline.rules
        order = sorted(range(len(rules)), key=lambda index: len(repr(rules[index][0])))
        for level in reversed(range(FORM_COUNT - 1)):
            await self._restore_groups([index for index in order if rules[index][-1].denies], level)
        await self._restore_groups([index for index in order if not rules[index][-1].denies], 0)
        return self.outline.write(self.chosen, self.cause)

    async def _restore_groups(self, indices: list[int], level: int) -> None:
        groups, left = deque([indices]), _MAX_DRY_RUNS
        while groups and left:
            group, tried, left = groups.popleft(), self.chosen.copy(), left - 1
            for index in group:
                tried[index] = self.outline.rules[index][level]
            if tried == self.chosen or not await self.problem_of(self.outline.write(tried, self.cause)):
                self.chosen = tried
            elif len(group) > 1:
                groups += group[: len(group) // 2], group[len(group) // 2 :]
