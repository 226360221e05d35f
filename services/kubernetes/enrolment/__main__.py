"""Entry point of the issuer, which creates and renews Cilia's certificates on Kubernetes."""

from signal import SIGINT, SIGTERM

from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Metrics, add_process_metrics
from cilia.runtime.process.lifecycle import run_service, stop_on_signals, supervise
from services.kubernetes.api.client import connect_api
from services.kubernetes.enrolment.config import Config
from services.kubernetes.enrolment.issuer import Issuer
from services.kubernetes.enrolment.requests import EnrolmentServer


async def run(config: Config) -> None:
    """Run the issuer until it receives a stop signal."""
    metrics = Metrics()
    add_process_metrics(metrics)
    async with stop_on_signals(SIGTERM, SIGINT) as stop, connect_api(config.api) as client:
        issuer = Issuer(client, config)

        def ailment() -> str:
            return "" if issuer.is_serving.is_set() else "Secrets and Nodes have not been loaded yet"

        loops = {
            "nodes": issuer.nodes.run,
            "credentials": issuer.sync_credentials,
            "nats": issuer.sync_nats_users,
            "etcd": issuer.sync_etcd_users,
            "etcd members": issuer.sync_etcd_members,
            "requests": EnrolmentServer(client, config, issuer).serve,
            "health": lambda: serve_health(config.health, metrics, ailment, tls=config.telemetry),
        }
        await supervise(loops, stop=stop)


if __name__ == "__main__":
    run_service("issuer", Config, run)
