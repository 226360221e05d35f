"""Counts the lines of Envoy's access log, and converts those within the rate limit into flows."""

import re
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain, islice
from typing import Final, NamedTuple

from cilia.abi.structs import Event
from cilia.contracts.flow_events import Flow
from cilia.envoy.access_log import SEPARATOR, Action, LoggedRequest, RequestHead, parse_head, parse_line
from cilia.kernel.datapath.clock import UnixClock, ktime_ns
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.diagnostics.recent import RECENT_SECONDS
from services.agent.core.flows.http.connections import Connections, exceeded_limit
from services.agent.core.flows.http.messages import OpenRequests, request_flow, response_of
from services.agent.core.flows.metrics import FlowMetrics
from services.agent.core.flows.reader import EventReader, RequestSink

_LINE: Final = re.compile(
    rb"^((\d+) ([\d.]+|\[[\da-f:.]+\]):\d+ ([^\r\n]+)\r(\d{0,15})\r\d{1,16}\r(.*)\r\2)$", re.MULTILINE
)
"""Captures the line, connection ID, client address, rest of the head, latency, and the target."""
BURST_SECONDS: Final = 4
FLOWS_PER_REQUEST: Final = 2


# Rate-limits HTTP flow events, in the same way as the BPF programs limit packet events
# (bpf/lib/trace/budget.h).


class RequestBudget:
    """Token buckets for each local pod address, direction and action, and for the node.

    Allowed requests have separate buckets, so that a flood of them hides no denial.

    Args:
        pod_rate: Flows per second; 0 turns off both limits.
        node_rate: Flows per second, of pods that have used half of their burst; 0 is no limit.
    """

    def __init__(self, pod_rate: int, node_rate: int) -> None:
        self._pod_rate, self._node_rate = pod_rate / FLOWS_PER_REQUEST, node_rate / FLOWS_PER_REQUEST
        self._pod_spent: dict[tuple[str, bool, Action], float] = {}
        self._node_spent = dict.fromkeys(Action, 0.0)
        self._refilled = 0.0

    def refill(self, now_seconds: float) -> None:
        """Add the credit for the time since the last refill, and forget full buckets."""
        elapsed, self._refilled = now_seconds - self._refilled, now_seconds
        pod, node = elapsed * self._pod_rate, elapsed * self._node_rate
        self._pod_spent = {key: spent - pod for key, spent in self._pod_spent.items() if spent > pod}
        self._node_spent = {key: max(spent - node, 0) for key, spent in self._node_spent.items()}

    def take(self, head: RequestHead, wanted: int) -> int:
        """Return how many of some similar requests may become flows."""
        if not self._pod_rate:
            return wanted
        ends = head.connection
        key = ends.client if ends.egress else ends.server, ends.egress, head.action
        spent, burst = self._pod_spent.get(key, 0), self._pod_rate * BURST_SECONDS
        node_credit = self._node_rate * BURST_SECONDS - self._node_spent[head.action] if self._node_rate else burst
        granted = int(min(wanted, burst - spent, max(node_credit, burst / 2 - spent)))
        self._pod_spent[key] = spent + granted
        self._node_spent[head.action] += min(granted, node_credit)
        return granted


# Groups similar lines of Envoy's access log, so that a flood of requests can be counted without
# decoding every line.


class RequestGroup(NamedTuple):
    """Requests of one client to one server, with the same verdict, method and status."""

    head: RequestHead
    """Head of the first request. The others may belong to other connections."""
    rows: list[tuple[bytes, ...]]

    def latencies_us(self) -> list[int]:
        """Return the latency of each request that has a response."""
        return [int(row[4]) for row in self.rows if row[4]]

    def sample(self, count: int) -> list[tuple[bytes, int]]:
        """Return ``count`` lines, each with the number of equal requests that it stands for.

        Each URL is taken once before any is taken twice, and rare URLs come first.
        """
        if not count or count >= len(self.rows):
            return [(row[0], 1) for row in self.rows[:count]]
        by_target = defaultdict[bytes, list[tuple[bytes, ...]]](list)
        for row in self.rows:
            by_target[row[5]].append(row)
        equals = sorted(by_target.values(), key=len)[:count]
        repeats = [*islice(chain.from_iterable(rows[1:] for rows in equals), count - len(equals))]
        repeated = Counter(row[5] for row in repeats)
        return [(rows[0][0], len(rows) - repeated[rows[0][5]]) for rows in equals] + [(row[0], 1) for row in repeats]


def group_lines(lines: bytes) -> tuple[list[RequestGroup], int]:
    """Return the groups of some lines, the smallest first, and the number of damaged lines."""
    similar = defaultdict[tuple[bytes, ...], list[tuple[bytes, ...]]](list)
    for row in _LINE.findall(lines):
        similar[row[2:4]].append(row)
    groups = []
    for rows in sorted(similar.values(), key=len):
        with suppress(ValueError):
            groups.append(RequestGroup(parse_head(rows[0][0].partition(SEPARATOR)[0]), rows))
    return groups, lines.count(b"\n") - sum(len(group.rows) for group in groups)


