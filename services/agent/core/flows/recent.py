"""Keeps the node's most recent flows for ``cilia monitor --last``.

Flows are stored with their names resolved, because their pods may be gone when they are queried.
"""

import time
from collections import OrderedDict, deque
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from cilia.contracts.flow_events import AgentRun, Flow, FlowStatus, RecalledFlows, RecallFlows, RingState
from cilia.contracts.labels import cluster_in
from cilia.contracts.messages import Problem, ProblemCode
from cilia.flows.selection import Selection, size_problem
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.errors import Refused

RESPONSE_BYTES: Final = 256 << 10
RATE_SECONDS: Final = 60
NAMESPACE_SECONDS: Final = 3600
MAX_NAMESPACES: Final = 4096


class RecentFlows:
    """Ring of the latest flows, at most ``limit``.

    Args:
        clock: Returns the time in seconds.
        run: The agent's process, which numbers the flows.
    """

    def __init__(self, limit: int, clock: Callable[[], float] = time.monotonic, run: AgentRun | None = None) -> None:
        self._run = run
        self._flows: deque[Flow] = deque(maxlen=limit)
        self._seen = 0
        self._clock = clock
        self._started = clock()
        self._marks: deque[tuple[int, int]] = deque(maxlen=RATE_SECONDS)
        """Each recent second that had flows, with the total number of flows before that second."""
        self._namespaces: OrderedDict[str, int] = OrderedDict()

    def add(self, flows: Sequence[Flow]) -> None:
        """Store flows, overwriting the oldest if the buffer is full."""
        second = int(self._clock())
        if not self._marks or self._marks[-1][0] != second:
            self._marks.append((second, self._seen))
        self._flows += flows
        self._seen += len(flows)
        sources = {flow.source_endpoint: flow.source_labels for flow in flows}
        destinations = {flow.destination_endpoint: flow.destination_labels for flow in flows}
        for pod, labels in (*sources.items(), *destinations.items()):
            if pod and self._namespaces.get(namespace := pod.partition("/")[0]) != second and not cluster_in(labels):
                self._namespaces[namespace] = second
                self._namespaces.move_to_end(namespace)
        while len(self._namespaces) > MAX_NAMESPACES:
            self._namespaces.popitem(last=False)

    @property
    def flows(self) -> Sequence[Flow]:
        """Flows, the oldest first; a live view."""
        return self._flows

    def state(self) -> RingState:
        """Return the buffer's fill level and the time of its oldest flow."""
        flows, now_ns = self._flows, time.time_ns()
        oldest_ns = flows[0].time_ns if flows else now_ns
        return RingState(self._seen, len(flows), flows.maxlen or 0, oldest_ns, now_ns, self._run)

    def status(self, version: str) -> FlowStatus:
        """Return the buffer's state, the recent flow rate and the recently seen namespaces."""
        now = self._clock()
        uptime = now - self._started
        before = next((seen for second, seen in self._marks if now - second <= RATE_SECONDS), self._seen)
        namespaces = tuple(name for name, second in self._namespaces.items() if now - second <= NAMESPACE_SECONDS)
        rate = (self._seen - before) / max(1, min(uptime, RATE_SECONDS))
        return FlowStatus(self.state(), version, int(uptime * 1e9), rate, namespaces)

    def query_flows(self, request: RecallFlows) -> Steps[RecalledFlows]:
        """Return the newest or oldest matching flows, as many as fit into one response.

        Raises:
            Refused: A filter is invalid or too expensive.
        """
        try:
            if reason := size_problem(request.wanted):
                raise ValueError(reason)
            selection = Selection(request.wanted)
        except ValueError as error:
            raise Refused(Problem(ProblemCode.INVALID, str(error), "wanted")) from error
        flows, ring, found, free_bytes = [*self._flows], self.state(), list[Flow](), RESPONSE_BYTES
        first, since_ns = ring.overwritten + 1, ring.oldest_ns if ring.overwritten else 0
        forwards = range(max(first, request.before), ring.seen + 1)
        backwards = range(min(ring.seen, request.before or ring.seen), first - 1, -1)
        for place in forwards if request.oldest_first else backwards:
            flow = flows[place - first]
            if request.since_ns <= flow.time_ns <= (request.until_ns or flow.time_ns) and selection.matches(flow):
                if len(found) >= request.last or free_bytes <= 0:
                    return RecalledFlows(tuple(found), place, since_ns, ring)
                found.append(flow)
                free_bytes -= len(msgspec.json.encode(flow))
            yield
        return RecalledFlows(tuple(found), 0, since_ns, ring)
