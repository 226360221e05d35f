"""Asks the nodes that run a gateway's replicas what those serve."""

from typing import Final

from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.gateways import AGENT_GATEWAY_AWAIT, GATEWAY_LABEL, AwaitGateway
from cilia.contracts.services import BackendState
from services.loadbalancer.feature import Feature
from services.loadbalancer.gateways.derivation import GatewayTables
from services.loadbalancer.gateways.publication import GatewayPublisher
from services.loadbalancer.gateways.reports import ReplicaPod, Survey
from services.loadbalancer.tables.cache import Cache

AWAIT_SECONDS: Final = 0.5
RESPONSE_SECONDS: Final = 3.0
NO_NODE: Final = "no live, undrained node has Envoy (the agent's setting proxy.envoy)"


def find_replicas(cache: Cache, gateway: str) -> list[ReplicaPod]:
    """Return the pods that have a gateway's identity."""
    namespace, _, name = gateway.partition("/")
    roster, pods = cache.tables.rosters.get(gateway), []
    for row, _ in cache.pods.labelled(namespace, GATEWAY_LABEL, name):
        keys = [key for address in filter(None, (row.ipv4, row.ipv6)) for key in roster.at(address)] if roster else []
        is_active = any(cache.tables.backends[key].state is BackendState.ACTIVE for key in keys)
        pods.append(ReplicaPod(row.node, row.name, is_active))
    return pods


def describe_shortage(tables: GatewayTables, gateway: str, pods: list[ReplicaPod]) -> str:
    """Return which of a gateway's replicas get no traffic; empty if all do."""
    workload, service = tables.workloads.get(gateway), tables.cache.tables.services.get(gateway)
    if workload is None or not workload.service:
        return ""
    if problem := tables.refused_services.get(gateway):
        return problem
    if service is None:
        return f"its Service {gateway} does not exist yet"
    active = [each.node for each in pods if each.is_active]
    if workload.is_imported:
        # The Deployment may be scaled down. The kubernetes component reports failed pods.
        wanted = min(workload.replicas, len(pods)) or 1
        return f"{len(active)} of {wanted} replicas are ready" if len(active) < wanted else ""
    if lacking := sorted(set(service.gateway_nodes).difference(active)):
        return f"no replica is ready on {', '.join(lacking)}"
    return "" if service.gateway_nodes else NO_NODE


async def survey_replicas(feature: Feature[GatewayTables], publisher: GatewayPublisher, gateway: str) -> Survey:
    """Give a gateway's replicas a moment to serve its current configuration; return their state."""
    informer = feature.informer
    async with informer.turn:
        pods, sequence = find_replicas(informer.cache, gateway), publisher.sequence_of(gateway)
        shortage = describe_shortage(feature.tables, gateway, pods)
        # The pods of a failed node remain for hours after others have replaced them.
        pods = [each for each in pods if each.is_active or informer.cache.topology.is_live(each.node)]
    fanout = Fanout(informer.bus, AGENT_GATEWAY_AWAIT, AwaitGateway(gateway, sequence, AWAIT_SECONDS))
    survey = Survey.of(pods, await fanout.gather((each.node for each in pods), RESPONSE_SECONDS), sequence)
    survey.shortage = shortage
    return survey
