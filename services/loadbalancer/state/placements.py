"""Reads where a gateway's replicas run, without Kubernetes, from the annotations of its Service."""

from typing import Final, NamedTuple

from cilia.contracts.principals import Role
from cilia.contracts.service_objects import ServiceObject
from cilia.model.policy.stored.recovery import decode_document, lenient_mapping

GATEWAY_AUTHOR: Final = Role.LOADBALANCER.value
"""The author of gateways' Services. The annotations mean nothing on other Services."""
NODES_ANNOTATION: Final = "replicas.gateway.cilia.io/nodes"
IDENTITY_ANNOTATION: Final = "replicas.gateway.cilia.io/identity"


class Placement(NamedTuple):
    """The nodes and the security labels of a gateway's replicas."""

    nodes: tuple[str, ...]
    labels: tuple[str, ...]

    @property
    def annotations(self) -> dict[str, str]:
        """The placement as annotations."""
        return {NODES_ANNOTATION: " ".join(self.nodes), IDENTITY_ANNOTATION: " ".join(self.labels)}


def read_placement(service: ServiceObject | None) -> Placement | None:
    """Return the placement in a gateway's Service, or None for any other Service."""
    if service is None or service.author != GATEWAY_AUTHOR:
        return None
    found = lenient_mapping(decode_document(service.document), "metadata", "annotations")
    nodes, labels = (tuple(str(found.get(name, "")).split()) for name in (NODES_ANNOTATION, IDENTITY_ANNOTATION))
    return Placement(nodes, labels) if labels else None
