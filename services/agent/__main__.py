"""Entry point of the node agent: sets up the data plane, the bus and the agent's subsystems.

It then supervises the loops of those subsystems (:mod:`services.agent.subsystem`).
"""

import asyncio
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from signal import SIGINT, SIGTERM
from typing import NamedTuple, TypeVar

from cilia.bus import Bus, open_bus
from cilia.diagnostics.metrics import Metrics
from cilia.diagnostics.telemetry import open_telemetry
from cilia.process.lifecycle import run_service, stop_on_signals, supervise
from cilia.rpc.settings import RunningSettings
from services.agent.api.docker import DockerSubsystem
from services.agent.api.status import Status
from services.agent.api.subsystem import ApiSubsystem
from services.agent.base.malloc import use_one_arena
from services.agent.config import OWN_SETTINGS, Config
from services.agent.datapath.conntrack.subsystem import ConntrackSubsystem
from services.agent.datapath.drift.loop import Look
from services.agent.datapath.drift.reporter import DriftReporter
from services.agent.datapath.drift.subsystem import DriftSubsystem, LookGroup
from services.agent.datapath.kernel import Kernel, open_kernel
from services.agent.lb.announced_addresses import AnnouncementsSubsystem
from services.agent.lb.balancer.subsystem import BalancerSubsystem
from services.agent.lb.bgp.subsystem import BgpSubsystem
from services.agent.lb.l2.subsystem import AnnouncerSubsystem
from services.agent.lb.names.subsystem import open_names
from services.agent.lb.service_health.subsystem import CheckSubsystem
from services.agent.lb.sockets.subsystem import SocketSubsystem
from services.agent.monitoring.connectivity_pods.subsystem import ProbeSubsystem
from services.agent.monitoring.events.sources import note_drift, note_endpoint, note_peer, note_policy
from services.agent.monitoring.events.subsystem import EventSubsystem
from services.agent.monitoring.flows.http.subsystem import HttpFlowSubsystem
from services.agent.monitoring.flows.subsystem import FlowSubsystem
from services.agent.monitoring.metrics.pressure import Pressure
from services.agent.monitoring.node_health.endpoint import HealthEndpoint
from services.agent.monitoring.node_health.link import HealthLink
from services.agent.monitoring.node_health.node_port import HealthPort
from services.agent.monitoring.node_health.subsystem import HealthSubsystem
from services.agent.network.host.subsystem import HostSubsystem
from services.agent.network.ipcache.maps import read_ipcache
from services.agent.network.ipcache.subsystem import IpcacheSubsystem
from services.agent.network.mesh.subsystem import MeshSubsystem
from services.agent.network.nat.subsystem import NatSubsystem
from services.agent.network.node.memory import MemorySubsystem
from services.agent.network.node.subsystem import NodeSubsystem
from services.agent.network.routes.entry_nodes import EntryNodeSubsystem
from services.agent.network.routes.subsystem import RouteSubsystem
from services.agent.pods.cni.deletions import Deletions
from services.agent.pods.cni.subsystem import CniSubsystem
from services.agent.pods.endpoint.rejoining import RejoiningSubsystem
from services.agent.pods.endpoint.subsystem import EndpointSubsystem, PodStore
from services.agent.pods.workloads.redirects import Redirects
from services.agent.pods.workloads.subsystem import WorkloadSubsystem
from services.agent.security.dns.listing import FqdnSubsystem
from services.agent.security.dns.process import DnsProcessSubsystem
from services.agent.security.dns.subsystem import DnsSubsystem
from services.agent.security.encryption.datapath import Datapath
from services.agent.security.encryption.subsystem import EncryptionSubsystem
from services.agent.security.policy.subsystem import PolicySubsystem
from services.agent.security.proxy.subsystem import ProxySubsystem
from services.agent.state.lock import lock_node
from services.agent.state.owner import has_state
from services.agent.subsystem import Subsystem, join_loops

R = TypeVar("R", bound=Subsystem)


async def run(config: Config) -> None:
    """Run the agent until SIGTERM or SIGINT.

    Pods keep their connectivity before the agent has connected to NATS, and after it exits.
    """
    is_first_run = not has_state(config)
    with lock_node(config):
        async with stop_on_signals(SIGTERM, SIGINT) as stop, open_kernel(config) as kernel:
            kernel.is_first_run = is_first_run
            await run_over(kernel, config, stop)


