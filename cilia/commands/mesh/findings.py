"""Compares the clusters of a mesh, and reports each problem with a suggested fix. No I/O."""

from collections.abc import Iterator, Mapping

from cilia.commands.mesh.words import describe_difference
from cilia.commands.remotes import remotes_of, staying
from cilia.commands.status.report import Check, Level
from cilia.contracts.mesh_service import MeshReport, RemoteReport
from cilia.mesh.claims import flaw
from cilia.mesh.conflicts import clash


def compare_clusters(reports: Mapping[str, MeshReport]) -> Iterator[Check]:
    """Yield what only a comparison shows: conflicts, and connections that are old or missing."""
    members = {name: {name, *staying(report)} for name, report in reports.items()}
    sound = {name for name, report in reports.items() if not flaw(report.membership)}
    everybody = set[str]().union(*members.values())
    for ours, report in reports.items():
        for name in sorted(everybody - {ours}):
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
                if theirs and (changed := _changes(known, theirs)):
                    yield Check(part, Level.ERROR, f"{name} now has {changed}; {advice} accepts the change")
            elif ours in members.get(name, ()):
                yield Check(part, Level.ERROR, f"one-sided: only {name} is connected; {advice} completes it")
            elif theirs is None or ours < name:
                yield Check(
                    f"{ours}, {name}",
                    Level.WARNING,
                    f"not connected, and other clusters do not relay between them; run {advice}",
                )


def _changes(known: RemoteReport, theirs: MeshReport) -> str:
    moved = set(known.remote.endpoints) != set(theirs.endpoints)
    changes = (
        describe_difference(known.remote.membership, theirs.membership),
        f"its export endpoint at {','.join(theirs.endpoints)}" * moved,
    )
    return "; ".join(filter(None, changes))
