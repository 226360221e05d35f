"""Finds the label keys by which Services, redirect and egress gateway policies select pods."""

from cilia.contracts.egress import EgressPolicySpec
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.pod_criteria import PodCriterion, PodCriterionKind
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import ServiceSpec
from cilia.contracts.specs import Spec


def spec_criteria(spec: Spec) -> set[PodCriterion]:
    """Return every label key that an object's selectors test on pods.

    An imported Service counts too, because ``toServices`` and gateways' denials use its selector.
    """
    kind = PodCriterionKind.LABEL
    match spec:
        case ServiceSpec():
            keys = [*spec.selector]
            kind = PodCriterionKind.MESH_LABEL if spec.balancing.is_global else kind
        case RedirectSpec():
            keys = _keys_in(spec.selector)
        case EgressPolicySpec():
            keys = [key for each in spec.policy.selectors for key in _keys_in(each.pods)]
        case _:
            keys = []
    return {PodCriterion(kind, spec.namespace, key) for key in keys}


def _keys_in(selector: str) -> list[str]:
    return [term.key.rpartition(":")[2] for term in LabelSelector.parse(selector).terms] if selector else []
