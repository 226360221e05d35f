"""Merges the flows of one HTTP request, TLS hello or DNS lookup into one row, and counts errors.

Such an *exchange* has a request and a response at each side that inspects it, and the verdicts of
its connection. Flows carry no request ID, but a response's time minus its latency is the time of
its request. The two sides are paired by their addresses, their content and the closest time.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from cilia.client.flows.descriptions import rcode_name
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import DNS, HTTP, TLS, Flow
from cilia.flows.selection import swap_ends
from cilia.flows.traffic import Pair
from cilia.model.dns.message import Rcode
from services.hubble.web.connections import (
    MAX_CONNECTIONS,
    Connection,
    Ends,
    Entry,
    RowQueue,
    ends_key,
    may_be_from_envoy,
    merge_reports,
    route_of,
)
from services.hubble.web.links import MAX_LINKS
from services.hubble.web.messages import ErrorRate, Request, Result

MAX_SKEW_NS: Final = 3 * 10**9
"""Maximum difference between the times at which two reports of an exchange start."""
MAX_CANDIDATES: Final = 128
"""Number of a route's latest exchanges that a flow can be paired with."""
PERIOD_NS: Final = 10 * 10**9
PERIODS: Final = 6
"""Number of finished periods that count, besides the current period."""
_ERRORS: Final = (Result.CLIENT_ERROR, Result.SERVER_ERROR, Result.DENIED)

Sample = tuple[int, Pair, Result]
"""A request's Unix time in ns, its workloads and its result."""


@dataclass(slots=True)
class Exchange(Entry):
    """The row of a request or a lookup."""

    ends: Ends
    """The client's connection, or Envoy's while only the ingress side has reported."""
    content: tuple[str, ...]
    start_ns: int
    seen_ns: int
    """Unix time in ns at which it counts for error rates."""
    messages: dict[tuple[bool, bool], Flow] = field(default_factory=dict)
    """The flows, by whether each is from the ingress side and whether it is a response."""
    connection: Connection | None = None
    sample: Sample | None = None
    uncounted_drops: int = 0
    """Denials that the map has yet to count."""

    @property
    def response(self) -> Flow | None:
        """The response, as close to the client as it was seen."""
        return self.messages.get((False, True)) or self.messages.get((True, True))

    @property
    def expects_more(self) -> bool:
        """Whether only a request or only a response has arrived."""
        return len(self.messages) == 1

    @property
    def reports(self) -> list[Flow]:
        """The connection's flows, followed by the messages."""
        return [
            *(self.connection.flows if self.connection else ()),
            *(each for _, each in sorted(self.messages.items())),
        ]

    @property
    def worst(self) -> Flow:
        """The report with the worst verdict. Among equals it is the last request."""
        return merge_reports(sorted(self.reports, key=lambda flow: not flow.is_reply))

    @property
    def outcome(self) -> Flow:
        """The request with the worst verdict of all reports, and with the response's details."""
        first, response, worst = self.messages[min(self.messages)], self.response, self.worst
        http, dns = (response or first).http, (response or first).dns
        if http:
            http = replace(
                http, headers=tuple(pair for each in self.reports if each.http for pair in each.http.headers)
            )
        if dns and response:  # filters recognise an answered query by its latency
            dns = replace(dns, latency_us=dns.latency_us or 1)
        request = swap_ends(worst) if worst.is_reply else worst
        return replace(request, time_ns=self.start_ns, source_port=self.ends[2], http=http, dns=dns)

    @property
    def result(self) -> Result:
        """How the exchange ended. A TLS hello has no response, even if it is denied."""
        response = self.response
        if self.content[0] != TLS and any(flow.reason for flow in self.reports):
            return Result.DENIED
        if response and response.dns and response.dns.rcode:
            return Result.CLIENT_ERROR if response.dns.rcode == Rcode.NXDOMAIN else Result.SERVER_ERROR
        if response and response.http and response.http.status >= 400:
            return Result.CLIENT_ERROR if response.http.status < 500 else Result.SERVER_ERROR
        return Result.OK if response else Result.UNANSWERED

    def describe(self) -> Request | None:
        """Return what the row shows of the request and its response; None for a TLS hello."""
        outcome = self.outcome
        if dns := outcome.dns:
            status = rcode_name(dns.rcode) if self.response else ""
            return Request(DNS, dns.qtype, dns.query, self.result, status, dns.latency_us, answers=dns.cnames + dns.ips)
        if not (http := outcome.http) or http.layer == TLS:
            return None
        target = http.path + (f"?{http.query}" if http.query else "") + ("..." if http.is_truncated else "")
        request = Request(HTTP, http.method, target, self.result, str(http.status or ""), http.latency_us, http.host)
        return replace(request, gateway=http.gateway, route=http.route)


