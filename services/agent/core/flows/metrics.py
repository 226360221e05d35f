"""Computes Hubble's flow metrics from this node's flows.

To keep the cost per flow low, similar flows are grouped, and only each flow's port or DNS name is
stored. The metric labels are computed later, when the metrics are read or the groups have grown.
"""

import asyncio
import logging
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import lru_cache, partial
from typing import Any, Final

from cilia.contracts.flow_events import Flow
from cilia.contracts.identities import Reserved
from cilia.envoy.access_log import RequestHead
from cilia.flows.selection import ends_of
from cilia.runtime.diagnostics.metrics import Histogram, Labels, Metrics, Series
from cilia.runtime.errors import Refused, Unavailable
from services.agent.core.flows.http.metric_labels import DURATION, http_series_of
from services.agent.core.flows.metric_labels import (
    DnsSeriesFields,
    Peer,
    Sample,
    Traits,
    context_labels,
    dns_series_fields,
    dns_series_of,
    icmp_type_of,
    series_of,
)
from services.agent.core.flows.series import End, Key, SeriesTable
from services.agent.core.flows.settings import FlowMetricsConfig

log = logging.getLogger(__name__)

TALLIES: Final = 2048
"""Number of groups of similar flows above which their labels are computed."""
MAX_PENDING: Final = 8192
"""Number of pending flows above which their labels are computed."""
LOOKUP_BATCH_SIZE: Final = 256
"""Maximum addresses per pod lookup. The response includes labels, and must fit into a message."""
SIDES: Final = ("source", "destination")
WORLD: Final = Reserved.WORLD.label
METRICS: Final = {
    "flow": ("hubble_flows_processed_total", "flow events processed"),
    "drop": ("hubble_drop_total", "flow events for dropped packets"),
    "policy": ("hubble_policy_verdicts_total", "policy verdict events"),
    "tcp": ("hubble_tcp_flags_total", "TCP flags in flow events for forwarded packets"),
    "icmp": ("hubble_icmp_total", "flow events for ICMP messages"),
    "port": ("hubble_port_distribution_total", "flow events for forwarded packets other than replies"),
    "world": ("hubble_flows_to_world_total", "flow events for packets to addresses outside the cluster"),
    "dns query": ("hubble_dns_queries_total", "DNS queries in flow events"),
    "dns response": ("hubble_dns_responses_total", "DNS answers in flow events"),
    "dns type": ("hubble_dns_response_types_total", "records in the DNS answers of flow events"),
    "http request": ("hubble_http_requests_total", "finished HTTP requests"),
    "http response": ("hubble_http_responses_total", "HTTP responses, with the option http:v1"),
}


