"""Builds the migration report from the findings about Kubernetes objects and Helm values."""

from collections.abc import Iterable, Sequence

from cilia.contracts.migration import MigrationFinding, MigrationReport, Support
from cilia.migration.objects import check_objects
from cilia.migration.values.convert import convert
from cilia.migration.values.given import Installation
from cilia.policy.language.documents import Field


def build_report(
    documents: Sequence[Field],
    installations: Iterable[Installation],
    *,
    pod_networks: Sequence[str] = (),
    unread: Iterable[MigrationFinding] = (),
) -> MigrationReport:
    """Return the report, with the worst findings first.

    Args:
        pod_networks: Networks that override those in Cilium's values.
        unread: Findings about input that could not be read.
    """
    findings, values = [*unread, *check_objects(documents)], {}
    for installation in installations:
        converted = convert(installation, documents, pod_networks)
        findings += converted.findings.values()
        findings += installation.missing
        values[installation.source] = converted.values
    order = list(Support)
    return MigrationReport(tuple(sorted(dict.fromkeys(findings), key=lambda each: order.index(each.support))), values)
