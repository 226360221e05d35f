"""The kubernetes component: watches the API server on behalf of all nodes.

Every replica lists and watches. The leader imports objects into Cilia, publishes pod data to the
agents, and writes status back. The component stores no state of its own in etcd, apart from the
leader election.
"""

import asyncio
from functools import partial
from typing import NoReturn

from cilia.contracts.bgp import KUBERNETES_BGP_PASSWORDS
from cilia.contracts.keys import Keys
from cilia.contracts.migration import KUBERNETES_CILIUM_ENDPOINT
from cilia.contracts.services import NodeIpam
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.epochs import per_epoch
from cilia.runtime.process.lifecycle import Loop, run_service
from cilia.store.replica.resources import Resources, open_resources
from cilia.store.replica.service import Replica
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.resources import CILIUM_NODES, NODES
from services.kubernetes.bgp_passwords import BgpPasswords
from services.kubernetes.cilium.subsystem import BesideCilium, without_cilium
from services.kubernetes.cilium_node import read_cilium_node
from services.kubernetes.config import Config
from services.kubernetes.definitions.own_policy import OwnPolicy
from services.kubernetes.definitions.subsystem import keep_registered
from services.kubernetes.eligibility import LeaderEligibility
from services.kubernetes.exports.flow_events import FlowEvents
from services.kubernetes.exports.subsystem import Exports
from services.kubernetes.gateway_secrets import SecretImports
from services.kubernetes.gateways.subsystem import Gateways
from services.kubernetes.ignored import IgnoredObjects
from services.kubernetes.imports.subsystem import Imports
from services.kubernetes.node import read_node
from services.kubernetes.node_configs import NodeConfigs
from services.kubernetes.nodes.cordons import send_cordons
from services.kubernetes.nodes.labels import wait_for_labels
from services.kubernetes.nodes.subsystem import Nodes
from services.kubernetes.recovery import report_import, report_lost_nodes
from services.kubernetes.restarts import Restarter
from services.kubernetes.term import LeaderTask, while_leading
from services.kubernetes.watches import Watches
from services.kubernetes.workloads.subsystem import Workloads


async def run(config: Config) -> None:
    """Run the component until it receives a stop signal."""
    metrics, ready = Metrics(), asyncio.Event()
    async with connect_api(config.api) as client:
        watches = Watches(client, metrics)
        eligibility = LeaderEligibility(watches.degraded_reason)
        async with open_resources("kubernetes", config, unfit=eligibility.why_ineligible) as resources:
            secrets = SecretImports(resources.bus, client, config)
            imports = Imports(config, watches, metrics)
            node_configs = NodeConfigs(watches, config.node_configs) if config.node_configs.namespace else None
            following, elected, restarter, cilium = _build_subsystems(
                config, resources, watches, secrets, metrics, imports=imports, node_configs=node_configs
            )
            ignored = IgnoredObjects(client, watches.kinds())
            elected["ignored objects"] = lambda _: ignored.run()
            elected |= secrets.tasks()
            own_policy = OwnPolicy(config)
            if config.helm_release:
                elected["own policy"] = own_policy.run
            gateways = Gateways(config.gateways, imports, resources.mirror.barrier)
            if config.gateways.is_enabled:
                elected["gateways"] = gateways.run
            passwords = BgpPasswords(resources.bus, client, config.bgp_secrets_namespace)
            loops = {
                **watches.loops(),
                **following,
                "bgp passwords": passwords.run,
                "fitness": lambda: eligibility.run(resources.bus),
                "etcd": lambda: _follow_etcd(resources, ready),
                **{name: while_leading(resources, client, work) for name, work in elected.items()},
            }
            owner = Replica(
                resources=resources,
                publishers=(),
                calls=KUBERNETES_BGP_PASSWORDS.handled_by(passwords.get)
                | KUBERNETES_CILIUM_ENDPOINT.handled_by(cilium.wait_exported if cilium else without_cilium),
                loops=loops,
                ready=ready,
                metrics=metrics,
                ailment=watches.degraded_reason,
                warnings=lambda: (
                    ignored.warnings
                    + secrets.warnings
                    + imports.warnings
                    + restarter.warnings
                    + own_policy.warnings
                    + gateways.warnings
                    + (tuple(cilium.warnings()) if cilium else ())
                    + (node_configs.warnings() if node_configs and resources.election.leading else ())
                ),
            )
            await owner.run()


