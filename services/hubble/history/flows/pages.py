"""Merges the hubble replicas' responses to a flow history query into a single page. No I/O.

A page cursor is a timestamp, so every replica can continue from it. The merged page ends at the
cursor of the replica that has advanced least.
"""

from collections.abc import Hashable, Sequence
from functools import reduce
from itertools import groupby, pairwise
from operator import attrgetter, itemgetter

import msgspec
from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, HistoryGap, RecalledFlows, RecallFlows
from cilia.contracts.timeline import Span
from cilia.flows.relay.gaps import common_gaps, describe_gaps, limit_gaps, overlapping
from cilia.flows.relay.history import flow_key
from services.hubble.history.database import FOREVER, PAGE_BYTES


def period_of(request: RecallFlows, following: int) -> tuple[int, int]:
    """Return the period that a page covers. ``following`` is the cursor of the next page."""
    first, last = (request.before, following) if request.oldest_first else (following, request.before)
    return first or request.since_ns, last or request.until_ns or FOREVER


def with_downtime(page: RecalledFlows, request: RecallFlows, spans: Sequence[Span]) -> RecalledFlows:
    """Add the gaps between and after the periods in which a replica was recording."""
    between = pairwise((*spans, Span(FOREVER, FOREVER)))
    gaps = [HistoryGap(one.until_ns, other.since_ns) for one, other in between if one.until_ns < other.since_ns]
    return _with_gaps(page, request, [*gaps, *(page.gaps or ())])


def _with_gaps(page: RecalledFlows, request: RecallFlows, gaps: Sequence[HistoryGap]) -> RecalledFlows:
    """Set a page's gaps. Only a gap's last page has its caveat, so that clients print it once."""
    gaps = limit_gaps(overlapping(gaps, *period_of(request, page.next)))
    return replace(
        page, gaps=gaps, caveat=describe_gaps([gap for gap in gaps if not gap.since_ns < page.next < gap.until_ns])
    )


def merge_pages(request: RecallFlows, pages: Sequence[RecalledFlows]) -> RecalledFlows:
    """Return each flow of the pages once, and the gaps that all pages have in common."""
    if len(pages) == 1:
        return replace(pages[0], shifts=())
    flows, following = _merge_flows(request, pages)
    flows.sort(key=attrgetter("time_ns"), reverse=not request.oldest_first)
    since_ns = min(page.since_ns for page in pages)
    lacking = [(*(page.gaps or ()), HistoryGap(0, page.since_ns)) for page in pages]
    gaps = [gap for gap in reduce(common_gaps, lacking) if gap.since_ns]
    whole_nodes = tuple(sorted({node for page in pages for node in page.whole_nodes}))
    return _with_gaps(RecalledFlows(tuple(flows), following, since_ns, whole_nodes=whole_nodes), request, gaps)


def _merge_flows(request: RecallFlows, pages: Sequence[RecalledFlows]) -> tuple[list[Flow], int]:
    """Return the flows that fit one page, and the next cursor. A flow's first copy is kept."""
    step = 1 if request.oldest_first else -1
    following = step * min((step * page.next for page in pages if page.next), default=0)
    placed: dict[Hashable, tuple[int, Flow]] = {}
    for page in pages:
        for flow, shift in zip(page.flows, page.shifts, strict=True):
            place = flow.time_ns + shift
            if page.next == following or step * place < step * following:
                placed.setdefault(flow_key(flow), (place, flow))
    first, last = period_of(request, following)
    found, free_bytes = list[Flow](), PAGE_BYTES
    for place, group in groupby(sorted(placed.values(), key=lambda each: step * each[0]), itemgetter(0)):
        flows = [flow for _, flow in group]
        # A guessed place may be outside the page, and is then no valid cursor.
        if found and first < place < last and (free_bytes <= 0 or len(found) + len(flows) > request.last):
            return found, place
        found += flows
        free_bytes -= len(msgspec.json.encode(flows))
    return found, following
