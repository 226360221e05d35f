"""Requests the status of all components concurrently, each with its own timeout."""

import asyncio
from collections.abc import Awaitable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeVar

from cilia.bus.rpc.fanout import NodeResponses, query_nodes
from cilia.client.encryption import find_status
from cilia.client.session import Session
from cilia.contracts.agent import AGENT_STATUS, AgentStatus
from cilia.contracts.encryption import EncryptionStatus
from cilia.contracts.ids import NodeName
from cilia.contracts.inspection import POLICY_SUMMARY, PolicySummary
from cilia.contracts.mesh_service import MESH_SURVEY, MeshReport
from cilia.contracts.messages import Empty
from cilia.contracts.principals import OPTIONAL, SERVICES
from cilia.contracts.replicas import REPLICA_STATUS, ReplicaStatus
from cilia.contracts.summaries import SMALL_CLUSTER_NODES
from cilia.contracts.tables import FINDINGS, NODES, STALE_NODES, Finding, Node, Staleness, with_agents
from cilia.runtime.errors import Failure, Refused, Unavailable

R = TypeVar("R")
REPLY_SECONDS: Final = 3.0


@dataclass(frozen=True, slots=True, kw_only=True)
class StatusResponses:
    """The status responses of the components and agents. A field is None if its request failed."""

    replicas: Mapping[str, Sequence[ReplicaStatus]]
    policies: PolicySummary | None
    nodes: Mapping[NodeName, Node] | None
    agents: Mapping[NodeName, AgentStatus | Failure]
    stale: Mapping[NodeName, Staleness]
    findings: Mapping[str, Finding] | None
    mesh: MeshReport | None = None
    encryption: EncryptionStatus | None = None
    summarized: int = 0
    """Number of agents whose status comes from their latest heartbeat."""


async def collect_status(
    session: Session, local_nodes: Sequence[NodeName] = (), *, fresh: bool = False
) -> StatusResponses:
    """Request the status of all components and agents.

    Args:
        local_nodes: Nodes to query if ipam is down, besides those that the policy component knows.
        fresh: Query every agent even in a large cluster, instead of reading heartbeat summaries.
    """
    async with asyncio.TaskGroup() as group:

        def ask(asking: Awaitable[R]) -> "asyncio.Task[R | None]":
            return group.create_task(_reply_or_none(asking))

        replicas = {str(service): ask(_query_replicas(session, service)) for service in (*SERVICES, *OPTIONAL)}
        policies = ask(session.call(POLICY_SUMMARY, Empty(), timeout=REPLY_SECONDS))
        stale, findings = ask(session.read(STALE_NODES, REPLY_SECONDS)), ask(session.read(FINDINGS, REPLY_SECONDS))
        mesh = ask(session.call(MESH_SURVEY, Empty(), timeout=REPLY_SECONDS))
        encryption = ask(find_status(session))
        nodes = await _reply_or_none(session.read(NODES, REPLY_SECONDS))
        names = set(local_nodes if nodes is None else with_agents(nodes))
        if nodes is None and (summary := await policies):
            names.update(summary.nodes)
        if fresh or len(names) <= SMALL_CLUSTER_NODES:
            responses = NodeResponses[AgentStatus](
                await session.call_nodes(sorted(names), AGENT_STATUS, Empty(), REPLY_SECONDS)
            )
        else:
            responses = await query_nodes(session.bus, names, call=AGENT_STATUS, timeout=REPLY_SECONDS)
    return StatusResponses(
        replicas={service: requested.result() or () for service, requested in replicas.items()},
        policies=policies.result(),
        nodes=nodes,
        agents=responses.outcomes,
        summarized=responses.summarized,
        stale=stale.result() or {},
        findings=findings.result(),
        mesh=mesh.result(),
        encryption=encryption.result(),
    )


async def _query_replicas(session: Session, service: str) -> list[ReplicaStatus]:
    def are_all(found: Sequence[ReplicaStatus]) -> bool:
        return any(each.leading for each in found) and all(each.expected_replicas <= len(found) for each in found)

    return await session.call_replicas(REPLICA_STATUS.of(service), Empty(), are_all=are_all, timeout=REPLY_SECONDS)


async def _reply_or_none(asking: Awaitable[R]) -> R | None:
    try:
        return await asking
    except (Unavailable, Refused):
        return None
