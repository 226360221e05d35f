"""Flow subsystem: decodes the data plane's events into flows, streams them to clients, and sends
aggregated counts to the recorder component.
"""

import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import compress

from cilia import __version__
from cilia.abi.enums import DnsOutcome, HostConstant
from cilia.abi.maps import DNS_EVENTS, DNS_METRICS, EVENTS
from cilia.abi.structs import DNS_EVENT, EVENT, Event
from cilia.bus.rpc.calls import Calls
from cilia.contracts import flow_events
from cilia.contracts.agent import LoopStatus
from cilia.contracts.flow_events import AgentRun, Flow, FlowStatus, RecalledFlows, RecallFlows
from cilia.contracts.host_policy import GuardedFlow
from cilia.contracts.ids import EndpointId, Identity
from cilia.contracts.messages import Empty
from cilia.contracts.tables import ONE_SHARD
from cilia.kernel.datapath.dns_cache import DnsCaches, LearntAddress
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.loader.settings import SocketScope
from services.agent.base.metrics.packets import register_loss_metric
from services.agent.base.subsystem import Subsystem
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.conntrack.subsystem import ConntrackSubsystem
from services.agent.core.endpoint.store import Endpoints
from services.agent.core.flows.aggregation import DistinctFlows
from services.agent.core.flows.backend_index import BackendIndex
from services.agent.core.flows.export import FlowExport, is_guarded
from services.agent.core.flows.http.requests import Consumers
from services.agent.core.flows.lookups import NameLookup
from services.agent.core.flows.metric_labels import Peer
from services.agent.core.flows.metrics import FlowMetrics
from services.agent.core.flows.reader import DRAIN_BATCH, DnsSource, EventReader, RequestSink, Unreported
from services.agent.core.flows.recent import RecentFlows
from services.agent.core.flows.records.exporter import RecordExporter
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.reconciler import PolicyReconciler


