"""HTTP flow subsystem: reports the requests and TLS connections that pass Envoy."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from cilia.abi.maps import CT4, CT6
from cilia.abi.structs import Ct4Key, CtEntry
from cilia.model.http.files import proxy_directory
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import Subsystem
from services.agent.core.conntrack.pairs import FlowKey
from services.agent.core.flows.http.connections import Connections
from services.agent.core.flows.http.reader import LogReader
from services.agent.core.flows.http.requests import RequestBudget, RequestFlows
from services.agent.core.flows.subsystem import FlowSubsystem

if TYPE_CHECKING:
    from services.agent.core.flows.http.gateways import GatewayFlows


class HttpFlowSubsystem(Subsystem):
    """The reader of Envoy's access log."""

    has_independent_loops = True

    def __init__(self, config: Config, kernel: Kernel, flows: FlowSubsystem) -> None:
        self._ct4 = self.own(kernel.objects.map(CT4))
        self._ct6 = self.own(kernel.objects.map(CT6))
        budget, consumers = RequestBudget(config.event_limit, config.node_event_limit), flows.request_consumers()
        self._consumers, self._share = consumers, config.event_share
        self._requests = RequestFlows(Connections(self._lookup), budget, consumers)
        self._log = LogReader(proxy_directory(config.state_directory), self._requests, share=config.event_share)
        self._is_enabled = config.proxy.flows
        if self._is_enabled:
            consumers.reader.wait_for_http = self._log.catch_up

    def gateway_flows(self) -> "GatewayFlows":
        """Return a converter for the requests of gateways. Only nodes with replicas import it."""
        from services.agent.core.flows.http.gateways import GatewayFlows

        hidden = self._log.hidden_headers
        return GatewayFlows(
            Connections(self._lookup), self._consumers, self._requests, hidden=hidden, share=self._share
        )

    def _lookup(self, key: FlowKey) -> CtEntry | None:
        return self._ct4.lookup(key) if isinstance(key, Ct4Key) else self._ct6.lookup(key)

    def loops(self) -> dict[str, Loop]:
        """Return the loops that read the log and count its losses."""
        return {"HTTP flows": self._log.run, "lost HTTP flows": self._log.count_discards} if self._is_enabled else {}

    def warnings(self) -> Iterable[str]:
        """Return why the log cannot be read, and which limit a request has exceeded."""
        return filter(None, [self._log.problem, self._requests.problem])

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the counters of the log."""
        metrics.count("access_log", self._requests.counters)