async def run_over(kernel: Kernel, config: Config, stop: asyncio.Event) -> None:
    """Run all subsystems on a loaded data plane until ``stop`` is set."""
    metrics = Metrics()
    async with (
        open_bus(config.nats, cluster=config.cluster, name=f"agent.{config.node}") as bus,
        AsyncExitStack() as stack,
    ):
        subsystems = await open_subsystems(config, kernel, bus, metrics, stack)
        stack.enter_context(open_telemetry(config.telemetry, "agent", metrics, config.node))
        await supervise(join_loops(subsystems), stop=stop)


class _Core(NamedTuple):
    """The subsystems that program the data plane or read its flows."""

    node: NodeSubsystem
    host: HostSubsystem
    ipcache: IpcacheSubsystem
    routes: RouteSubsystem
    nat: NatSubsystem
    policy: PolicySubsystem
    conntrack: ConntrackSubsystem
    endpoints: EndpointSubsystem
    flows: FlowSubsystem
    balancer: BalancerSubsystem
    mesh: MeshSubsystem
    sockets: SocketSubsystem
    rejoining: RejoiningSubsystem


def _close_with(stack: AsyncExitStack, subsystem: R) -> R:
    stack.callback(subsystem.close)
    return subsystem


async def _open_core(config: Config, kernel: Kernel, bus: Bus, store: PodStore, stack: AsyncExitStack) -> _Core:
    def opened(subsystem: R) -> R:
        return _close_with(stack, subsystem)

    node = opened(NodeSubsystem(config, kernel, bus))
    policy = opened(PolicySubsystem(config, kernel, bus, node.tables, store.count))
    conntrack = opened(ConntrackSubsystem(config, kernel))
    entries = await kernel.readers.run(read_ipcache, kernel.objects)
    ipcache = opened(
        IpcacheSubsystem(config, kernel, node, policy.reconciler, lambda: conntrack.gc.peers, inherited=entries)
    )
    host = opened(await HostSubsystem.open(kernel, node, ipcache.revisions.renew))
    host.tell(lambda: ipcache.reconciler.set_host_addresses(host.addresses.own))
    policy.peers = ipcache.peers
    routes = opened(await RouteSubsystem.open(config, kernel, node.tables, stack, ipcache.revisions.renew_all))
    nat = opened(NatSubsystem(config, kernel, node.tables))
    balancer = opened(await BalancerSubsystem.open(config, kernel, node, lambda: len(store.endpoints)))
    endpoints = opened(
        await EndpointSubsystem.open(config, kernel, store, node, policy.reconciler, ipcache, conntrack.gc.purge)
    )
    flows = opened(
        FlowSubsystem(config, kernel, node, store.endpoints, policy.reconciler, conntrack=conntrack, balancer=balancer)
    )
    sockets = opened(SocketSubsystem(config, kernel, balancer, store.endpoints))
    gc, services = conntrack.gc, balancer.directory
    mesh = opened(
        MeshSubsystem(config, kernel, node, ipcache, routes, conntrack=gc, services=services, sinks=flows.sinks)
    )
    rejoining = RejoiningSubsystem(node, ipcache, endpoints)
    return _Core(
        node, host, ipcache, routes, nat, policy, conntrack, endpoints, flows, balancer, mesh, sockets, rejoining
    )


