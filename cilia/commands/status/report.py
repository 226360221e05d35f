"""Report on a cluster: a check for each part, and the one verdict that follows from them."""

import re
from collections import defaultdict
from collections.abc import Sequence
from enum import StrEnum

from msgspec import Struct

from cilia.contracts.agent import AgentStatus


class Level(StrEnum):
    """Outcome of a check."""

    OK = "ok"
    WARNING = "warning"
    """It works, and somebody should know something."""
    ERROR = "error"


class Verdict(StrEnum):
    """State of the whole cluster."""

    OK = "ok"
    WARNING = "warning"
    DEGRADED = "degraded"
    UNREACHABLE = "unreachable"
    """The bus doesn't answer, so that nothing else is known."""


class Check(Struct, frozen=True):
    """Finding about a part: the bus, etcd, a service, a node."""

    part: str
    level: Level
    detail: str


class StatusReport(Struct, frozen=True):
    """Result of ``cilia status``."""

    verdict: Verdict
    summary: str
    checks: tuple[Check, ...]
    agents: tuple[AgentStatus, ...] = ()


def merge_similar(checks: Sequence[Check]) -> list[Check]:
    """Merge the problems that differ only in their part and in numbers; keep the first's detail."""
    groups = defaultdict[object, list[Check]](list)
    for check in checks:
        pattern = re.sub(r"\d[\w.]*", "", check.detail.replace(check.part, ""))
        groups[check if check.level is Level.OK else (check.level, pattern)].append(check)
    return [
        Check(f"{first.part} and {len(rest):,} more", first.level, first.detail) if rest else first
        for first, *rest in groups.values()
    ]


def conclude(checks: Sequence[Check], agents: Sequence[AgentStatus], if_well: str) -> StatusReport:
    """Return the report whose summary is the first of the worst checks: causes stand first."""
    for level, verdict in ((Level.ERROR, Verdict.DEGRADED), (Level.WARNING, Verdict.WARNING)):
        if found := [check for check in checks if check.level is level]:
            more = f" (and {len(found) - 1} more)" if len(found) > 1 else ""
            summary = f"{found[0].part}: {found[0].detail.partition(';')[0]}{more}"
            return StatusReport(verdict, summary, tuple(checks), tuple(agents))
    return StatusReport(Verdict.OK, if_well, tuple(checks), tuple(agents))
