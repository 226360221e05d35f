"""Finds the pods whose DNS server does not answer the lookups that DNS rules allow. No I/O."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from cilia.abi.enums import EventKind
from cilia.abi.structs import Event
from services.agent.base.address import ip_text, unpack_ip

MIN_QUERIES: Final = 5
MIN_SILENCE_NS: Final = 15 * 10**9
"""Longer than a DNS server takes to give up on a slow domain."""
MAX_GAP_NS: Final = 30 * 10**9
"""A pod is forgotten if it has sent no query for this long."""


@dataclass(slots=True)
class _Silence:
    since_ns: int
    latest: Event
    omitted: int
    """Number of DNS events that had been lost before the silence."""
    queries: int = 0


class UnansweredLookups:
    """The queries since each pod's last answer. Times are those of CLOCK_MONOTONIC."""

    def __init__(self) -> None:
        self._pods: dict[int, _Silence] = {}
        self._omitted = 0

    def add(self, messages: Iterable[Event], omitted: int) -> None:
        """Record DNS messages. ``omitted`` counts all lost ones, which may have been answers."""
        for event in messages:
            if event.is_reply:
                self._pods.pop(event.ifindex, None)
            elif event.kind == EventKind.VERDICT:
                silence = self._pods.get(event.ifindex)
                if not silence or event.time_ns - silence.latest.time_ns > MAX_GAP_NS:
                    silence = self._pods[event.ifindex] = _Silence(event.time_ns, event, self._omitted)
                silence.latest, silence.queries = event, silence.queries + 1
        self._omitted = omitted

    def warning(self, now_ns: int, count_unanswered: Callable[[int, int], int]) -> str:
        """Return a sentence about the silent servers, or an empty string.

        Args:
            count_unanswered: Returns the kernel's count for an ifindex and a time. It must confirm
                a silence during which events were lost.
        """
        self._pods = {pod: each for pod, each in self._pods.items() if now_ns - each.latest.time_ns <= MAX_GAP_NS}
        servers = {
            ip_text(unpack_ip(each.latest.destination))
            for pod, each in self._pods.items()
            if each.queries >= MIN_QUERIES and each.latest.time_ns - each.since_ns >= MIN_SILENCE_NS
            if each.omitted == self._omitted or count_unanswered(pod, now_ns) >= MIN_QUERIES
        }
        if not servers:
            return ""
        return (
            f"DNS server {min(servers)} does not answer the lookups that DNS rules allow, so toFQDNs learns no "
            "addresses; check the server and its ingress policy"
        )
