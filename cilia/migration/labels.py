"""Finds the policies that select pods by a label which Cilium's identities lack."""

from collections.abc import Iterator, Sequence
from typing import Final

from cilia.contracts.kinds import kinds_of
from cilia.contracts.labels import NAMESPACE_LABELS, Label
from cilia.contracts.migration import MigrationFinding, Support
from cilia.contracts.pod_criteria import PodCriterion, PodCriterionKind
from cilia.manifests.documents import Field
from cilia.migration.fields import source_of, subject_of, text_at
from cilia.migration.parsed import parse_valid
from cilia.model.balancing import parse as balancing
from cilia.model.balancing.pod_criteria import spec_criteria
from cilia.model.label_filter import LabelFilter
from cilia.model.policy.engine.pod_criteria import pod_criteria_of
from cilia.model.policy.language import parse as policies

_KINDS: Final = ("Service", "CiliumEgressGatewayPolicy")


def list_omitted_keys(objects: Sequence[Field], rules: LabelFilter) -> Iterator[tuple[Field, list[PodCriterion]]]:
    """Yield each object whose selectors use keys that the label rules exclude, with those keys."""
    found = [
        (at, pod_criteria_of(each.policy))
        for at, each in parse_valid(objects, kinds_of("policy"), policies.parse_object)
    ]
    found += [(at, spec_criteria(each.spec)) for at, each in parse_valid(objects, _KINDS, balancing.parse_object)]
    for at, criteria in found:
        keys = (each for each in criteria if each.kind is not PodCriterionKind.NETWORK)
        if omitted := sorted(
            each for each in keys if not rules.identity_labels(frozenset({Label("k8s", each.value, "")}))
        ):
            yield at, omitted


def describe_omitted_keys(found: Sequence[tuple[Field, list[PodCriterion]]]) -> Iterator[MigrationFinding]:
    """Yield a finding for each policy. A Service gets its backends from Kubernetes in any case."""
    for at, criteria in found:
        if text_at(at, "kind") != "Service":
            key = criteria[0].value.removeprefix(NAMESPACE_LABELS)
            text = f"its selector on the label {key} takes effect, whereas Cilium's identities lack that label"
            yield MigrationFinding(Support.DIFFERENT, subject_of(at), text, source_of(at))
