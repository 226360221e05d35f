"""Builds the migration report from the findings about Kubernetes objects and Helm values."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from msgspec.structs import replace

from cilia.contracts.migration import MigrationFinding, MigrationReport, Support
from cilia.manifests.documents import Field
from cilia.migration.admission import check_admission
from cilia.migration.gateways import check_gateways
from cilia.migration.objects import check_objects, list_objects
from cilia.migration.reach import check_reach
from cilia.migration.values.convert import convert
from cilia.migration.values.given import Installation
from cilia.migration.workloads import Workloads


class Cluster(NamedTuple):
    """An installation of Cilium, and the objects that it serves."""

    installation: Installation | None
    documents: Sequence[Field]
    unread: Sequence[MigrationFinding] = ()
    """Findings about input that could not be read."""


def build_report(clusters: Iterable[Cluster], *, pod_networks: Sequence[str] = ()) -> MigrationReport:
    """Return the report, with the worst findings first.

    Args:
        pod_networks: Networks that override those in Cilium's values.
    """
    owners, values = defaultdict[MigrationFinding, list[str]](list), {}
    for installation, documents, unread in clusters:
        objects, own = list_objects(documents), {}
        findings = [*unread]
        if installation:
            if installation.given or not installation.missing:
                converted = convert(installation, objects, pod_networks)
                findings += converted.findings.values()
                own = values[installation.source] = converted.values
            findings += installation.missing
        for each in dict.fromkeys((*_check_all(objects, own), *findings)):
            owners[each] += [installation.source] if installation else []
    order = list(Support)
    found = (replace(each, installations=tuple(names)) for each, names in owners.items())
    return MigrationReport(tuple(sorted(found, key=lambda each: order.index(each.support))), values)


def _check_all(objects: Sequence[Field], values: Mapping[str, Any]) -> list[MigrationFinding]:
    """Check objects alone and together. A joint finding replaces an object's "unchanged"."""
    workloads = Workloads(objects, values)
    joint = [
        *(each for check in (check_admission, check_gateways) for each in check(objects, values, workloads)),
        *check_reach(objects, values),
    ]
    subjects = {each.subject for each in joint}
    return joint + [
        each for each in check_objects(objects) if each.support is not Support.UNCHANGED or each.subject not in subjects
    ]
