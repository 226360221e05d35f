"""Decides which subject selectors match the replicas of gateways.

Cilium's gateways are one endpoint with the single label ``reserved:ingress``, which a namespace's
policies do not select. A replica therefore hides its namespace from a subject selector, unless that
selector asks for a gateway. Peer selectors see all its labels. So does the subject of an Admin
policy, because a namespace could otherwise send denied traffic through a gateway of its own.
"""

from typing import Final

from cilia.contracts.gateway_labels import GATEWAY_KEY, GATEWAY_NAME_KEY, INGRESS
from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE
from cilia.model.policy.engine.rules import Clusters, LabelView, Operator, Requirement, Selector

INGRESS_KEY: Final = (INGRESS.source, INGRESS.key)
REMOTE_GATEWAY_KEY: Final = ("mesh", "gateway")
"""A label that selectors see on the replicas of other clusters (:mod:`~.remote_gateways`)."""
GATEWAY_KEYS: Final = (GATEWAY_KEY, GATEWAY_NAME_KEY)
_HAS_GATEWAY: Final = Requirement(DEFAULT_SOURCE, GATEWAY_KEY, Operator.EXISTS)
ALL_REPLICAS: Final = Selector((_HAS_GATEWAY,), clusters=Clusters.LOCAL)


def select_replicas(gateway: str) -> Selector:
    """Return the selector of one local gateway's replicas."""
    pairs = zip((NAMESPACE, GATEWAY_KEY), gateway.partition("/")[::2], strict=True)
    requirements = tuple(Requirement(DEFAULT_SOURCE, key, Operator.IN, (value,)) for key, value in pairs)
    return Selector(requirements, clusters=Clusters.LOCAL)


def visible_labels(selector: Selector, labels: LabelView) -> LabelView:
    """Return the labels of a peer that a selector is matched against."""
    if not selector.is_subject or INGRESS_KEY not in labels or requires_gateway(selector):
        return labels
    return {key: value for key, value in labels.items() if key[1] in (INGRESS.key, *GATEWAY_KEYS)}


def requires_gateway(selector: Selector) -> bool:
    """Return True if a selector requires one of the labels that name a gateway."""
    return any(
        each.key in GATEWAY_KEYS and each.operator in (Operator.IN, Operator.EXISTS) for each in selector.requirements
    )
