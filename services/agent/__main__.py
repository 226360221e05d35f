"""Entry point of the node agent: sets up the data plane, the bus and the agent's subsystems.

It then supervises the loops of those subsystems (:mod:`services.agent.room`).
"""

import asyncio
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from signal import SIGINT, SIGTERM
from typing import TypeVar

from cilia.bus import Bus, open_bus
from cilia.lifecycle import run_service, stop_on_signals, supervise
from cilia.metrics import Metrics
from cilia.settings import RunningSettings
from cilia.telemetry import open_telemetry
from services.agent.announcer.room import AnnouncerRoom
from services.agent.api.room import ApiRoom
from services.agent.api.status import Status
from services.agent.balancer.room import BalancerRoom
from services.agent.checks.room import CheckRoom
from services.agent.cni.deletions import Deletions
from services.agent.cni.room import CniRoom
from services.agent.config import OWN_SETTINGS, Config
from services.agent.conntrack.room import ConntrackRoom
from services.agent.drift.loop import Look
from services.agent.drift.reporter import DriftReporter
from services.agent.drift.room import DriftRoom, LookGroup
from services.agent.endpoint.room import EndpointRoom, PodStore
from services.agent.events.room import EventRoom
from services.agent.events.sources import note_drift, note_endpoint, note_peer, note_policy
from services.agent.flows.room import FlowRoom
from services.agent.health.endpoint import HealthEndpoint
from services.agent.health.link import HealthLink
from services.agent.health.node_port import HealthPort
from services.agent.health.room import HealthRoom
from services.agent.host.room import HostRoom
from services.agent.ipcache.room import IpcacheRoom
from services.agent.kernel import Kernel, open_kernel
from services.agent.lock import lock_node
from services.agent.mesh.room import MeshRoom
from services.agent.metrics.pressure import Pressure
from services.agent.nat.room import NatRoom
from services.agent.node.room import NodeRoom
from services.agent.policy.room import PolicyRoom
from services.agent.probes.room import ProbeRoom
from services.agent.room import Room, join_loops
from services.agent.routes.room import RouteRoom
from services.agent.sockets.room import SocketRoom
from services.agent.workloads.room import WorkloadRoom

R = TypeVar("R", bound=Room)


async def run(config: Config) -> None:
    """Run the agent until a signal says stop; pods keep talking after it, and before the bus is
    there.
    """
    with lock_node(config):
        async with stop_on_signals(SIGTERM, SIGINT) as stop, open_kernel(config) as kernel:
            await run_over(kernel, config, stop)


async def run_over(kernel: Kernel, config: Config, stop: asyncio.Event) -> None:
    """Run the agent over a kernel until told to stop."""
    metrics = Metrics()
    async with (
        open_bus(config.nats, cluster=config.cluster, name=f"agent.{config.node}") as bus,
        AsyncExitStack() as stack,
    ):
        rooms = await open_rooms(config, kernel, bus, metrics, stack)
        stack.enter_context(open_telemetry(config.telemetry, "agent", metrics, config.node))
        await supervise(join_loops(rooms), stop=stop)