class FlowSubsystem(Subsystem):
    """Connects the event ring buffers to observers, metrics, recent flows and the recorder."""

    has_independent_loops = True

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        node: NodeSubsystem,
        endpoints: Endpoints,
        policy: PolicyReconciler,
        conntrack: ConntrackSubsystem,
        balancer: BalancerSubsystem,
    ) -> None:
        self._ring = self.own(kernel.objects.ring(EVENTS, record_size=EVENT.size, limit=DRAIN_BATCH))
        self._dns_ring = self.own(kernel.objects.ring(DNS_EVENTS, record_size=DNS_EVENT.size, limit=DRAIN_BATCH))
        self._dns_caches = self.own(DnsCaches(kernel.objects))
        self._dns_counters = self.own(kernel.objects.per_cpu_map(DNS_METRICS))
        self._endpoints = endpoints
        self._node = node
        self._guards: Callable[[], Sequence[GuardedFlow]] = tuple
        lookup = self._lookup = NameLookup(
            endpoints,
            node.directory,
            pools=lambda: node.tables.pools.rows(ONE_SHARD).values(),
            clusters=lambda: node.clusters.rows(ONE_SHARD).values(),
            in_force=lambda subject: policy.realised.get(subject, 0),
            service_at=balancer.service_at,
            prefixes=lambda: node.tables.prefixes.rows(ONE_SHARD),
            backend_at=BackendIndex(balancer.directory).find,
            balances_pod_sockets=config.balancer.sockets is SocketScope.PODS,
            is_other_node=balancer.node_paths.is_other_node,
        )
        self._records = bool(config.distinct_flows)
        run = AgentRun(time.time_ns(), kernel.is_first_run)
        self._recent = RecentFlows(config.recent_flows, run=run)
        self._distinct = DistinctFlows(config.distinct_flows, lookup.named_ports, lookup.host_identity)
        self._export = FlowExport(node.bus, config.node, self._distinct)
        self._reader = EventReader(
            self._ring,
            node.bus,
            config.node,
            lookup,
            Unreported(kernel.packets.lost_events, kernel.packets.limited_events),
            share=config.event_share,
            publishes_all=config.flows,
            dns=self._dns_source(),
        )
        self._reader.on_events = conntrack.gc.check_pressure
        self.sinks = self._reader.sinks
        self._request_sinks: list[RequestSink] = [self._distinct.add_request] if self._records else []
        self.observers = self._reader.observers
        self.observers.recent, self.observers.agent_run = self._recent.flows, run
        self._exporter = RecordExporter(
            self._reader.observers, self._reader.name, batches=conntrack.gc.batches, clock_ticks=conntrack.clock.now
        )
        if config.distinct_flows or config.recent_flows:
            self._reader.sinks.subscribe(self._store_flows)
        self._metrics = FlowMetrics(
            config.flow_metrics, lambda: (Peer(pod.full_name, pod.owner) for pod in endpoints), node.directory.pods_at
        )
        self._has_metrics = config.flow_metrics.enabled and (config.telemetry.listen or config.telemetry.otlp_endpoint)
        if self._has_metrics:
            self._reader.sinks.subscribe(self._metrics.add)

    def follow_host(self, subject: Callable[[], Identity], guards: Callable[[], Sequence[GuardedFlow]]) -> None:
        """Name the node's default denials by its enforced version, and record no guarded flow."""
        self._lookup.host_version, self._guards = subject, guards

    def follow_egress(self, gateway_of: Callable[[int, int], tuple[str, str] | None]) -> None:
        """Name the egress gateways of flows, by the path ID and the IP version of their events."""
        self._lookup.gateway_of = gateway_of

    def warnings(self) -> Iterable[str]:
        """Return a warning while a DNS server under a DNS rule is silent."""
        yield self._reader.unanswered.warning(time.monotonic_ns(), self._dns_caches.count_unanswered)

    def request_consumers(self) -> Consumers:
        """Return the consumers of the requests in Envoy's access log."""
        return Consumers(self._reader, self._request_sinks, self._metrics if self._has_metrics else None)

    def node_labels(self) -> tuple[str, ...]:
        """Return this node's labels, as the relay adds them to flows."""
        row = self._node.tables.nodes.rows(ONE_SHARD).get(self._node.registration.node)
        return row.labels if row else ()

    def _dns_source(self) -> DnsSource:
        read = self._dns_counters.lookup
        unreported = Unreported(lambda: read(DnsOutcome.LOST_EVENT) or 0, lambda: read(DnsOutcome.LIMITED_EVENT) or 0)
        return DnsSource(self._dns_ring, self._dns_cache_reader, unreported)

    def _dns_cache_reader(self, endpoint: int) -> Callable[[bytes], list[LearntAddress]]:
        if not endpoint:
            return self._dns_caches.reader(HostConstant.DNS_IFINDEX)
        pod = self._endpoints.get(EndpointId(endpoint))
        return self._dns_caches.reader(pod.ifindex) if pod else lambda _: []

    def _store_flows(self, events: Sequence[Event], flows: Sequence[Flow]) -> None:
        self._recent.add(flows)
        if self._records:
            if self._lookup.host_version():
                kept = [not each for each in map(partial(is_guarded, self._guards()), events, flows)]
                events, flows = [*compress(events, kept)], [*compress(flows, kept)]
            self._distinct.add_all(events, flows)

    def calls(self) -> Calls:
        """Return the handlers for recent flows and flow statistics."""
        return {
            **flow_events.AGENT_FLOWS.handled_by(self._query_recent),
            **flow_events.AGENT_FLOW_STATUS.handled_by(self._status),
        }

    async def _status(self, _: Empty) -> FlowStatus:
        return self._recent.status(__version__)

    async def _query_recent(self, request: RecallFlows) -> RecalledFlows:
        if not request.before:
            await self._reader.catch_up()
        return await run_sliced(self._recent.query_flows(request))

    def loops(self) -> dict[str, Loop]:
        """Return the loops that read events, receive subscriptions and export flows."""
        return {
            "flows": self._reader.run,
            "flow metrics": self._metrics.run,
            "flow observers": self._reader.observers.run,
            "flow records": self._exporter.run,
            "flow export": self._export.run,
        }

    def statuses(self) -> tuple[LoopStatus]:
        """Return how many events were not shown, and why."""
        return (self._reader.status(),)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the counters of events and of distinct flows."""
        self._metrics.register_metrics(metrics)
        register_loss_metric(
            metrics,
            "observer_events_queue",
            lambda: self._reader.dropped + self._reader.dropped_dns + self._reader.dropped_http,
        )
        metrics.count("flows", self._reader.counters)
        metrics.count("distinct_flows", self._distinct.counters)
        text = "aggregated flows that the agent tracks for the recorder component"
        metrics.gauge("distinct_flows", text, lambda: len(self._distinct))