async def open_subsystems(
    config: Config, kernel: Kernel, bus: Bus, metrics: Metrics, stack: AsyncExitStack
) -> list[Subsystem]:
    """Open the subsystems in dependency order, restore their state, and connect them.

    Args:
        stack: Closes the subsystems on exit.
    """
    events = EventSubsystem(bus, config.node)
    store = PodStore(config)
    store.endpoints.listeners.append(partial(note_endpoint, events.log))
    deletions = Deletions(Path(config.cni_deletions))
    deletions.mark(store.endpoints)
    core = await _open_core(config, kernel, bus, store, stack)
    node, host, ipcache, routes, nat, policy, conntrack, endpoints, flows, balancer, mesh, sockets, rejoining = core
    addresses = ipcache.looks() | host.looks() | endpoints.looks() | node.looks() | nat.looks() | balancer.looks()
    entry_nodes = _close_with(stack, EntryNodeSubsystem(config, kernel, node))
    addresses |= sockets.looks() | mesh.looks() | entry_nodes.looks()
    health_link = HealthLink(kernel, endpoints.links, endpoints.table)
    looks = _group_looks(config, kernel, policy, endpoints, health_link, routes, addresses)
    drift = _close_with(stack, DriftSubsystem(DriftReporter(bus, config.node), looks))
    health_endpoint = _health_endpoint(config, health_link, balancer, store)
    health = HealthSubsystem(config, partial(note_peer, events.log), health_endpoint)

    policy.acknowledgements.listeners.append(partial(note_policy, events.log))
    kernel.host.listeners.append(health_endpoint.check_soon)
    store.endpoints.listeners.append(lambda _, pod: health_endpoint.check_soon() if pod.host_ports else None)
    drift.reporter.listeners.append(partial(note_drift, events.log))
    node.feeds += [ipcache.feed_nodes, routes.reconciler.feed, nat.reconciler.feed, health.feed]
    node.registered += [ipcache.registered, routes.registered, host.registered, health_endpoint.registered]
    node.comparisons.append(endpoints.compare)
    redirects = Redirects(config.node, balancer, store.endpoints)
    workloads = (
        WorkloadSubsystem(config, node, endpoints, host, balancer, redirects) if config.kubernetes.enabled else None
    )
    cni = _close_with(
        stack, CniSubsystem(config, kernel, node, endpoints, deletions, workloads.pods if workloads else None)
    )
    probes = _close_with(stack, ProbeSubsystem(kernel, endpoints, echo_port=config.health.port))
    subsystems: list[Subsystem] = [kernel, node, host, ipcache, routes, nat, policy, conntrack, drift, endpoints]
    subsystems += [flows, cni, balancer, mesh, sockets, probes, events, health, entry_nodes, *filter(None, [workloads])]
    subsystems += [_close_with(stack, HttpFlowSubsystem(config, kernel, flows)), rejoining]
    subsystems.append(_close_with(stack, CheckSubsystem(config, node, balancer.directory, events.log)))
    subsystems += [
        _close_with(stack, DnsSubsystem(kernel, store.endpoints, conntrack.gc)),
        _dns_process(config, kernel, policy),
        _proxy(config, kernel, bus, core, store),
    ]
    subsystems.append(_close_with(stack, FqdnSubsystem(config.node, kernel.objects, store.endpoints)))
    subsystems += _announcing_subsystems(config, kernel, bus, balancer, events)
    subsystems += [_close_with(stack, each) for each in _optional_subsystems(config, flows, events)]
    subsystems += [open_names(config, node, balancer), docker := DockerSubsystem(node, store.endpoints, config.names)]
    subsystems += [encryption := _encryption(config, kernel, core), _memory(config, core, encryption)]
    status = _status(config, kernel, core, cni, docker, health, encryption, subsystems)
    _measure(metrics, kernel, status, subsystems)
    calls = {name: call for subsystem in subsystems for name, call in subsystem.calls().items()}
    return [
        *subsystems,
        ApiSubsystem(config, kernel, node, endpoints, policy, ipcache, status, metrics, calls, flows.sinks),
    ]


def _memory(config: Config, core: _Core, encryption: EncryptionSubsystem) -> Subsystem:
    published = {
        "pods": core.endpoints.is_published,
        "addresses": core.host.is_published,
        "keys": encryption.is_published,
    }
    return MemorySubsystem(
        Path(config.state_directory), core.node, published=published, has_pods=lambda: len(core.endpoints.endpoints) > 0
    )


def _encryption(config: Config, kernel: Kernel, core: _Core) -> EncryptionSubsystem:
    mesh, pods = core.mesh.follower, core.endpoints.endpoints
    datapath = Datapath(config, kernel, ipcache=core.ipcache, routes=core.routes.reconciler, mesh=mesh, pods=pods)
    return EncryptionSubsystem(config, kernel, node=core.node, mesh=mesh, datapath=datapath)