async def open_rooms(config: Config, kernel: Kernel, bus: Bus, metrics: Metrics, stack: AsyncExitStack) -> list[Room]:
    """Open the rooms, each over those before it, and join them; state has come back by then.

    Args:
        stack: Closes them.
    """

    def opened(room: R) -> R:
        stack.callback(room.close)
        return room

    events = EventRoom(bus, config.node)
    store = PodStore(config)
    store.endpoints.listeners.append(partial(note_endpoint, events.log))
    deletions = Deletions(Path(config.cni_deletions))
    deletions.mark(store.endpoints)
    node = opened(NodeRoom(config, kernel, bus))
    policy = opened(PolicyRoom(config, kernel, bus, node.tables, store.count))
    conntrack = opened(ConntrackRoom(config, kernel))
    ipcache = opened(IpcacheRoom(config, kernel, node, policy.reconciler, lambda: conntrack.gc.peers))
    host = opened(await HostRoom.open(kernel, node, ipcache.revisions.renew))
    host.tell(lambda: ipcache.reconciler.set_host_addresses(host.addresses.own))
    policy.peers = ipcache.peers
    routes = opened(await RouteRoom.open(config, kernel, node.tables, stack))
    nat = opened(NatRoom(config, kernel, node.tables))
    balancer = opened(BalancerRoom(config, kernel, node, lambda: len(store.endpoints)))
    endpoints = opened(
        await EndpointRoom.open(config, kernel, store, node, policy.reconciler, ipcache, conntrack.gc.purge)
    )
    flows = opened(
        FlowRoom(config, kernel, node, store.endpoints, policy.reconciler, conntrack=conntrack, balancer=balancer)
    )
    sockets = opened(SocketRoom(config, kernel, balancer, store.endpoints))
    gc, services = conntrack.gc, balancer.directory
    mesh = opened(MeshRoom(config, kernel, node, ipcache, routes, conntrack=gc, services=services, sinks=flows.sinks))
    addresses = ipcache.looks() | host.looks() | endpoints.looks() | node.looks() | nat.looks() | balancer.looks()
    addresses |= sockets.looks() | mesh.looks()
    health_link = HealthLink(kernel, endpoints.links, endpoints.table)
    looks = _group_looks(config, kernel, policy, endpoints, health_link, routes, addresses)
    drift = opened(DriftRoom(DriftReporter(bus, config.node), looks))
    health_endpoint = _health_endpoint(config, health_link, balancer, store)
    health = HealthRoom(config, partial(note_peer, events.log), health_endpoint)

    policy.acknowledgements.listeners.append(partial(note_policy, events.log))
    drift.reporter.listeners.append(partial(note_drift, events.log))
    node.feeds += [ipcache.feed_nodes, routes.reconciler.feed, nat.reconciler.feed, health.feed]
    node.registered += [ipcache.registered, routes.registered, host.registered, health_endpoint.registered]
    node.comparisons.append(endpoints.compare)
    workloads = WorkloadRoom(config, node, endpoints, host, balancer) if config.kubernetes.enabled else None
    cni = opened(CniRoom(config, kernel, node, endpoints, deletions, workloads.pods if workloads else None))
    probes = opened(ProbeRoom(kernel, endpoints, echo_port=config.health.port))
    rooms: list[Room] = [kernel, node, host, ipcache, routes, nat, policy, conntrack, drift, endpoints, flows, cni]
    rooms += [balancer, mesh, sockets, probes, events, health, *filter(None, [workloads])]
    rooms.append(opened(CheckRoom(config, node, balancer.directory, events.log)))
    rooms.append(AnnouncerRoom(config.cluster, kernel, bus, balancer.directory, events.log))
    rooms += map(opened, _optional_rooms(config, flows, events))
    status = _status(config, kernel, node, endpoints, cni, health, rooms)
    _measure(metrics, kernel, status, rooms)
    calls = {name: call for room in rooms for name, call in room.calls().items()}
    return [*rooms, ApiRoom(config, kernel, node, endpoints, policy, ipcache, status, metrics, calls, flows.sinks)]


def _status(
    config: Config,
    kernel: Kernel,
    node: NodeRoom,
    endpoints: EndpointRoom,
    cni: CniRoom,
    health: HealthRoom,
    rooms: list[Room],
) -> Status:
    settings = RunningSettings(config.node, config, (live for room in rooms for live in room.live()), OWN_SETTINGS)
    return Status(
        config,
        node,
        endpoints,
        rooms,
        settings,
        missing_features=kernel.missing_features(),
        defences_off=kernel.defences_off(),
        unprotected=cni.unprotected,
        health=health.summarize,
    )


def _measure(metrics: Metrics, kernel: Kernel, status: Status, rooms: list[Room]) -> None:
    status.measure(metrics)
    entries = {name: read for room in rooms for name, read in room.map_entries().items()}
    Pressure(kernel.objects, entries).measure(metrics)


def _optional_rooms(config: Config, flows: FlowRoom, events: EventRoom) -> Iterator[Room]:
    """Yield the rooms whose imports a node pays for only if it wants them."""
    if config.hubble_socket:
        from services.agent.hubble.room import HubbleRoom

        yield HubbleRoom(config, flows, events)


def _health_endpoint(config: Config, link: HealthLink, balancer: BalancerRoom, store: PodStore) -> HealthEndpoint:
    return HealthEndpoint(config, link, HealthPort(config, balancer.reconciler.keep_unlisted, store.endpoints).keep)


def _group_looks(
    config: Config,
    kernel: Kernel,
    policy: PolicyRoom,
    pods: EndpointRoom,
    health: HealthLink,
    routes: RouteRoom,
    addresses: dict[str, Look],
) -> dict[str, LookGroup]:
    return {
        "policy": LookGroup(policy.looks(), config.drift_seconds),
        "address": LookGroup(addresses, config.drift_seconds),
        "link": LookGroup(pods.link_watch.looks(), config.drift_seconds, pods.link_watch.pause),
        "program": LookGroup(kernel.looks(lambda: pods.endpoints.devices() | health.devices()), config.drift_seconds),
        "route": LookGroup(routes.looks(), config.routes_refresh_seconds, routes.pause),
    }


def main() -> None:
    """Entry point of ``cilia-agent``."""
    run_service("agent", Config, run)


if __name__ == "__main__":
    main()
