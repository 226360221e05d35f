"""Entry point of the node agent: sets up the data plane, the bus, the core and the features.

It then supervises the loops of their subsystems (:mod:`services.agent.base.subsystem`).
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from signal import SIGINT, SIGTERM

from cilia.bus import Bus, open_bus
from cilia.runtime.diagnostics.logs import set_level
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.diagnostics.telemetry import open_telemetry
from cilia.runtime.process.heap import free_frozen_garbage
from cilia.runtime.process.lifecycle import Loop, LoopFailed, run_service, stop_on_signals, supervise
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel, open_kernel
from services.agent.base.feature import Feature
from services.agent.base.malloc import collect_rarely, limit_heap
from services.agent.base.restarts import Restarts
from services.agent.base.state import has_state, lock_node
from services.agent.base.subsystem import Group, Subsystem, merge_loops
from services.agent.core.assembly import Core, open_api, open_core
from services.agent.features.announced_addresses import open_announced_addresses
from services.agent.features.bgp.exchange import BgpExchange
from services.agent.features.bgp.subsystem import open_bgp
from services.agent.features.cni.deletions import SavedDeletions
from services.agent.features.cni.subsystem import open_cni
from services.agent.features.connectivity_pods import open_connectivity_pods
from services.agent.features.dns.subsystem import open_dns
from services.agent.features.egress.feature import open_egress
from services.agent.features.encryption.subsystem import open_encryption
from services.agent.features.enrolment import open_enrolment
from services.agent.features.gateway.subsystem import open_gateway
from services.agent.features.gateway_replicas.subsystem import open_gateway_replicas
from services.agent.features.host_firewall.feature import open_host_firewall
from services.agent.features.hubble.feature import open_hubble
from services.agent.features.l2.subsystem import open_l2
from services.agent.features.mesh.subsystem import open_mesh
from services.agent.features.names.subsystem import open_names
from services.agent.features.node_health.feature import open_node_health
from services.agent.features.proxy.subsystem import open_proxy
from services.agent.features.service_health.subsystem import open_service_health
from services.agent.features.sockets.subsystem import open_sockets
from services.agent.features.workloads.overrides import FirstOverrides, NodeOverrides
from services.agent.features.workloads.subsystem import open_workloads

log = logging.getLogger(__name__)


async def run(config: Config) -> None:
    """Run the agent until SIGTERM or SIGINT. If a loop of the core fails, start again in place.

    Pods keep their connectivity before the agent has connected to NATS, and after it exits.
    """
    is_first_run, restarts, delay_seconds = not has_state(config), Restarts(), 0.0
    with lock_node(config):
        async with stop_on_signals(SIGTERM, SIGINT) as stop:
            overrides = await NodeOverrides.load(config)
            while not stop.is_set():
                set_level(overrides.config.log)
                try:
                    async with open_kernel(overrides.config) as kernel:
                        kernel.is_first_run = is_first_run
                        await run_subsystems(kernel, overrides, stop, restarts, delay_seconds)
                    return
                except LoopFailed as failure:
                    if isinstance(first := failure.__cause__, FirstOverrides):
                        log.info("starting again, because %s", first)
                        overrides = first.overrides
                    else:
                        is_first_run, delay_seconds = not has_state(config), restarts.record("the core", failure)
                free_frozen_garbage()


async def run_subsystems(
    kernel: Kernel, overrides: NodeOverrides, stop: asyncio.Event, restarts: Restarts, delay_seconds: float = 0.0
) -> None:
    """Run all subsystems on a loaded data plane until ``stop`` is set.

    Args:
        delay_seconds: How long the loops wait. The API responds meanwhile, to tell why.

    Raises:
        LoopFailed: A loop of the core has failed.
    """
    config, metrics = overrides.config, Metrics()
    async with (
        open_bus(config.nats, cluster=config.cluster, name=f"agent.{config.node}") as bus,
        AsyncExitStack() as stack,
    ):
        subsystems = await open_subsystems(kernel, bus, metrics, stack, overrides=overrides, restarts=restarts)
        stack.enter_context(open_telemetry(config.telemetry, "agent", metrics, config.node))
        independent = merge_loops(each for each in subsystems if each.has_independent_loops)
        loops = {
            name: partial(restarts.repeat, name, loop) if name in independent else partial(_delay, delay_seconds, loop)
            for name, loop in merge_loops(subsystems).items()
        }
        await supervise(loops, stop=stop)


async def _delay(seconds: float, loop: Loop) -> None:
    if seconds:
        await asyncio.sleep(seconds)
    await loop()


async def open_subsystems(
    kernel: Kernel, bus: Bus, metrics: Metrics, stack: AsyncExitStack, *, overrides: NodeOverrides, restarts: Restarts
) -> list[Subsystem]:
    """Open the core, the features and the API. ``stack`` closes them in reverse order."""
    config, group = overrides.config, Group(stack)
    deletions = SavedDeletions(Path(config.cni_deletions))
    core = await open_core(config, kernel, bus, group, stack=stack, before_restore=deletions.mark_disconnecting)
    open_features(core, group, deletions, overrides, restarts)
    group.add(restarts)
    open_api(core, group, metrics, [*group.subsystems])
    return group.subsystems


def open_features(
    core: Core, group: Group, deletions: SavedDeletions, overrides: NodeOverrides, restarts: Restarts
) -> None:
    """Open each feature after those that it needs.

    This is also the order in which features start loops and appear in the status. Those that
    connect pods, enforce policy or balance connections restart with the core, and others alone.
    """

    def alone(name: str, open_group: Callable[[Group], object]) -> None:
        group.add(Feature(name, open_group, restarts))

    mesh, bgp = open_mesh(core, group), BgpExchange()
    open_sockets(core, group)
    open_cni(core, group, deletions, open_workloads(core, group, overrides))
    open_dns(core, group)
    secrets = open_proxy(core, group).awaiting_secrets
    announced = open_announced_addresses(core, group)
    open_host_firewall(core, group, mesh, bgp)
    plan = open_encryption(core, group, mesh).current_plan
    alone("connectivity_pods", partial(open_connectivity_pods, core))
    alone("gateway", lambda own: open_gateway_replicas(core, own, open_gateway(core, own, secrets)))
    alone("service_health", partial(open_service_health, core))
    alone("l2", partial(open_l2, core, announced=announced))
    alone("bgp", partial(open_bgp, core, announced=announced, exchange=bgp))
    alone("hubble", partial(open_hubble, core))
    alone("egress", partial(open_egress, core, bgp=bgp))
    alone("enrolment", partial(open_enrolment, core))
    alone("names", partial(open_names, core))
    alone("node_health", partial(open_node_health, core, plan=plan, others=[*group.subsystems]))


def main() -> None:
    """Entry point of ``cilia-agent``."""
    limit_heap()
    collect_rarely()
    run_service("agent", Config, run)


if __name__ == "__main__":
    main()
