"""Recent flows of the node, for who asks after the fact (``cilia monitor --last``).

They are kept with the names that they had: their pods may be gone by then.
"""

from collections import deque
from typing import Final

import msgspec

from cilia.contracts.flow_events import Flow, RecalledFlows, RecallFlows
from cilia.contracts.messages import Problem, ProblemCode
from cilia.errors import Refused
from cilia.pace import Steps
from cilia.selection import Selection

ANSWER_BYTES: Final = 256 << 10


class RecentFlows:
    """Ring of the latest flows, at most ``limit``."""

    def __init__(self, limit: int) -> None:
        self._flows: deque[Flow] = deque(maxlen=limit)
        self._seen = 0

    def add(self, flow: Flow) -> None:
        """Remember a flow, perhaps in place of the oldest."""
        self._flows.append(flow)
        self._seen += 1

    def recall(self, request: RecallFlows) -> Steps[RecalledFlows]:
        """Return the latest flows that are wanted, as many as an answer holds.

        Raises:
            Refused: A filter makes no sense.
        """
        try:
            selection = Selection(request.wanted)
        except ValueError as error:
            raise Refused(Problem(ProblemCode.INVALID, str(error), "wanted")) from error
        flows, found, room = [*self._flows], list[Flow](), ANSWER_BYTES
        since_ns = flows[0].time_ns if 0 < len(flows) < self._seen else 0
        for place, flow in zip(range(self._seen, 0, -1), reversed(flows), strict=False):
            is_in_time = request.since_ns <= flow.time_ns <= (request.until_ns or flow.time_ns)
            if place <= (request.before or place) and is_in_time and selection.matches(flow):
                if len(found) >= request.last or room <= 0:
                    return RecalledFlows(tuple(found), place, since_ns)
                found.append(flow)
                room -= len(msgspec.json.encode(flow))
            yield
        return RecalledFlows(tuple(found), 0, since_ns)
