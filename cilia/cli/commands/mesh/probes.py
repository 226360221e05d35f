"""Asks a few agents whether their probes reach the pod network of a remote cluster."""

import asyncio
from collections.abc import Sequence
from typing import Final

from cilia.client.session import Session
from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import AGENT_MESH_PROBE, ClusterProbed, ProbeCluster
from cilia.contracts.tables import NODES
from cilia.runtime.errors import Refused, Unavailable

MAX_NODES: Final = 3
REPLY_SECONDS: Final = 8.0


async def find_path_problems(session: Session, remotes: Sequence[str]) -> dict[str, str]:
    """Return the problem of each cluster that was probed, and that no asked node reaches."""
    try:
        nodes = sorted(await session.read(NODES))[:MAX_NODES]
    except (Refused, Unavailable):
        return {}
    problems = await asyncio.gather(*(_probe_cluster(session, nodes, name) for name in remotes))
    return {name: text for name, text in zip(remotes, problems, strict=True) if text}


async def _probe_cluster(session: Session, nodes: Sequence[NodeName], remote: str) -> str:
    responses = await session.call_nodes(nodes, AGENT_MESH_PROBE, ProbeCluster(remote), REPLY_SECONDS)
    results = [each for each in responses.values() if isinstance(each, ClusterProbed)]
    return "" if any(each.is_reachable for each in results) else max((each.problem for each in results), default="")
