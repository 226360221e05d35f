"""Entry point of the manager, which runs etcd and NATS on Kubernetes."""

import asyncio
from signal import SIGINT, SIGTERM

from cilia.contracts.servers import Servers
from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Metrics, add_process_metrics
from cilia.runtime.process.lifecycle import Loop, run_service, stop_on_signals, supervise
from services.kubernetes.api.client import connect_api
from services.kubernetes.enrolment.issuer import EnrolmentServer, Issuer
from services.kubernetes.manager.config import Config
from services.kubernetes.manager.context import Context
from services.kubernetes.manager.leader import lead_when_elected
from services.kubernetes.manager.local import LocalServers


async def run(config: Config) -> None:
    """Run until a stop signal arrives, and this pod's etcd member has been handed over."""
    metrics, stop = Metrics(), asyncio.Event()
    add_process_metrics(metrics)
    async with stop_on_signals(SIGTERM, SIGINT) as signalled, connect_api(config.api) as client:
        context = Context(client, config)
        issuer = Issuer(client, config.issuer(Servers(epoch="")))
        local = LocalServers(context, issuer)

        async def stop_after_hand_over() -> None:
            await signalled.wait()
            await local.hand_over()
            stop.set()
            await asyncio.Event().wait()

        loops: dict[str, Loop] = {
            "record": context.records.watch.run,
            "pods": context.pods.run,
            "nodes": issuer.nodes.run,
            "nats users": issuer.sync_nats_users,
            "requests": EnrolmentServer(client, issuer.config, issuer).serve,
            "servers": local.run,
            "leader": lambda: lead_when_elected(context),
            "hand-over": stop_after_hand_over,
            "health": lambda: serve_health(config.health, metrics, local.problem, tls=config.telemetry),
        }
        await supervise(loops, stop=stop)


if __name__ == "__main__":
    run_service("manager", Config, run)
