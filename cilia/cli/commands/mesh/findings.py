"""Compares the clusters of a mesh, and reports each problem with a suggested fix. No I/O."""

from collections.abc import Iterator, Mapping
from typing import Final

from cilia.cli.commands.mesh.formatting import describe_difference
from cilia.cli.commands.sharing.causes import Cause, ClusterView, find_causes, has_remote_backends
from cilia.client.mesh import active_remotes, remotes_of
from cilia.client.status.report import Check, Level
from cilia.contracts.mesh_service import MeshReport, RemoteReport
from cilia.model.mesh.claims import find_invalid_claim
from cilia.model.mesh.conflicts import clash

ERROR_CAUSES: Final = (Cause.PORT_MISMATCH, Cause.FAMILY_MISMATCH, Cause.LEFT_OUT, Cause.REFUSED)
"""Causes of missing remote backends that are never intended."""
IDLE: Final = (Cause.NO_SERVICE, Cause.NO_BACKENDS, Cause.NOT_RECEIVED)
"""Causes that a correct Service has when it is scaled to zero."""


def compare_clusters(reports: Mapping[str, MeshReport]) -> Iterator[Check]:
    """Yield the problems between clusters: conflicts, and outdated or missing connections."""
    members = {name: {name, *active_remotes(report)} for name, report in reports.items()}
    sound = {name for name, report in reports.items() if not find_invalid_claim(report.membership)}
    all_clusters = set[str]().union(*members.values())
    for ours, report in reports.items():
        for name in sorted(all_clusters - {ours}):
            theirs, known = reports.get(name), remotes_of(report).get(name)
            part, advice = f"{ours} <- {name}", f"'cilia --cluster {ours} mesh connect {name}'"
            if (
                theirs
                and ours < name
                and {ours, name} <= sound
                and (found := clash(report.membership, theirs.membership))
            ):
                yield Check(f"{ours}, {name}", Level.ERROR, found.text)
            if name in members[ours]:
                assert known is not None
                if theirs and (changed := _describe_changes(known, theirs)):
                    yield Check(
                        part,
                        Level.ERROR,
                        f"the configuration of cluster {name} has changed since {ours} connected to it: "
                        f"{name} now has {changed}; to accept the new configuration, run {advice}",
                    )
            elif ours in members.get(name, ()):
                yield Check(
                    part,
                    Level.ERROR,
                    f"one-sided: {name} is connected to {ours}, but not the reverse; {advice} completes the connection",
                )
            elif theirs is None or ours < name:
                yield Check(
                    f"{ours}, {name}",
                    Level.WARNING,
                    f"not connected to each other, and a mesh does not relay through other clusters; run {advice}",
                )


def compare_services(views: Mapping[str, ClusterView]) -> Iterator[Check]:
    """Yield the mistakes in global Services, and all reasons why one has no remote backend.

    A reason that may be intended is a warning only if the Service has no local backend either.
    """
    for ours, view in views.items():
        for name, sharing in view.services.items():
            is_alone = not has_remote_backends(sharing)
            for each in find_causes(name, view, views):
                is_fault = each.cause in ERROR_CAUSES or (is_alone and not sharing.serving and each.cause not in IDLE)
                if is_fault or is_alone:
                    part = f"{ours} <- {each.cluster}" if each.cluster else ours
                    yield Check(part, Level.WARNING if is_fault else Level.OK, f"Service {name}: {each.detail}")


def _describe_changes(known: RemoteReport, theirs: MeshReport) -> str:
    endpoints = set(theirs.endpoints)
    moved = endpoints != set(known.remote.endpoints) and endpoints.isdisjoint(known.gateways)
    changes = (
        describe_difference(known.remote.membership, theirs.membership),
        f"its export endpoint at {','.join(theirs.endpoints)}" * moved,
    )
    return "; ".join(filter(None, changes))