def _status(
    config: Config,
    kernel: Kernel,
    core: _Core,
    cni: CniSubsystem,
    docker: DockerSubsystem,
    health: HealthSubsystem,
    encryption: EncryptionSubsystem,
    subsystems: list[Subsystem],
) -> Status:
    settings = RunningSettings(
        config.node, config, (live for subsystem in subsystems for live in subsystem.live()), OWN_SETTINGS
    )
    return Status(
        config,
        core.node,
        core.endpoints,
        subsystems,
        settings,
        missing_features=kernel.missing_features(),
        defences_off=kernel.defences_off(),
        unprotected=cni.unprotected,
        docker_problems=docker.problems,
        health=health.summarize,
        encryption=encryption.summarize,
    )


def _measure(metrics: Metrics, kernel: Kernel, status: Status, subsystems: list[Subsystem]) -> None:
    status.measure(metrics)
    entries = {name: read for subsystem in subsystems for name, read in subsystem.map_entries().items()}
    Pressure(kernel.objects, entries).measure(metrics)


def _announcing_subsystems(
    config: Config, kernel: Kernel, bus: Bus, balancer: BalancerSubsystem, events: EventSubsystem
) -> list[Subsystem]:
    announcements = AnnouncementsSubsystem(bus, config.node)
    announcer = AnnouncerSubsystem(config.cluster, kernel, bus, balancer.directory, events.log)
    bgp = BgpSubsystem(config, kernel, bus, balancer)
    announcements.listeners += [announcer.follow, bgp.follow]
    return [announcements, announcer, bgp]


def _proxy(config: Config, kernel: Kernel, bus: Bus, core: _Core, store: PodStore) -> Subsystem:
    policy = core.policy
    policy.reconciler.proxy = proxy = ProxySubsystem(
        config,
        bus,
        enforced=policy.reconciler.owners().values(),
        audited=lambda: {pod.identity for pod in store.endpoints if pod.audit},
        mtu_bytes=lambda: kernel.devices.mtu_bytes,
        changed=policy.reconciler.proxy_changed,
    )
    store.endpoints.listeners.append(lambda _, pod: proxy.review() if pod.audit else None)
    core.endpoints.lifecycle.before_deletion.append(lambda pod: proxy.close_connections((pod.ipv4, pod.ipv6)))
    return proxy


def _dns_process(config: Config, kernel: Kernel, policy: PolicySubsystem) -> Subsystem:
    process = DnsProcessSubsystem(config, policy.reconciler.dns_ports, lambda: kernel.devices.mtu_bytes)
    policy.reconciler.listeners.append(process.policy_changed)
    return process


def _optional_subsystems(config: Config, flows: FlowSubsystem, events: EventSubsystem) -> Iterator[Subsystem]:
    """Yield the enabled Hubble subsystems. They are imported here so that other nodes save the
    cost.
    """
    if config.hubble_socket:
        from services.agent.monitoring.hubble.subsystem import HubbleSubsystem

        yield HubbleSubsystem(config, flows, events)
    if config.hubble_export.file_path:
        from services.agent.monitoring.hubble.export.subsystem import ExportSubsystem

        unshown = flows.observers.unshown_with_layer7
        yield ExportSubsystem(config, flows.sinks, unshown=unshown, node_labels=flows.node_labels)


def _health_endpoint(config: Config, link: HealthLink, balancer: BalancerSubsystem, store: PodStore) -> HealthEndpoint:
    return HealthEndpoint(config, link, HealthPort(config, balancer.reconciler.keep_unlisted, store.endpoints).keep)


def _group_looks(
    config: Config,
    kernel: Kernel,
    policy: PolicySubsystem,
    pods: EndpointSubsystem,
    health: HealthLink,
    routes: RouteSubsystem,
    addresses: dict[str, Look],
) -> dict[str, LookGroup]:
    return {
        "policy": LookGroup(policy.looks(), config.drift_seconds),
        "address": LookGroup(addresses, config.drift_seconds),
        "link": LookGroup(pods.link_watch.looks(), config.drift_seconds, pods.link_watch.pause),
        "program": LookGroup(
            kernel.looks(lambda: pods.endpoints.devices() | health.devices()),
            config.drift_seconds,
            kernel.program_watch.pause,
        ),
        "route": LookGroup(routes.looks(), config.routes_refresh_seconds, routes.pause),
    }


def main() -> None:
    """Entry point of ``cilia-agent``."""
    use_one_arena()
    run_service("agent", Config, run)


if __name__ == "__main__":
    main()
