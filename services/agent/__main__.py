"""Entry point of the node agent: sets up the data plane, the bus, the core and the features.

It then supervises the loops of their subsystems (:mod:`services.agent.base.subsystem`).
"""

import asyncio
import logging
from contextlib import AsyncExitStack
from pathlib import Path
from signal import SIGINT, SIGTERM

from cilia.bus import Bus, open_bus
from cilia.runtime.diagnostics.logs import set_level
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.diagnostics.telemetry import open_telemetry
from cilia.runtime.process.lifecycle import LoopFailed, run_service, stop_on_signals, supervise
from services.agent.base.config import Config
from services.agent.base.datapath.kernel import Kernel, open_kernel
from services.agent.base.malloc import collect_rarely, limit_heap
from services.agent.base.state import has_state, lock_node
from services.agent.base.subsystem import Groups, Subsystem, merge_loops
from services.agent.core.assembly import Core, open_api, open_core
from services.agent.features.announced_addresses import open_announced_addresses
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


async def open_subsystems(
    config: Config, kernel: Kernel, bus: Bus, metrics: Metrics, stack: AsyncExitStack, own: NodeOverrides | None = None
) -> list[Subsystem]:
    """Open the core, the features and the API. ``stack`` closes them in reverse order."""
    groups, deletions = Groups(stack), SavedDeletions(Path(config.cni_deletions))
    core = await open_core(
        config, kernel, bus, group=groups.create("core"), before_restore=deletions.mark_disconnecting
    )
    open_features(core, groups, deletions, own)
    open_api(core, groups.create("api"), metrics, groups.subsystems())
    return groups.subsystems()


def open_features(core: Core, groups: Groups, deletions: SavedDeletions, overrides: NodeOverrides | None) -> None:
    """Open each feature after those that it needs.

    This is also the order in which features receive signals, start loops and appear in the status.
    """
    mesh = open_mesh(core, groups.create("mesh"))
    open_sockets(core, groups.create("sockets"))
    workloads = open_workloads(core, groups.create("workloads"), overrides)
    open_cni(core, groups.create("cni"), deletions, workloads)
    open_connectivity_pods(core, groups.create("connectivity_pods"))
    gateways = open_gateway(core, groups.create("gateway"))
    open_gateway_replicas(core, groups.create("gateway_replicas"), gateways)
    open_service_health(core, groups.create("service_health"))
    open_dns(core, groups.create("dns"))
    open_proxy(core, groups.create("proxy"), gateways.await_secrets)
    announced = open_announced_addresses(core, groups.create("announced_addresses"))
    open_l2(core, groups.create("l2"), announced)
    bgp = open_bgp(core, groups.create("bgp"), announced)
    open_hubble(core, groups.create("hubble"))
    open_host_firewall(core, groups.create("host_firewall"), mesh, bgp)
    open_egress(core, groups.create("egress"), bgp)
    open_enrolment(core, groups.create("enrolment"))
    open_names(core, groups.create("names"))
    encryption = open_encryption(core, groups.create("encryption"), mesh)
    open_node_health(core, groups.create("node_health"), plan=encryption.current_plan, others=groups.subsystems())


def main() -> None:
    """Entry point of ``cilia-agent``."""
    limit_heap()
    collect_rarely()
    run_service("agent", Config, run)


if __name__ == "__main__":
    main()
