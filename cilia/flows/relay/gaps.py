"""Finds, merges and reports gaps in the flow history: periods with missing flows. No I/O."""

from collections.abc import Collection, Iterable
from typing import Final

from cilia.contracts.flow_events import HistoryGap
from cilia.contracts.times import format_rfc3339

FOREVER: Final = 2**63 - 1
MAX_GAPS: Final = 256
NAMED_NODES: Final = 3


def overlapping(gaps: Iterable[HistoryGap], since_ns: int, until_ns: int) -> list[HistoryGap]:
    """Return the gaps that overlap a period. An ``until_ns`` of 0 means no limit."""
    return [gap for gap in gaps if since_ns < gap.until_ns and gap.since_ns < (until_ns or FOREVER)]


def limit_gaps(gaps: Iterable[HistoryGap]) -> tuple[HistoryGap, ...]:
    """Return at most MAX_GAPS sorted gaps. The oldest are joined into one gap of all nodes."""
    ordered = sorted(set(gaps))
    if len(ordered) <= MAX_GAPS:
        return tuple(ordered)
    oldest, latest = ordered[: 1 - MAX_GAPS], ordered[1 - MAX_GAPS :]
    return HistoryGap(oldest[0].since_ns, max(gap.until_ns for gap in oldest)), *latest


def common_gaps(ours: Iterable[HistoryGap], theirs: Collection[HistoryGap]) -> tuple[HistoryGap, ...]:
    """Return the periods that two histories both lack."""
    return limit_gaps(
        HistoryGap(max(one.since_ns, other.since_ns), min(one.until_ns, other.until_ns), one.node or other.node)
        for one in ours
        for other in overlapping(theirs, one.since_ns, one.until_ns)
        if one.node == other.node or not (one.node and other.node)
    )


def describe_gaps(gaps: Collection[HistoryGap]) -> str:
    """Return a warning that names the latest gap, or an empty text if there are no gaps."""
    if not gaps:
        return ""
    latest, nodes = max(gaps), sorted({gap.node for gap in gaps})
    whose = f" of {', '.join(nodes[:NAMED_NODES])}{' and others' if nodes[NAMED_NODES:] else ''}" if all(nodes) else ""
    until = "now" if latest.until_ns == FOREVER else format_rfc3339(latest.until_ns)
    others = f", and in {len(gaps) - 1} earlier gap{'s' * (len(gaps) > 2)}" if len(gaps) > 1 else ""
    return f"hubble may have missed flows{whose} from {format_rfc3339(latest.since_ns)} to {until}{others}"
