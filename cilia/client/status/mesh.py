"""Status checks of the cluster mesh, if there is one. No I/O.

A fault in a remote cluster is only a warning, because the local cluster still works.
"""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from cilia.client.formatting import count, format_age, format_time
from cilia.client.mesh import remotes_of
from cilia.client.status.checks import check_service
from cilia.client.status.report import Check, Level
from cilia.client.status.responses import StatusResponses
from cilia.contracts.agent import AgentStatus, LoopName
from cilia.contracts.mesh import Reach
from cilia.contracts.mesh_service import MeshReport, RemoteReport
from cilia.runtime.text.lists import join_few

EXPIRY_WARNING_NS: Final = 30 * 86_400 * 10**9


def check_mesh(survey: StatusResponses, now_ns: int) -> Iterator[Check]:
    """Yield the checks of the mesh component and of the remote clusters.

    A missing mesh component is an error only if an agent reports that it uses the mesh.
    """
    if replicas := survey.replicas.get("mesh"):
        yield check_service("mesh", replicas)
    elif any(
        each.name is LoopName.MESH
        for agent in survey.agents.values()
        if isinstance(agent, AgentStatus)
        for each in agent.loops
    ):
        yield Check("mesh", Level.ERROR, "no replica responds; changes are not exchanged with other clusters")
    if survey.mesh is not None and (remotes := [each.remote.membership.name for each in survey.mesh.remotes]):
        faults = [each for each in check_cluster(survey.mesh, now_ns) if each.level is not Level.OK]
        yield from (replace(each, level=Level.WARNING) for each in faults)
        if not faults:
            yield Check("clusters", Level.OK, f"{count(len(remotes), 'remote')}: {join_few(remotes)}")


def check_cluster(report: MeshReport, now_ns: int) -> Iterator[Check]:
    """Yield the checks of one cluster's mesh report. The part ``a <- b`` is a's import from b."""
    ours = report.membership.name
    if report.unfit:
        yield Check(ours, Level.ERROR, report.unfit)
    for name, remote in remotes_of(report).items():
        for level, text in _check_remote(remote, f"'cilia --cluster {ours} mesh rotate {name}'", now_ns):
            yield Check(f"{ours} <- {name}", level, text)


def _check_remote(remote: RemoteReport, renewal: str, now_ns: int) -> Iterator[tuple[Level, str]]:
    status, left_ns = remote.standing, remote.expires_ns - now_ns
    if remote.remote.leave_seconds:
        yield Level.OK, "leaving"
        return
    if status.reach is Reach.READY:
        yield Level.OK, f"ready, {count(remote.counts.nodes, 'node')}, {count(remote.counts.endpoints, 'endpoint')}"
    else:
        age = "" if remote.age_seconds is None else f", last contact {format_age(remote.age_seconds)} ago"
        reason = status.reason or f"check that {','.join(remote.endpoints)} is reachable from the mesh component"
        yield Level.ERROR, f"{status.reach}{age}; {reason}"
    if remote.refused:
        yield Level.WARNING, f"{count(remote.refused, 'imported row')} refused; {join_few(remote.refusals)}"
    if remote.expires_ns and left_ns < EXPIRY_WARNING_NS:
        level, verb = (Level.WARNING, "expires") if left_ns > 0 else (Level.ERROR, "expired")
        yield level, f"its certificate {verb} on {format_time(remote.expires_ns).split()[0]}; {renewal} renews it"
    if remote.renewal_problem:
        yield Level.WARNING, f"failed to renew its certificate: {remote.renewal_problem}"
