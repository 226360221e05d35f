"""The hubble component: collects all nodes' flows for Hubble's API, the web page and the history.

The component is optional. It has read-only permissions on NATS, and no access to etcd. Each replica
records its own history of flows, and a query merges the histories of all replicas.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import NoReturn

from cilia.bus import connect_bus
from cilia.bus.rpc.calls import Calls, serve, serve_alone
from cilia.bus.rpc.discovery import DiscoveryResponder
from cilia.bus.rpc.reports import BUILD, report_calls
from cilia.bus.rpc.settings import RunningSettings
from cilia.client.session import Session
from cilia.contracts.messages import Empty, OwnCertificate
from cilia.contracts.replicas import PROCESS_CERTIFICATE, REPLICA_STATUS, ReplicaStatus
from cilia.contracts.tables import NODES, ONE_SHARD, STALE_NODES, with_agents
from cilia.flows.hubble.api import hubble_api
from cilia.flows.relay.agents import ClusterAgents
from cilia.flows.relay.relay import Relay
from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Metrics, add_process_metrics
from cilia.runtime.diagnostics.telemetry import open_telemetry
from cilia.runtime.net.tls import own_certificate
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.hosting import open_stop_event, report_started
from cilia.runtime.process.lifecycle import Loop, run_service, supervise
from cilia.table.subscriber import TableSubscriber
from services.hubble.api import api_loops
from services.hubble.config import Config
from services.hubble.history.subsystem import open_history
from services.hubble.otlp.export import FlowExport
from services.hubble.web.server import page_loops


async def run(config: Config) -> None:
    """Serve until the process is stopped."""
    metrics = Metrics()
    async with (
        open_stop_event() as stop,
        connect_bus(config.nats, cluster=config.cluster, name=f"hubble.{config.replica}") as bus,
        open_history(bus, config.history, metrics, cluster=config.cluster) as history,
    ):
        add_process_metrics(metrics)
        otlp = FlowExport(config.otlp, config.cluster, metrics)
        nodes, stale = TableSubscriber(bus, NODES, [ONE_SHARD]), TableSubscriber(bus, STALE_NODES, [ONE_SHARD])
        agents = lru_cache(maxsize=1)(lambda _sequence: with_agents(nodes.rows(ONE_SHARD)))
        relay = Relay(
            ClusterAgents(
                bus,
                lambda: agents((nodes.sequence(ONE_SHARD), len(nodes.rows(ONE_SHARD)))),
                lambda: stale.rows(ONE_SHARD),
            )
        )
        relay.register_metrics(metrics)

        def ailment() -> str:
            if not bus.connected:
                return bus.problem
            return "" if nodes.complete or relay.agents.nodes() else "the node list has not been received yet"

        def warnings() -> tuple[str, ...]:
            of_history = (text for each in history.databases for text in each.warnings())
            return *of_history, *otlp.warnings(), *config.telemetry.tls_warnings()

        api = hubble_api(relay, config.cluster, ailment, is_secure=bool(config.nats.credentials))
        loops: dict[str, Loop] = {
            **api_loops(config.api, api, metrics),
            "nodes": nodes.run,
            "stale nodes": stale.run,
            "otlp": lambda: otlp.run(bus),
            **history.loops,
            "requests": lambda: serve(bus, "hubble", history.calls),
            "own calls": lambda: serve_alone(bus, "hubble", _replica_calls(config, metrics, ailment, warnings)),
            "discovery": DiscoveryResponder(bus, "hubble", cluster=config.cluster, replica=config.replica).run,
            "health": lambda: serve_health(config.telemetry.listen, metrics, ailment, tls=config.telemetry),
        }
        loops |= page_loops(config.web, Session(bus, config.cluster), relay, config.nats)
        report_started(metrics, ailment)
        with open_telemetry(config.telemetry, "hubble", metrics, config.replica):
            await supervise(loops, stop=stop)


def _replica_calls(
    config: Config, metrics: Metrics, ailment: Callable[[], str], warnings: Callable[[], tuple[str, ...]]
) -> Calls:
    """Return the calls that every replica handles itself: status, settings and diagnostics."""

    async def status(_: Empty) -> ReplicaStatus:
        return ReplicaStatus(config.replica, leading=True, ailment=ailment(), build=BUILD, warnings=warnings())

    async def certificate(_: Empty) -> OwnCertificate:
        return own_certificate(config.nats.credentials)

    settings = RunningSettings(config.replica, config, own=("replica", "telemetry.listen"))
    reports = report_calls(config.replica, settings, metrics)
    own = {**REPLICA_STATUS.handled_by(status), **PROCESS_CERTIFICATE.handled_by(certificate)}
    return {**own, **settings.calls(), **reports}


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("hubble", Config, per_epoch(run))


if __name__ == "__main__":
    main()