@dataclass(slots=True)
class RequestCounters:
    """Counts of the access log."""

    requests: int = counter("finished requests and TLS connections in Envoy's access log")
    denied: int = counter("requests and TLS connections that no rule allowed, other than audited ones")
    over_limit: int = counter("requests that exceeded Envoy's limits on headers or memory")
    limited: int = counter("Envoy access log lines not reported as flows because of the rate limit")
    discarded: int = counter("lines of Envoy's access log that cilia-proxy discarded")
    damaged: int = counter("incomplete lines of Envoy's access log; each marks a gap of unknown length")


class Consumers(NamedTuple):
    """The consumers of logged requests."""

    reader: EventReader
    sinks: Sequence[RequestSink]
    metrics: FlowMetrics | None


class RequestFlows:
    """Converts access log lines into flows and metrics."""

    def __init__(
        self,
        connections: Connections,
        budget: RequestBudget,
        consumers: Consumers,
        *,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._connections = connections
        self._budget = budget
        self._reader, self._sinks, self._metrics = consumers
        self._clock = clock
        self._open = OpenRequests()
        self.counters = RequestCounters()
        self._last_limit, self._report_until = "", 0.0

    @property
    def problem(self) -> str:
        """Describes a recent request that exceeded a limit."""
        return self._last_limit if self._clock() < self._report_until else ""

    async def add(self, lines: bytes, hidden: Set[str] | None, *, is_busy: bool = False) -> None:
        """Process whole lines.

        Args:
            hidden: Names of the headers to leave out; None means all.
            is_busy: Make no flows of allowed requests.
        """
        groups, damaged = group_lines(lines)
        self.counters.damaged += damaged
        await self._count([group for group in groups if not group.head.is_open])
        if self._sinks or self._reader.has_consumers:
            await self._report(self._sample(groups, hidden, is_busy=is_busy))
        self.report_losses()

    def add_discarded(self, lines: int) -> None:
        """Count lines that were dropped, because the agent did not read them in time."""
        self.counters.discarded += lines
        self.report_losses()

    def admit(self, head: RequestHead, count: int) -> bool:
        """Count the requests that a gateway's line stands for. Return True if it may be a flow."""
        self._budget.refill(self._clock())
        granted = self._budget.take(head, 1)
        self.counters.requests += count
        self.counters.limited += count - granted
        return bool(granted)

    def report_losses(self) -> None:
        """Tell the observers how many flows are missing."""
        lost = self.counters.damaged + self.counters.discarded
        self._reader.unreported_http = lost * FLOWS_PER_REQUEST, self.counters.limited * FLOWS_PER_REQUEST

    async def _count(self, groups: Sequence[RequestGroup]) -> None:
        self.counters.requests += sum(len(group.rows) for group in groups)
        self.counters.denied += sum(len(group.rows) for group in groups if group.head.action is Action.DENY)
        for group in groups:
            if reason := exceeded_limit(group.head):
                self.counters.over_limit += len(group.rows)
                request = f"a request from {group.head.connection.client} to {group.head.connection.server}"
                self._last_limit = f"Envoy refused {request}, because {reason} (proxy-limit)"
                self._report_until = self._clock() + RECENT_SECONDS
        if self._metrics is None:
            return
        ends: Sequence[Flow | None] = [None] * len(groups)
        if self._metrics.has_context:
            ends = await self._reader.name([self._connections.event_of(group.head, ktime_ns()) for group in groups])
        for group, flow in zip(groups, ends, strict=True):
            self._metrics.add_requests(group.head, flow, count=len(group.rows), latencies_us=group.latencies_us())

    def _sample(
        self, groups: Sequence[RequestGroup], hidden: Set[str] | None, *, is_busy: bool
    ) -> list[tuple[LoggedRequest, int]]:
        """Decode the lines within the budget. A request's first line comes before its last."""
        self._budget.refill(self._clock())
        chosen = []
        for group in sorted(groups, key=lambda group: not group.head.is_open):
            is_skipped = is_busy and group.head.action is Action.ALLOW
            granted = 0 if is_skipped else self._budget.take(group.head, len(group.rows))
            self.counters.limited += len(group.rows) - granted
            for line, count in group.sample(granted):
                try:
                    chosen.append((parse_line(line, hidden), count))
                except ValueError:
                    self.counters.damaged += 1
        return chosen

    async def _report(self, chosen: Sequence[tuple[LoggedRequest, int]]) -> None:
        offset_ns, found = UnixClock.now().offset_ns, list[tuple[Event, Flow]]()
        events = [
            self._connections.event_of(each.head, min(each.start_ns - offset_ns, ktime_ns())) for each, _ in chosen
        ]
        for (request, count), event, packet in zip(chosen, events, await self._reader.name(events), strict=True):
            flow = request_flow(packet, request)
            is_new, is_answered = self._open.find_unreported(request)
            if is_new:
                found.append((event, flow))
                for sink in self._sinks:
                    sink(event, flow, count)
            if is_answered:
                found.append(response_of(event, flow, request))
        self._reader.add_http(sorted(found, key=lambda pair: pair[1].time_ns))
