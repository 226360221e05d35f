"""Gives the scale benchmark three NATS servers, and a certificate and a user for every node."""

import asyncio
import json
from contextlib import suppress
from datetime import UTC, datetime
from typing import Final

from bench.scale.cluster import NAME, NATS_SERVERS, POLL_SECONDS, Cluster, permit_bench
from bench.scale.monitor import Monitor, fetch
from bench.scale.phases import Figures, figure
from bench.scale.population import node_name
from bench.scale.workload import REAL_NODES
from cilia.cli.localcluster.layout import Layout
from cilia.contracts.principals import Principal, Role
from cilia.runtime.pki.directory import HANDSHAKE_SECONDS, PkiDirectory

CLIENT_PORTS: Final = (4222, 4223, 4224)
ROUTE_PORTS: Final = (6222, 6223, 6224)
MONITOR_PORTS: Final = (8222, 8223, 8224)


async def form_nats_cluster(cluster: Cluster) -> Figures:
    """Replace the single NATS server. All components and agents must be stopped."""
    layout, first = cluster.local.layout, cluster.local.process("nats")
    agents = [Principal(Role.AGENT, node_name(each)) for each in range(REAL_NODES, cluster.workload.nodes)]
    await asyncio.to_thread(PkiDirectory(layout.credentials, NAME).issue, agents, (), datetime.now(UTC))
    permit_bench(layout)
    await cluster.stop(["nats"])
    for index, name in enumerate(NATS_SERVERS):
        config = layout.directory / f"nats-{index + 1}.conf"
        config.write_text(_config(layout, index))
        cluster.define(name, (first.command[0], "-c", str(config)), like="nats")
    urls = ",".join(f"nats://{layout.hub_address}:{port}" for port in CLIENT_PORTS)
    for name, process in cluster.local.state.processes.items():
        cluster.define(name, tuple(urls if word == layout.nats else word for word in process.command), like=name)
    monitors = tuple(f"http://127.0.0.1:{port}" for port in MONITOR_PORTS)
    cluster.monitor = Monitor(monitors[0], cluster.monitor.etcd, monitors[1:], cluster.monitor.etcd_tls)
    await start_nats(cluster)
    await cluster.bus.wait_connected()
    yield figure("nats.start.cpu_s", "s", [cluster.cpu()[name] for name in NATS_SERVERS])


async def start_nats(cluster: Cluster) -> None:
    """Start the servers that are down, and wait until each has routes to the others."""
    for name in set(NATS_SERVERS) - cluster.pids().keys():
        cluster.local.start(name, wait=False)
    for url in cluster.monitor.servers:
        while True:
            with suppress(OSError):
                routes = json.loads(await fetch(f"{url}/routez"))["routes"]
                if len({each["remote_id"] for each in routes}) == len(NATS_SERVERS) - 1:
                    break
            await asyncio.sleep(POLL_SECONDS)


def _config(layout: Layout, index: int) -> str:
    """Return a server's configuration, with the same limits and routes as in the Helm chart."""
    host, files = layout.hub_address, {"ca_file": "ca.crt", "cert_file": "tls.crt", "key_file": "tls.key"}
    tls = {key: str(layout.credentials / Role.NATS / f"peers-{name}") for key, name in files.items()}
    routes = {
        "name": "cilia",
        "listen": f"{host}:{ROUTE_PORTS[index]}",
        "routes": [f"nats://{host}:{port}" for port in ROUTE_PORTS],
        "ping_interval": "2s",
        "ping_max": 2,
        "tls": {**tls, "timeout": HANDSHAKE_SECONDS},
    }
    common = layout.nats_config.read_text().replace(f":{MONITOR_PORTS[0]}", f":{MONITOR_PORTS[index]}")
    return f'{common}listen: "{host}:{CLIENT_PORTS[index]}"\ncluster {json.dumps(routes, indent=1)}\n'