class FlowMetrics:
    """Hubble's flow metrics. ``add`` is the flow sink, and the supervisor runs ``run``.

    Args:
        local: Returns the pods of this node.
        locate: Returns the current pods at the given addresses, as ``[cluster/]namespace/name``.
    """

    def __init__(
        self,
        config: FlowMetricsConfig,
        local: Callable[[], Iterable[Peer]],
        locate: Callable[[Sequence[str]], Awaitable[Iterable[str]]],
    ) -> None:
        self._config = config
        self._local = local
        self._locate = locate
        self._tallies = defaultdict[tuple[Any, ...], list[Any]](list)
        """Traits, with both ends if there is a context -> the port or DNS name of each flow."""
        self._pending = 0
        self._table = SeriesTable(config.most_series)
        self._durations = defaultdict[Key, Histogram](Histogram)
        """Each histogram lives as long as the series of the table that has its key."""
        self._end = lru_cache(TALLIES)(lambda side, fields: context_labels(config, side, Peer(*fields)))
        self.has_context = bool(config.context or config.source_context or config.destination_context)
        self._has_ips = "ip" in (*config.source_context, *config.destination_context)

    def add(self, _events: object, flows: Sequence[Flow]) -> None:
        """Count flows."""
        tallies, has_context, has_ips = self._tallies, self.has_context, self._has_ips
        key: tuple[Any, ...]
        detail: int | str
        for f in flows:
            if f.http is not None:  # add_requests has counted it
                continue
            if f.dns is None:
                detail = f.destination_port
                key = (  # the fields of Traits; a plain tuple is faster to build
                    f.kind,
                    f.verdict,
                    f.protocol,
                    f.reason,
                    f.direction,
                    f.tcp_flags,
                    f.hook,
                    ":" in f.source,
                    f.is_reply,
                    not f.destination_endpoint and WORLD in f.destination_labels,
                    f.icmp_error,
                    f.icmp_code,
                    f.match,
                    f.egress,
                )
            else:
                key, detail = dns_series_fields(f, f.dns), f.dns.query.removesuffix(".") + "."
            if has_context:
                sender = f.source if f.source_endpoint or has_ips else ""
                receiver = f.destination if f.destination_endpoint or has_ips else ""
                key = (
                    key,
                    (f.source_endpoint, f.source_owner, f.source_labels, f.source_names, sender),
                    (f.destination_endpoint, f.destination_owner, f.destination_labels, f.destination_names, receiver),
                )
            tallies[key].append(detail)
        self._pending += len(flows)
        if len(tallies) > TALLIES or self._pending > MAX_PENDING:
            self._flush_tallies()

    def add_requests(
        self, head: RequestHead, flow: Flow | None, *, count: int, latencies_us: Sequence[int], weight: int = 1
    ) -> None:
        """Count similar finished requests. ``flow`` names their ends, if there is a context.

        Args:
            weight: Number of requests that each latency stands for.
        """
        peers = [(end.pod, end.owner, end.labels, end.names, end.address) for end in ends_of(flow)] if flow else []
        for metric, labels, is_reply in http_series_of(head, self._config.options):
            source, destination = [*map(self._end, SIDES, peers[::-1] if is_reply else peers)] or (End(), End())
            key = self._table.add(metric, labels, source, destination, count)
            if metric == DURATION:
                self._durations[key].observe_all([each / 1e6 for each in latencies_us], weight)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the flow metrics, and the metrics about their series limits."""
        for metric, (name, text) in METRICS.items():
            metrics.counters(name, text, partial(self._read_metric, metric))
        text = "time from the start of an HTTP request to the start of its response"
        metrics.histograms("hubble_http_request_duration_seconds", text, self._read_durations)
        metrics.count("flow_series", self._table.counters)
        metrics.gauge("flow_series", "flow metric series with source or destination labels", lambda: len(self._table))

    async def run(self) -> None:
        """Remove idle open series and the series of deleted pods, until cancelled."""
        while True:
            await asyncio.sleep(self._config.sweep_seconds)
            await self.sweep()

    async def sweep(self) -> None:
        """Expire idle open series and those of deleted pods. If the lookup fails, all pods are
        kept.
        """
        self._flush_tallies()
        self._table.expire()
        self._prune_durations()
        if not self._table:
            return
        local = {self._end(side, pod).context for pod in self._local() for side in SIDES}
        try:
            dead = await self._find_deleted_pods(self._table.idle_remote_pods(local))
        except (Refused, Unavailable) as error:
            log.info("failed to prune the metric series of deleted pods, will retry: %s", error)
            return
        self._flush_tallies()
        self._table.sweep(dead, local)
        self._prune_durations()

    def _prune_durations(self) -> None:
        for key in [key for key in self._durations if key not in self._table]:
            del self._durations[key]

    def _read_durations(self) -> list[tuple[Labels, Histogram]]:
        return [(dict(sum(key[1:], ())), histogram) for key, histogram in self._durations.items()]

    async def _find_deleted_pods(self, doubted: Mapping[str, str]) -> set[str]:
        dead, addresses = set(doubted), sorted(set(doubted.values()) - {""})
        for first in range(0, len(addresses), LOOKUP_BATCH_SIZE):
            dead.difference_update(await self._locate(addresses[first : first + LOOKUP_BATCH_SIZE]))
        return dead

    def _read_metric(self, metric: str) -> Series:
        self._flush_tallies()
        return self._table.read(metric)

    def _flush_tallies(self) -> None:
        for key, details in self._tallies.items():
            if self.has_context:
                self._count(key[0], (self._end("source", key[1]), self._end("destination", key[2])), details)
            else:
                self._count(key, (End(), End()), details)
        self._tallies.clear()
        self._pending = 0

    def _count(self, traits: tuple[Any, ...], ends: tuple[End, End], details: Sequence[Any]) -> None:
        for metric, labels, detail in _series(traits, self._config.options):
            if not detail:
                self._table.add(metric, labels, *ends, len(details))
            elif metric == "icmp":
                for number, count in Counter(details).items():
                    self._table.add(metric, (*labels, (detail, icmp_type_of(Traits(*traits), number))), *ends, count)
            else:
                self._table.add_open(metric, labels, *ends, label=detail, counts=Counter(details))


@lru_cache(512)
def _series(traits: tuple[Any, ...], options: tuple[str, ...]) -> tuple[Sample, ...]:
    if isinstance(traits, DnsSeriesFields):
        return tuple(dns_series_of(traits, options))
    return tuple(series_of(Traits(*traits), options))
