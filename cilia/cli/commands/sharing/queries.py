"""Queries clusters for the facts that explain a Service's missing remote backends."""

from collections.abc import Callable, Sequence
from typing import Final

from cilia.cli.commands.contexts import NoContext, open_cluster
from cilia.cli.commands.output import say, warn
from cilia.cli.commands.session import try_lookup
from cilia.cli.commands.sharing.causes import Cause, ClusterView, MissingBackends, find_causes, has_remote_backends
from cilia.client.session import LOOKUP_SECONDS, Session
from cilia.contracts.loadbalancer import LOADBALANCER_GET, GetObjects
from cilia.contracts.mesh_service import MESH_SURVEY, MeshReport
from cilia.contracts.messages import Empty
from cilia.contracts.sharing import Sharing
from cilia.runtime.errors import Failure, Refused, Unavailable

MAX_QUERIED: Final = 4
"""Maximum number of other clusters that a command about one Service connects to."""


async def read_sharing(session: Session, name: str = "") -> dict[str, Sharing]:
    """Return the summary of one Service, or of all."""
    found: dict[str, Sharing] = {}
    while True:
        request = GetObjects(name, after=max(found, default=""), sharing=True)
        page = await session.call(LOADBALANCER_GET, request)
        found |= page.sharing or {}
        if not page.has_more:
            return found


async def explain_service(
    session: Session, name: str, narrow: Callable[[Sharing], Sharing] = lambda sharing: sharing
) -> tuple[MissingBackends, ...]:
    """Return the reasons why a Service lacks remote backends.

    If it has none at all, the clusters that share nothing are queried too. Call this last, because
    connecting to a local cluster enters that cluster's network namespace.

    Args:
        narrow: Reduces the Service to the ports and families of interest.
    """
    services = await try_lookup("the backends of remote clusters", read_sharing(session, name))
    if not services:
        return ()
    sharing = narrow(services[name])
    ours = ClusterView({name: sharing}, await _read_mesh(session) if sharing.service.balancing.is_global else None)
    others = {}
    if not has_remote_backends(sharing):
        unexplained = [each.cluster for each in find_causes(name, ours, {}) if each.cause is Cause.NOT_RECEIVED]
        for cluster in unexplained[:MAX_QUERIED]:
            if view := await _read_remote(cluster, name):
                others[cluster] = view
    return tuple(find_causes(name, ours, others))


def print_causes(causes: Sequence[MissingBackends]) -> None:
    """Print the reasons as a paragraph, if there are any."""
    if causes:
        say("\n".join(("", "missing remote backends:", *(f"  {each.detail}" for each in causes))))


async def _read_mesh(session: Session) -> MeshReport | None:
    try:
        return await session.call(MESH_SURVEY, Empty(), timeout=LOOKUP_SECONDS)
    except (Refused, Unavailable):
        return None


async def _read_remote(cluster: str, name: str) -> ClusterView | None:
    try:
        async with open_cluster(cluster) as other:
            services = await try_lookup(f"{name} in {cluster}", read_sharing(other, name))
            return None if services is None else ClusterView(services, await _read_mesh(other))
    except NoContext:
        return None
    except (Failure, OSError) as failure:
        warn(f"failed to look up Service {name} in cluster {cluster}: {failure}")
        return None
