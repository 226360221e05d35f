"""Opens the subsystems of the agent's core, and offers them to the features as :class:`Core`."""

from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

from cilia.bus import Bus
from cilia.runtime.diagnostics.metrics import Metrics
from services.agent.base.config import Config
from services.agent.base.datapath.drift.subsystem import DriftSubsystem
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.api.subsystem import ApiSubsystem
from services.agent.core.balancer.subsystem import BalancerSubsystem
from services.agent.core.conntrack.subsystem import ConntrackSubsystem
from services.agent.core.endpoint.absent_nodes import AbsentNodeSubsystem
from services.agent.core.endpoint.multihoming import MultihomingSubsystem
from services.agent.core.endpoint.rejoining import RejoiningSubsystem
from services.agent.core.endpoint.store import Endpoints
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


@dataclass(frozen=True, slots=True, kw_only=True)
class Core:
    """The parts of the agent that every feature may use."""

    config: Config
    kernel: Kernel
    bus: Bus
    pods: Endpoints
    events: EventSubsystem
    node: NodeSubsystem
    policy: PolicySubsystem
    conntrack: ConntrackSubsystem
    ipcache: IpcacheSubsystem
    host: HostSubsystem
    routes: RouteSubsystem
    balancer: BalancerSubsystem
    endpoints: EndpointSubsystem
    flows: FlowSubsystem
    http_flows: HttpFlowSubsystem
    published: dict[str, Callable[[], bool]]
    """For each kind of the node's state, a check that the control plane has it. A feature adds its
    own kinds, and a recovery waits for all of them.
    """


async def open_core(
    config: Config,
    kernel: Kernel,
    bus: Bus,
    group: Group,
    *,
    stack: AsyncExitStack,
    before_restore: Callable[[Endpoints], None],
) -> Core:
    """Open the core's subsystems in dependency order.

    Args:
        stack: Closes the resources that need a thread for it.
        before_restore: Called with the stored pods, before their endpoints are restored.
    """
    add, store = group.add, PodStore(config)
    pods, events = store.endpoints, add(EventSubsystem(bus, config.node))
    drift = add(DriftSubsystem(config, bus, kernel.drift_checks))
    node = add(NodeSubsystem(config, kernel, bus))
    policy = add(PolicySubsystem(config, kernel, node, store.count))
    record_events(events.log, pods, policy, drift.reporter)
    before_restore(pods)
    conntrack = add(ConntrackSubsystem(config, kernel, lambda: {pod.id: pod.full_name for pod in pods}))
    inherited = await kernel.readers.run(read_ipcache, kernel.objects)
    ipcache = add(IpcacheSubsystem(config, kernel, node, policy, conntrack.gc, inherited))
    host = add(await HostSubsystem.open(kernel, node, ipcache))
    routes = add(await RouteSubsystem.open(config, kernel, node, stack, ipcache.revisions.invalidate_all_flows))
    nat = add(NatSubsystem(config, kernel, node))
    balancer = add(await BalancerSubsystem.open(config, kernel, node, lambda: len(pods)))
    endpoints = add(await EndpointSubsystem.open(config, kernel, store, node, policy.reconciler, ipcache, conntrack.gc))
    flows = add(FlowSubsystem(config, kernel, node, pods, policy.reconciler, conntrack, balancer))
    add(EntryNodeSubsystem(config, kernel, node))
    http_flows = add(HttpFlowSubsystem(config, kernel, flows))
    add(AbsentNodeSubsystem(node, ipcache, policy.reconciler, endpoints))
    add(RejoiningSubsystem(node, ipcache, endpoints))
    add(MultihomingSubsystem(pods, endpoints.lifecycle.record_interface, kernel.links.run))
    published = {"pods": endpoints.is_published, "addresses": host.is_published}
    add(RecoverySubsystem(Path(config.state_directory), node, pods, published))
    # The group lists the kernel for its loops and its status, but does not close it.
    first = [kernel, node, host, ipcache, routes, nat, policy, conntrack, drift, endpoints, flows, balancer]
    group.subsystems = [*dict.fromkeys([*first, *group.subsystems])]
    return Core(
        config=config,
        kernel=kernel,
        bus=bus,
        pods=pods,
        events=events,
        node=node,
        policy=policy,
        conntrack=conntrack,
        ipcache=ipcache,
        host=host,
        routes=routes,
        balancer=balancer,
        endpoints=endpoints,
        flows=flows,
        http_flows=http_flows,
        published=published,
    )


def open_api(core: Core, group: Group, metrics: Metrics, others: Sequence[Subsystem]) -> None:
    """Open the API last, because it collects the calls, statuses and metrics of all ``others``."""
    sinks = core.flows.sinks
    group.add(
        ApiSubsystem(
            core.config, core.kernel, core.node, core.endpoints, core.policy, core.ipcache, sinks, metrics, others
        )
    )
