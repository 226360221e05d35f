"""Entry point of the node agent: sets up the data plane, the bus and the agent's subsystems.

It then supervises the loops of those subsystems (:mod:`services.agent.base.subsystem`).
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from itertools import chain
from pathlib import Path
from signal import SIGINT, SIGTERM
from typing import TypeVar

from cilia.bus import Bus, open_bus
from cilia.contracts.workloads import Machine
from cilia.runtime.diagnostics.logs import set_level
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.diagnostics.telemetry import open_telemetry
from cilia.runtime.process.lifecycle import LoopFailed, run_service, stop_on_signals, supervise
from services.agent.base.config import Config
from services.agent.base.datapath.drift.subsystem import DriftSubsystem
from services.agent.base.datapath.kernel import Kernel, open_kernel
from services.agent.base.malloc import collect_rarely, limit_heap
from services.agent.base.state.lock import lock_node
from services.agent.base.state.owner import has_state
from services.agent.base.subsystem import Subsystem, merge_loops
from services.agent.core.api.subsystem import ApiSubsystem
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.conntrack.subsystem import ConntrackSubsystem
from services.agent.core.endpoint.absent_nodes import AbsentNodeSubsystem
from services.agent.core.endpoint.multihoming import MultihomingSubsystem
from services.agent.core.endpoint.rejoining import RejoiningSubsystem
from services.agent.core.endpoint.subsystem import EndpointSubsystem, PodStore
from services.agent.core.events.sources import record_events
from services.agent.core.events.subsystem import EventSubsystem
from services.agent.core.flows.http.subsystem import HttpFlowSubsystem
from services.agent.core.flows.subsystem import FlowSubsystem
from services.agent.core.host.subsystem import HostSubsystem
from services.agent.core.ipcache.maps import read_ipcache
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.nat.subsystem import NatSubsystem
from services.agent.core.node.recovery import RecoverySubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.subsystem import PolicySubsystem
from services.agent.core.routes.entry_nodes import EntryNodeSubsystem
from services.agent.core.routes.subsystem import RouteSubsystem
from services.agent.features.announced_addresses import AnnouncementsSubsystem
from services.agent.features.bgp.subsystem import BgpSubsystem
from services.agent.features.cni.deletions import SavedDeletions
from services.agent.features.cni.subsystem import CniSubsystem
from services.agent.features.connectivity_pods.subsystem import ProbeSubsystem
from services.agent.features.dns.listing import FqdnSubsystem
from services.agent.features.dns.process import DnsProcessSubsystem
from services.agent.features.dns.subsystem import DnsSubsystem
from services.agent.features.egress.saved import policies_file
from services.agent.features.encryption.datapath import Datapath
from services.agent.features.encryption.subsystem import EncryptionSubsystem
from services.agent.features.enrolment import EnrolmentSubsystem
from services.agent.features.gateway.subsystem import GatewaySubsystem
from services.agent.features.gateway_replicas.subsystem import GatewayReplicaSubsystem
from services.agent.features.host_firewall.disabled import DisabledHostFirewall
from services.agent.features.l2.subsystem import AnnouncerSubsystem
from services.agent.features.mesh.subsystem import MeshSubsystem
from services.agent.features.names.docker import DockerSubsystem
from services.agent.features.names.subsystem import open_names
from services.agent.features.node_health.pod_paths import PodPathSubsystem
from services.agent.features.node_health.rollout import RolloutSubsystem, is_agent_running
from services.agent.features.node_health.subsystem import HealthSubsystem, open_node_health
from services.agent.features.proxy.subsystem import ProxySubsystem
from services.agent.features.service_health.subsystem import CheckSubsystem
from services.agent.features.sockets.subsystem import SocketSubsystem
from services.agent.features.workloads.overrides import FirstOverrides, NodeOverrides
from services.agent.features.workloads.redirects import Redirects
from services.agent.features.workloads.subsystem import WorkloadSubsystem

log = logging.getLogger(__name__)

R = TypeVar("R", bound=Subsystem)


async def run(config: Config) -> None:
    """Run the agent until SIGTERM or SIGINT.

    Pods keep their connectivity before the agent has connected to NATS, and after it exits.
    """
    is_first_run = not has_state(config)
    with lock_node(config):
        async with stop_on_signals(SIGTERM, SIGINT) as stop:
            try:
                await _run_with(await NodeOverrides.load(config), stop, is_first_run=is_first_run)
            except LoopFailed as error:
                if not isinstance(first := error.__cause__, FirstOverrides):
                    raise
                log.info("starting again, because %s", first)
                await _run_with(first.overrides, stop, is_first_run=is_first_run)


async def _run_with(overrides: NodeOverrides, stop: asyncio.Event, *, is_first_run: bool) -> None:
    if "log.level" in overrides.replaced_settings():
        set_level(overrides.config.log)
    async with open_kernel(overrides.config) as kernel:
        kernel.is_first_run = is_first_run
        await run_subsystems(kernel, overrides.config, stop, overrides)


async def run_subsystems(
    kernel: Kernel, config: Config, stop: asyncio.Event, overrides: NodeOverrides | None = None
) -> None:
    """Run all subsystems on a loaded data plane until ``stop`` is set."""
    metrics = Metrics()
    async with (
        open_bus(config.nats, cluster=config.cluster, name=f"agent.{config.node}") as bus,
        AsyncExitStack() as stack,
    ):
        subsystems = await open_subsystems(config, kernel, bus, metrics, stack, overrides)
        stack.enter_context(open_telemetry(config.telemetry, "agent", metrics, config.node))
        await supervise(merge_loops(subsystems), stop=stop)


def _collect(stack: AsyncExitStack) -> tuple[Callable[[R], R], list[Subsystem]]:
    """Return a function that lists a subsystem and has ``stack`` close it, and that list."""
    added: list[Subsystem] = []

    def add(subsystem: R) -> R:
        added.append(stack.enter_context(closing(subsystem)))
        return subsystem

    return add, added


async def open_subsystems(
    config: Config, kernel: Kernel, bus: Bus, metrics: Metrics, stack: AsyncExitStack, own: NodeOverrides | None = None
) -> list[Subsystem]:
    """Open the agent's features in dependency order. ``stack`` closes them in reverse order."""
    add, added = _collect(stack)
    store, deletions = PodStore(config), SavedDeletions(Path(config.cni_deletions))
    pods, events = store.endpoints, add(EventSubsystem(bus, config.node))
    drift = add(DriftSubsystem(config, bus, kernel.drift_checks))
    node = add(NodeSubsystem(config, kernel, bus))
    policy = add(PolicySubsystem(config, kernel, node, store.count))
    record_events(events.log, pods, policy, drift.reporter)
    deletions.mark_disconnecting(pods)  # before the endpoints are restored
    conntrack = add(ConntrackSubsystem(config, kernel))
    inherited = await kernel.readers.run(read_ipcache, kernel.objects)
    ipcache = add(IpcacheSubsystem(config, kernel, node, policy, conntrack.gc, inherited))
    host = add(await HostSubsystem.open(kernel, node, ipcache))
    routes = add(await RouteSubsystem.open(config, kernel, node, stack, ipcache.revisions.invalidate_all_flows))
    nat = add(NatSubsystem(config, kernel, node))
    lb = add(await BalancerSubsystem.open(config, kernel, node, lambda: len(pods)))
    endpoints = add(await EndpointSubsystem.open(config, kernel, store, node, policy.reconciler, ipcache, conntrack.gc))
    flows = add(FlowSubsystem(config, kernel, node, pods, policy.reconciler, conntrack, lb))
    sockets = add(SocketSubsystem(config, kernel, lb, pods))
    mesh = add(MeshSubsystem(config, kernel, node, ipcache, routes, conntrack.gc, lb.directory, flows.sinks))
    health = add(open_node_health(config, kernel, node, endpoints, lb, events.log))
    add(EntryNodeSubsystem(config, kernel, node))
    redirects = add(Redirects(config.node, lb, pods))
    k8s = add(WorkloadSubsystem(config, node, endpoints, host, lb, redirects)) if config.kubernetes.enabled else None
    cni = add(CniSubsystem(config, kernel, node, endpoints, deletions, k8s))
    probes = add(ProbeSubsystem(kernel, endpoints, echo_port=config.health.port))
    gateways = add(GatewaySubsystem(config, node, pods, lb, add(HttpFlowSubsystem(config, kernel, flows))))
    endpoints.holds.confirming_pod.subscribe(gateways.await_client)
    add(GatewayReplicaSubsystem(config, pods, endpoints.lifecycle, lb, gateways))
    add(AbsentNodeSubsystem(node, ipcache, policy.reconciler, endpoints))
    add(RejoiningSubsystem(node, ipcache, endpoints))
    add(CheckSubsystem(config, node, lb.directory, events.log))
    add(DnsSubsystem(kernel, pods, conntrack.gc, host=config.ipv4 if config.host_firewall else ""))
    add(DnsProcessSubsystem(config, kernel, policy.reconciler))
    proxy = add(ProxySubsystem(config, kernel, bus, policy.reconciler, endpoints))
    proxy.awaiting_secrets.subscribe(gateways.await_secrets)
    add(FqdnSubsystem(config.node, kernel.objects, pods, host=config.ipv4))
    for feature in chain(_open_announcers(config, kernel, bus, lb, events), _open_hubble(config, flows, events)):
        add(feature)
    published = {"pods": endpoints.is_published, "addresses": host.is_published}
    add(_open_host_firewall(config, kernel, node, added, published))
    _open_egress(config, kernel, bus, added, add)
    add(EnrolmentSubsystem(config))
    add(open_names(config, node, lb, endpoints))
    add(MultihomingSubsystem(pods, endpoints.lifecycle.record_interface, kernel.links.run))
    add(DockerSubsystem(node, pods, config.names))
    datapath = Datapath(config, kernel, ipcache, routes.reconciler, mesh.follower, pods)
    encryption = add(EncryptionSubsystem(config, kernel, node, datapath))
    endpoints.lifecycle.before_start.subscribe(encryption.wait_for_key)
    add(PodPathSubsystem(config, kernel, node, health, encryption.current_plan))
    add(RecoverySubsystem(Path(config.state_directory), node, pods, published | {"keys": encryption.is_published}))
    if k8s:
        add(_open_rollout(config, kernel, bus, health, added))
        k8s.machine_changed.subscribe(add(own or NodeOverrides(config, Machine())).observe)
    core = [node, host, ipcache, routes, nat, policy, conntrack, drift, endpoints, flows, cni, lb, mesh, sockets]
    ordered = [*dict.fromkeys([kernel, *core, probes, *added])]  # loops start, and status lists them, in this order
    return [*ordered, ApiSubsystem(config, kernel, node, endpoints, policy, ipcache, flows.sinks, metrics, ordered)]