class Exchanges:
    """The latest exchanges. Changed rows, also those of connections, are put into ``queue``."""

    def __init__(self, queue: RowQueue) -> None:
        self._queue = queue
        self._by_start = OrderedDict[tuple[object, ...], Exchange]()
        self._by_route: dict[Ends, deque[Exchange]] = {}

    def add(self, flow: Flow, connection: Connection | None, seen_ns: int) -> Exchange:
        """Add an HTTP, TLS or DNS flow to its exchange, or start one. Return the exchange."""
        message, is_ingress = flow.http or flow.dns, flow.direction is Direction.INGRESS
        start_ns = flow.time_ns - (1000 * message.latency_us if message else 0)
        new, slot = Exchange(ends_key(flow), _content_of(flow), start_ns, seen_ns), (is_ingress, flow.is_reply)
        key = (new.ends, new.content, is_ingress, start_ns)
        exchange = self._by_start.get(key)
        if exchange is None or slot in exchange.messages:  # HTTP/2 can start equal requests at the same time
            exchange = self._by_start[key] = self._find_other_half(new, slot) or new
        exchange.messages[slot] = flow
        if exchange is new:
            self._by_route.setdefault(route_of(new.ends), deque(maxlen=MAX_CANDIDATES)).append(new)
        if not is_ingress and exchange.ends != new.ends:
            exchange.ends, exchange.connection = new.ends, None
        self._attach(exchange, exchange.connection or connection)
        if len(self._by_start) > 2 * MAX_CONNECTIONS:
            self._forget(self._by_start.popitem(last=False)[1])
        return exchange

    def update_connection(self, connection: Connection) -> None:
        """Update the exchanges of a connection whose flow has arrived after theirs."""
        flow = connection.flows[0]
        for each in self._by_route.get(route_of(ends := ends_key(flow)), ()):
            is_first = not each.connection and each.ends == ends and flow.time_ns <= each.start_ns + MAX_SKEW_NS
            if is_first or each.connection is connection:
                self._attach(each, connection)

    def _attach(self, exchange: Exchange, connection: Connection | None) -> None:
        if connection:
            # A drop that did not prevent the response was of another packet, and keeps its row.
            is_part = not (connection.drops and exchange.response)
            exchange.connection, connection.has_requests = connection if is_part else None, is_part
            self._queue.put(connection)
        self._queue.put(exchange)

    def _find_other_half(self, new: Exchange, slot: tuple[bool, bool]) -> Exchange | None:
        """Find the other side's report of a request, or the other message of a lookup."""
        same_side = slot if new.content[0] == DNS else (slot[0], not slot[1])
        candidates = (
            each
            for each in self._by_route.get(route_of(new.ends), ())
            if slot not in each.messages and each.content == new.content
            if same_side not in each.messages or each.start_ns == new.start_ns
            if each.ends == new.ends or may_be_from_envoy((new if slot[0] else each).ends)
        )
        closest = min(candidates, key=lambda each: abs(each.start_ns - new.start_ns), default=None)
        return closest if closest and abs(closest.start_ns - new.start_ns) <= MAX_SKEW_NS else None

    def _forget(self, exchange: Exchange) -> None:
        others = self._by_route.get(route := route_of(exchange.ends), deque())
        while others and others[0].number <= exchange.number:
            others.popleft()
        if not others:
            self._by_route.pop(route, None)


def _content_of(flow: Flow) -> tuple[str, ...]:
    if http := flow.http:
        return (TLS, http.server_name) if http.layer == TLS else (HTTP, http.method, http.path)
    return (DNS, flow.dns.qtype, flow.dns.query) if flow.dns else ()


class ErrorRates:
    """Results by period. An unanswered request does not count, because it may still be open.

    Args:
        has_totals: The samples include the successful requests.
    """

    def __init__(self, *, has_totals: bool) -> None:
        self._has_totals = has_totals
        self._periods = defaultdict[int, Counter[tuple[Pair, Result]]](Counter)

    def replace(self, old: Sample | None, new: Sample | None) -> None:
        """Count a request's result instead of the result that was counted for it before."""
        for sample, change in ((old, -1), (new, 1)):
            if sample and sample[2] is not Result.UNANSWERED:
                counts = self._periods[sample[0] // PERIOD_NS]
                if sample[1:] in counts or len(counts) < MAX_LINKS:
                    counts[sample[1:]] += change

    def recent(self, now_ns: int) -> list[ErrorRate]:
        """Forget the periods that are too old at a Unix time, and sum up the others."""
        pairs = defaultdict[Pair, Counter[Result]](Counter)
        for period in [*self._periods]:
            if period < now_ns // PERIOD_NS - PERIODS:
                del self._periods[period]
                continue
            for (pair, result), count in (+self._periods[period]).items():
                pairs[pair][result] += count
        return [
            ErrorRate(*pair, counts.total() * self._has_totals, *(counts[each] for each in _ERRORS))
            for pair, counts in pairs.items()
        ]
