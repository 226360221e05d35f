"""Opens the node's health probes, and the checks of pod paths and rollouts that build on them."""

from collections.abc import Callable, Collection
from functools import partial

from cilia.contracts.encryption import Plan
from services.agent.base.subsystem import Group, Subsystem
from services.agent.core.assembly import Core
from services.agent.core.events.sources import record_peer
from services.agent.features.node_health.endpoint import HealthEndpoint
from services.agent.features.node_health.link import HealthLink
from services.agent.features.node_health.pod_paths import PodPathSubsystem
from services.agent.features.node_health.rollout import RolloutSubsystem, is_agent_running
from services.agent.features.node_health.subsystem import HealthPort, HealthSubsystem


def open_node_health(core: Core, group: Group, *, plan: Callable[[], Plan], others: Collection[Subsystem]) -> None:
    """Open the feature. With Kubernetes, it stops a rolling update at a broken agent.

    Args:
        plan: Returns the encryption plan that the node follows.
        others: Subsystems that must have no error before the rolling update continues.
    """
    config, kernel, node, endpoints = core.config, core.kernel, core.node, core.endpoints
    link = HealthLink(kernel, endpoints.links, endpoints.table)
    endpoint = HealthEndpoint(config, link, HealthPort(config, core.balancer.reconciler.keep_unlisted, core.pods).keep)
    health = group.add(HealthSubsystem(config, partial(record_peer, core.events.log), endpoint))
    kernel.check_programs_on("health", link.devices)
    kernel.host.updated.subscribe(endpoint.check_soon)
    endpoints.link_watch.host_ends.health_routes = link.routes
    endpoints.link_watch.damaged.subscribe(endpoint.check_soon)
    core.pods.changing.subscribe(lambda _, pod: endpoint.check_soon() if pod.host_ports else None)
    node.registered.subscribe(endpoint.on_registered)
    node.nodes_changed.subscribe(health.feed)
    group.add(PodPathSubsystem(config, kernel, node, health, plan))
    if config.kubernetes.enabled:
        is_running = partial(is_agent_running, core.bus)
        group.add(
            RolloutSubsystem(config, health, others=others, is_running=is_running, is_first_run=kernel.is_first_run)
        )