def _open_rollout(
    config: Config, kernel: Kernel, bus: Bus, health: HealthSubsystem, opened: list[Subsystem]
) -> Subsystem:
    """Open the check that stops a rolling update at a broken agent."""
    others, is_running = (kernel, *opened), partial(is_agent_running, bus)
    return RolloutSubsystem(config, health, others=others, is_running=is_running, is_first_run=kernel.is_first_run)


def _open_announcers(
    config: Config, kernel: Kernel, bus: Bus, lb: BalancerSubsystem, events: EventSubsystem
) -> Iterator[Subsystem]:
    """Yield the features that announce addresses by L2 and BGP."""
    yield (announced := AnnouncementsSubsystem(bus, config.node))
    lb.checking_change.subscribe(announced.check_change)
    yield AnnouncerSubsystem(config.cluster, kernel, announced, lb.directory, events.log)
    yield BgpSubsystem(config, kernel, announced, lb)


def _open_host_firewall(
    config: Config,
    kernel: Kernel,
    node: NodeSubsystem,
    opened: list[Subsystem],
    published: dict[str, Callable[[], bool]],
) -> Subsystem:
    """Open the host firewall, which guards the flows of most other subsystems."""
    if not config.host_firewall:
        return DisabledHostFirewall(config, node.bus)
    from services.agent.features.host_firewall.subsystem import HostFirewallSubsystem

    def find(kind: type[R]) -> R:
        return next(each for each in opened if isinstance(each, kind))

    policy, ipcache, host = find(PolicySubsystem), find(IpcacheSubsystem), find(HostSubsystem)
    firewall = HostFirewallSubsystem(config, kernel, node, policy, ipcache, host)
    firewall.guard_peers(find(BalancerSubsystem).directory, find(MeshSubsystem), find(BgpSubsystem))
    find(FlowSubsystem).follow_host(firewall.reconciler.enforced, lambda: firewall.reconciler.guards)
    published["host policy"] = firewall.copies.is_published
    return firewall