def _build_subsystems(
    config: Config,
    resources: Resources,
    watches: Watches,
    secrets: SecretImports,
    metrics: Metrics,
    *,
    imports: Imports,
    node_configs: NodeConfigs | None,
) -> tuple[dict[str, Loop], dict[str, LeaderTask], Restarter, BesideCilium | None]:
    """Build the subsystems. Return each replica's loops, the leader's work, and those that warn."""
    bus, keys, nodes = resources.bus, Keys(config.cluster), watches.watch(NODES, read_node)
    known = watches.watch(CILIUM_NODES, read_cilium_node) if config.beside_cilium else None
    namespace = config.gateways.namespace
    workloads = Workloads(
        bus, watches, nodes, metrics, replica_namespace=namespace, cilium_nodes=known, node_configs=node_configs
    )
    members = Nodes(bus, nodes, retaint=config.retaint, beside_cilium=config.beside_cilium)
    has_node_ipam = config.node_ipam is not NodeIpam.DISABLED
    passes: list[LeaderTask] = [
        imports.wait_for_sync,
        partial(wait_for_labels, keys, nodes, has_node_ipam=has_node_ipam),
        partial(secrets.wait_for_sync, keys),
    ]
    following: dict[str, Loop] = {"rows": workloads.sync_rows, **members.loops()}
    elected: dict[str, LeaderTask] = {
        "definitions": _keep_definitions(config),
        "imports": imports.run,
        "workloads": imports.after_policy_import(workloads.publish),
        "nodes": members.reconcile,
        "cordons": partial(send_cordons, nodes, members.members, is_enabled=config.follow_cordons),
        "node labels": partial(members.send_labels, keys, has_node_ipam=has_node_ipam),
        "lost nodes": partial(report_lost_nodes, resources.mirror.barrier, keys, nodes),
        "recovery": partial(report_import, resources.mirror.barrier, watches.degraded_reason, passes),
    }
    cilium = None
    if known is not None:
        cilium = BesideCilium(
            bus, watches, config, workloads=workloads, nodes=nodes, known=known, members=members.members
        )
        following |= cilium.loops()
        elected |= cilium.tasks()
        passes.append(cilium.wait_for_sync)
    if config.exports:
        exports = Exports(bus, watches, config, pods=workloads.pods, nodes=nodes, members=members.members)
        following |= exports.loops()
        elected["exports"] = exports.reconcile
    if config.flow_events:
        elected["flow events"] = FlowEvents(workloads.pods.objects).run

    def is_paused() -> bool:
        return resources.mirror.barrier.is_recovering or bool(watches.degraded_reason())

    restarter = Restarter(config.unmanaged_pods, workloads.pods, nodes, is_paused)
    if config.unmanaged_pods.restart:
        elected["unmanaged pods"] = restarter.run
    return following, elected, restarter, cilium


def _keep_definitions(config: Config) -> LeaderTask:
    return partial(
        keep_registered,
        has_gateway_api=config.gateways.gateway_api,
        has_node_configs=bool(config.node_configs.namespace),
        beside_cilium=config.beside_cilium,
    )


async def _follow_etcd(resources: Resources, ready: asyncio.Event) -> None:
    """Watch etcd without any keys, to check its health and to detect a restore from backup."""
    async for _ in resources.mirror.follow(()):
        ready.set()


def main() -> NoReturn:
    """Run the component as a process."""
    run_service("kubernetes", Config, per_epoch(run))


if __name__ == "__main__":
    main()
