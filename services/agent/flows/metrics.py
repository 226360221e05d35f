"""Counts the flows from the event reader as Hubble's flow metrics.

Each flow only increments a counter shared by similar flows. Labels are computed when the metrics
are read.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import lru_cache, partial
from typing import Any, Final

from cilia.contracts.flow_events import Flow
from cilia.contracts.labels import cluster_in
from cilia.contracts.names import in_cluster
from cilia.errors import Refused, Unavailable
from cilia.metrics import Metrics, Series
from services.agent.config import FlowMetricsConfig
from services.agent.flows.metric_labels import DnsTraits, Traits, context_of, dns_series_of, dns_traits, series_of
from services.agent.flows.series import End, Pairs, SeriesTable

log = logging.getLogger(__name__)

TALLIES: Final = 2048
"""Tallies that wait for their labels."""
AT_ONCE: Final = 256
"""Addresses of one question about pods: the answer has their labels, and must fit a message."""
SIDES: Final = ("source", "destination")


class FlowMetrics:
    """Counters of flows. ``add`` is the sink, ``run`` goes to the supervisor.

    Args:
        local: Gives the pods of this node, as ``namespace/name``.
        locate: Gives the pods that have some addresses now, likewise.
    """

    def __init__(
        self,
        config: FlowMetricsConfig,
        local: Callable[[], Iterable[str]],
        locate: Callable[[Sequence[str]], Awaitable[Iterable[str]]],
    ) -> None:
        self._config = config
        self._local = local
        self._locate = locate
        self._tallies = Counter[tuple[Any, ...]]()
        self._table = SeriesTable(config.most_series)
        self._context = lru_cache(TALLIES)(partial(context_of, config.context))

    def add(self, _events: object, flows: Sequence[Flow]) -> None:
        """Count flows."""
        has_context = bool(self._config.context)
        self._tallies.update(
            [
                (
                    dns_traits(f, f.dns)
                    if f.dns
                    else (f.kind, f.verdict, f.protocol, f.reason, f.direction, f.tcp_flags, f.hook, ":" in f.source),
                    _pod(f.source_endpoint, f.source_labels, f.source) if has_context else None,
                    _pod(f.destination_endpoint, f.destination_labels, f.destination) if has_context else None,
                )
                for f in flows
            ]
        )
        if len(self._tallies) > TALLIES:
            self._label()

    def measure(self, metrics: Metrics) -> None:
        """Show the flows' counters, and those of their bounds."""
        metrics.counters("hubble_flows_processed_total", "flow events processed", partial(self._read, "flow"))
        metrics.counters("hubble_drop_total", "flow events for dropped packets", partial(self._read, "drop"))
        metrics.counters("hubble_policy_verdicts_total", "policy verdict events", partial(self._read, "policy"))
        metrics.counters(
            "hubble_tcp_flags_total", "TCP flags in flow events for forwarded packets", partial(self._read, "tcp")
        )
        metrics.counters("hubble_dns_queries_total", "DNS queries in flow events", partial(self._read, "dns query"))
        metrics.counters(
            "hubble_dns_responses_total", "DNS answers in flow events", partial(self._read, "dns response")
        )
        metrics.counters(
            "hubble_dns_response_types_total",
            "records in the DNS answers of flow events",
            partial(self._read, "dns type"),
        )
        metrics.count("flow_series", self._table.counters)
        metrics.gauge("flow_series", "flow metric series with context labels", lambda: len(self._table))

    async def run(self) -> None:
        """Remove the series of pods that have gone, until cancelled."""
        while True:
            await asyncio.sleep(self._config.sweep_seconds)
            if self._table:
                await self.sweep()

    async def sweep(self) -> None:
        """Ask which silent pods live; without an answer all series stay."""
        local = {self._context(side, pod) for pod in self._local() for side in SIDES}
        self._label()
        try:
            dead = await self._find_dead(self._table.doubted(local))
        except (Refused, Unavailable) as error:
            log.info("failed to prune the metric series of deleted pods, will retry: %s", error)
            return
        self._label()
        self._table.sweep(dead, local)

    async def _find_dead(self, doubted: Mapping[str, str]) -> set[str]:
        dead, addresses = set(doubted), sorted(set(doubted.values()) - {""})
        for first in range(0, len(addresses), AT_ONCE):
            dead.difference_update(await self._locate(addresses[first : first + AT_ONCE]))
        return dead

    def _read(self, metric: str) -> Series:
        self._label()
        return self._table.read(metric)

    def _label(self) -> None:
        for (traits, *pods), count in self._tallies.items():
            source, destination = map(self._end, SIDES, pods)
            for metric, labels in _series(traits):
                self._table.add(metric, labels, source, destination, count)
        self._tallies.clear()

    def _end(self, side: str, pod: tuple[str, str] | None) -> End:
        return End(self._context(side, pod[0]), *pod) if pod else End()


def _pod(name: str, labels: tuple[str, ...], address: str) -> tuple[str, str] | None:
    return (in_cluster(cluster_in(labels), name), address) if name else None


@lru_cache(512)
def _series(traits: tuple[Any, ...]) -> tuple[tuple[str, Pairs], ...]:
    return tuple(dns_series_of(traits) if isinstance(traits, DnsTraits) else series_of(Traits(*traits)))
