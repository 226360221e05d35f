"""Reads the packet counters from the BPF map cilia_metrics on demand. The whole map is read at most
once a second.
"""

import time
from collections.abc import Callable
from functools import partial
from operator import attrgetter
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import DropReason, Hook, Outcome
from cilia.abi.structs import Metric
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.diagnostics.metrics import Metrics, Series

CACHE_SECONDS: Final = 1.0
HOOKS: Final = tuple(hook for hook in Hook if hook is not Hook.HOOKS)
EGRESS_HOOKS: Final = (Hook.FROM_POD, Hook.TO_OVERLAY, Hook.TO_UPLINK)
LABELS: Final = {
    hook: {"direction": "EGRESS" if hook in EGRESS_HOOKS else "INGRESS", "hook": hook.name.lower().replace("_", "-")}
    for hook in HOOKS
}
DROP_REASON_LABELS: Final = {reason: reason.name.replace("_", " ").capitalize() for reason in DropReason} | {
    DropReason.INVALID_MAC: "Invalid source mac",
    DropReason.INVALID_SOURCE: "Invalid source ip",
    DropReason.CT_INVALID: "CT: Truncated or invalid header",
    DropReason.UNKNOWN_L3: "Unsupported L3 protocol",
    DropReason.MISSING_STAGE: "Missed tail call",
    DropReason.UNKNOWN_L4: "Unknown L4 protocol",
    DropReason.UNKNOWN_ICMP_TYPE: "Unknown ICMPv4 type",
    DropReason.NO_TUNNEL_KEY: "Error retrieving tunnel key",
    DropReason.UNKNOWN_TARGET: "Unknown L3 target address",
    DropReason.NO_ENDPOINT: "No matching local container found",
    DropReason.CT_CREATE: "CT: Map insertion failed",
    DropReason.INVALID_EXTENSION: "Invalid IPv6 extension header",
    DropReason.FRAGMENT: "IP fragmentation not supported",
    DropReason.NO_BACKEND: "Service backend not found",
    DropReason.NO_OVERLAY: "No tunnel/encapsulation endpoint (datapath BUG!)",
    DropReason.NAT_NO_PORT: "No mapping for NAT masquerade",
    DropReason.NAT_PROTOCOL: "Unsupported protocol for NAT masquerade",
    DropReason.ENCAP_PROHIBITED: "Encapsulation traffic is prohibited",
    DropReason.FRAGMENT_UNKNOWN: "First logical datagram fragment not found",
    DropReason.SOURCE_RANGE: "Denied by LB src range check",
    DropReason.DENIED_BY_RULE: "Policy denied by denylist",
    DropReason.AUTH_REQUIRED: "Authentication required",
    DropReason.UNENCRYPTED: "Traffic is unencrypted",
    DropReason.TTL_EXCEEDED: "TTL exceeded",
    DropReason.NO_EGRESS_GATEWAY: "No egress gateway found",
    DropReason.NO_EGRESS_IP: "No Egress IP configured",
}
"""Values of the label ``reason``: Cilium's wording, or else the reason's name as a phrase."""


def register_loss_metric(metrics: Metrics, source: str, lost: Callable[[], int]) -> None:
    """Register the lost events of one source, which is named as in Hubble's ``LostEventSource``."""
    text = "events lost because the BPF ring buffer or the agent's queue was full"
    metrics.counters("hubble_lost_events_total", text, lambda: [({"source": source}, lost())])


class PacketCounters:
    """Sums of cilia_metrics over all CPUs."""

    def __init__(self, objects: LoadedObject, clock: Callable[[], float] = time.monotonic) -> None:
        self._map = objects.per_cpu_map(maps.METRICS)
        self._clock = clock
        self._read_at = -CACHE_SECONDS
        self._metrics: dict[int, Metric] = {}

    def close(self) -> None:
        """Close the map."""
        self._map.close()

    def packets(self, outcome: int, hook: Hook) -> int:
        """Return how many packets had an outcome at a hook."""
        return self._get(outcome, hook).packets

    def lost_events(self) -> int:
        """Return the number of events lost because the ring buffer was full."""
        return self.count(Outcome.LOST_EVENT)

    def limited_events(self) -> int:
        """Return the number of events suppressed by a rate limit."""
        return self.count(Outcome.LIMITED_EVENT)

    def count(self, outcome: int) -> int:
        """Return an outcome's packets at all hooks, without reading the whole map."""
        found = (self._map.lookup(_index(outcome, hook)) for hook in HOOKS)
        return sum(metric.packets for metric in found if metric)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the counters of forwarded, dropped and audited packets, and of unreported
        events.
        """
        packets, size = attrgetter("packets"), attrgetter("bytes_")
        forwarded = partial(self._counts_by_hook, Outcome.FORWARDED)
        metrics.counters("cilium_forward_count_total", "packets that were forwarded", lambda: forwarded(packets))
        metrics.counters("cilium_forward_bytes_total", "bytes that were forwarded", lambda: forwarded(size))
        metrics.counters("cilium_drop_count_total", "packets that were dropped", lambda: self._drop_counts(packets))
        metrics.counters("cilium_drop_bytes_total", "bytes that were dropped", lambda: self._drop_counts(size))
        text = "packets that policy would drop but audit mode allowed; later packets of the flow are not counted"
        metrics.counters("cilia_audited_packets_total", text, lambda: self._counts_by_hook(Outcome.AUDITED, packets))
        register_loss_metric(metrics, "perf_event_ring_buffer", self.lost_events)
        metrics.counters(
            "cilium_bpf_ratelimit_dropped_total",
            "packet events suppressed by the pod or node rate limit",
            lambda: [({"usage": "events"}, self.limited_events())],
        )

    def _counts_by_hook(self, outcome: int, unit: Callable[[Metric], int]) -> Series:
        return ((labels, unit(self._get(outcome, hook))) for hook, labels in LABELS.items())

    def _drop_counts(self, unit: Callable[[Metric], int]) -> Series:
        """Yield the nonzero drop counts. Policy denials start at 0, so that the first shows in a
        rate.
        """
        for reason, wording in DROP_REASON_LABELS.items():
            for labels, count in self._counts_by_hook(reason, unit):
                if count or reason is DropReason.POLICY_DENIED:
                    yield {**labels, "reason": wording}, count

    def _get(self, outcome: int, hook: Hook) -> Metric:
        now = self._clock()
        if now - self._read_at >= CACHE_SECONDS:
            self._metrics = dict(self._map.items())
            self._read_at = now
        return self._metrics[_index(outcome, hook)]


def _index(outcome: int, hook: Hook) -> int:
    return outcome * Hook.HOOKS + hook


# Maps drop reasons to Cilium's metric labels, so that its dashboards and alerts keep working.