def _open_egress(
    config: Config, kernel: Kernel, bus: Bus, opened: list[Subsystem], add: Callable[[Subsystem], object]
) -> None:
    """Open the egress gateway's subsystems. They are imported only if the feature is on."""
    if not config.egress_gateway:
        with suppress(OSError):  # it would be outdated when the feature returns
            policies_file(config.state_directory).unlink()
        return
    from services.agent.features.egress.address.speaker import KernelClaims
    from services.agent.features.egress.address.subsystem import FloatingAddresses
    from services.agent.features.egress.gateway.subsystem import EgressGateway
    from services.agent.features.egress.policies import EgressPolicies
    from services.agent.features.egress.source.subsystem import EgressSource

    def find(kind: type[R]) -> R:
        return next(each for each in opened if isinstance(each, kind))

    policies = EgressPolicies(bus, config.node, config.state_directory)
    add(policies)
    add(source := EgressSource(config, kernel, find(NodeSubsystem), find(EndpointSubsystem), policies))
    find(FlowSubsystem).follow_egress(source.gateway_of)
    nodes = find(NodeSubsystem).tables.nodes
    add(gateway := EgressGateway(config, kernel, policies, find(ConntrackSubsystem).gc, nodes.wait_complete))
    claims = KernelClaims(lambda: gateway.maps.claims if gateway.maps else None)
    bgp, events = find(BgpSubsystem), find(EventSubsystem).log
    add(floating := FloatingAddresses(config.cluster, kernel, policies, bgp=bgp, log=events, claims=claims))
    gateway.ready.subscribe(floating.set_ready)


def _open_hubble(config: Config, flows: FlowSubsystem, events: EventSubsystem) -> Iterator[Subsystem]:
    """Yield the enabled Hubble features. They are imported here, because importing them is slow."""
    if config.hubble_socket:
        from services.agent.features.hubble.subsystem import HubbleSubsystem

        yield HubbleSubsystem(config, flows, events)
    if config.hubble_export.file_path or config.hubble_export.dynamic_file:
        from services.agent.features.hubble.export.subsystem import ExportSubsystem

        yield ExportSubsystem(config, flows)


def main() -> None:
    """Entry point of ``cilia-agent``."""
    limit_heap()
    collect_rarely()
    run_service("agent", Config, run)


if __name__ == "__main__":
    main()
