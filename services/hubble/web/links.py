"""Aggregates flows into the edges of the service map on the web page. No I/O.

The input is both individual flows and the recorder component's summary of earlier flows.
"""

import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.flows.traffic import Pair, continues_to_pod, named_pair_of, pair_of
from services.hubble.web.messages import Link, Question
from services.hubble.web.rows import explain_request, owner_kind, packet_kind, port_of, verdict_cause

MAX_LINKS: Final = 5000
MAX_PORTS: Final = 16
"""Maximum number of ports per pair of workloads, so that a port scan cannot fill the map."""
OTHER_PORTS: Final = "others"
DNS_PORT: Final = "DNS query"
"""Port of the link for denied queries, which must not hide that the server is reachable."""
MAX_NAMES: Final = 256
"""DNS names on the map. Further names are shown as ``world``."""
WEIGHT_NS: Final = 10**9
"""Time for which a drop or audit verdict overrides a later allow, such as that of the receiver."""

Key = tuple[str, str, str]


def _request_in(question: Question | None) -> Question | None:
    """Return an explanation request without its pods and its host, which differ within a link."""
    return question and replace(question, source="", destination="", host="")


class ServiceMapLinks:
    """The map's links, each with the verdict of its latest flow, regardless of arrival order.

    As in :mod:`cilia.flows.traffic`, a flow that is forwarded to a pod counts at the receiving
    node.

    Args:
        unix_ns: Returns the current time. Later flow times are capped to it, because a verdict from
            the future could not be replaced until then.
    """

    def __init__(self, *, is_one_sided: bool, unix_ns: Callable[[], int] = time.time_ns) -> None:
        self._unix_ns = unix_ns
        self._is_one_sided = is_one_sided
        self._links: dict[Key, tuple[int, Link]] = {}
        self._ports = Counter[Pair]()
        self._names: set[str] = set()
        self._changed: dict[Key, Link] = {}
        self.refused = 0
        """Number of flows that were ignored because the map has too many links."""

    def add(self, flow: Flow, count: int, *, is_live: bool = False) -> None:
        """Add a flow that was seen ``count`` times; 0 if the recorder has already counted it.

        Args:
            is_live: The flow has just happened, even if its node's clock is behind.
        """
        goes_on = not self._is_one_sided and continues_to_pod(flow)
        if not self._is_on_map(flow, goes_on=goes_on):
            return
        if (key := self._link_key(flow)) is None:
            self.refused += 1
            return
        latest_ns, link = self._links.get(key) or (-1, Link(*key, flow.verdict, "", 0, 0, None))
        is_drop, is_verdict = flow.kind is FlowKind.DROP, flow.kind is FlowKind.VERDICT
        is_evaluated = is_drop or is_verdict or flow.is_layer7
        seen_ns = min(flow.time_ns, self._unix_ns())
        time_ns = seen_ns + WEIGHT_NS * (flow.verdict is not FlowVerdict.FORWARDED) if is_evaluated else 0
        has_traffic = flow.kind is not FlowKind.RECORD or flow.bytes > 0
        active_ms = (self._unix_ns() if is_live else seen_ns) // 10**9 * 1000 if has_traffic else 0
        owners = (flow.source_owner, flow.destination_owner)
        client_kind, server_kind = map(owner_kind, reversed(owners) if flow.is_reply else owners)
        changed = replace(
            link,
            flows=link.flows + count * (is_verdict and not goes_on),
            drops=link.drops + count * is_drop,
            active_ms=max(link.active_ms, active_ms),
            source_kind=client_kind or link.source_kind,
            destination_kind=server_kind or link.destination_kind,
        )
        if time_ns > latest_ns:
            changed = replace(changed, verdict=flow.verdict, cause=verdict_cause(flow), question=explain_request(flow))
        self._links[key] = max(time_ns, latest_ns), changed
        if changed != link or latest_ns < 0:
            self._changed[key] = changed

    def take(self) -> list[Link]:
        """Return the links that have changed since the previous call."""
        changed, self._changed = self._changed, {}
        return [*changed.values()]

    def _is_on_map(self, flow: Flow, *, goes_on: bool) -> bool:
        """Return True if a flow counts. An allowed message counts only if it was denied before."""
        is_forwarded = flow.verdict is FlowVerdict.FORWARDED
        if not flow.is_layer7:
            return not (goes_on and is_forwarded)
        if not is_forwarded:
            return flow.direction is not None
        _, link = self._links.get((*named_pair_of(flow), packet_kind(flow) if flow.http else DNS_PORT), (0, None))
        if flow.dns is None:
            return bool(link and link.question and _request_in(link.question) == _request_in(explain_request(flow)))
        return bool(link and link.question and link.question.query == flow.dns.query)

    def _link_key(self, flow: Flow) -> Key | None:
        pair, named = pair_of(flow), named_pair_of(flow)
        if named != pair and (named[1] in self._names or len(self._names) < MAX_NAMES):
            self._names.add(named[1])
            pair = named
        key = (*pair, packet_kind(flow) if flow.http else DNS_PORT if flow.dns else port_of(flow))
        if key not in self._links and self._ports[pair] >= MAX_PORTS:
            key = (*pair, OTHER_PORTS)
        if key not in self._links:
            if len(self._links) >= MAX_LINKS:
                return None
            self._ports[pair] += 1
        return key
