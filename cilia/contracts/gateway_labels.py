"""The security labels of a gateway's replicas.

Only an agent builds them. Users cannot: their labels always get the source ``k8s``, and no release
accepts a key with the platform's prefix from them.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from cilia.contracts.labels import DEFAULT_SOURCE, NAMESPACE, PLATFORM_PREFIX, BadLabel, Label, Labels, workload
from cilia.contracts.names import is_label

INGRESS: Final = Label("reserved", "ingress", "")
"""The label that the entity ``ingress`` selects. Only the local cluster's replicas have it."""
GATEWAY_KEY: Final = f"{PLATFORM_PREFIX}policy.gateway"
"""Key of the label with the name of the gateway's Service."""
GATEWAY_NAME_KEY: Final = "gateway.networking.k8s.io/gateway-name"
"""Key of Gateway API's label with the Gateway's name. Any pod may have it."""

_SERVICE_PREFIX: Final = "cilium-gateway-"


def is_gateway_id(text: str) -> bool:
    """Return True if the text is the ``namespace/name`` of a Service."""
    namespace, _, service = text.partition("/")
    return is_label(namespace) and is_label(service)


def may_be_gateway(service: str) -> bool:
    """Return True if a Service's ``namespace/name`` has the form that gateways use."""
    return service.partition("/")[2].startswith((_SERVICE_PREFIX, "cilium-ingress"))


def replica_labels(gateway: str, namespace_labels: Mapping[str, str] | None = None, name: str = "") -> Labels:
    """Return the labels of a gateway's replicas.

    Args:
        gateway: The gateway's ID.
        name: The Gateway's name. It is needed only if the Service's name had to be shortened.

    Raises:
        BadLabel: The ID is invalid.
    """
    if not is_gateway_id(gateway):
        raise BadLabel(f"{GATEWAY_KEY}={gateway}", "a gateway's ID must be the namespace/name of its Service")
    namespace, _, service = gateway.partition("/")
    is_of_gateway = service.startswith(_SERVICE_PREFIX)
    own = {GATEWAY_NAME_KEY: name or service.removeprefix(_SERVICE_PREFIX)} if is_of_gateway else {}
    return workload(namespace, own, namespace_labels) | {INGRESS, Label(DEFAULT_SOURCE, GATEWAY_KEY, service)}


def gateway_of(labels: Iterable[Label | str]) -> str:
    """Return the ID of the local gateway whose replicas have these labels; empty for other pods."""
    texts = set(map(str, labels))
    if str(INGRESS) not in texts:
        return ""
    values = dict(text.partition("=")[::2] for text in texts)
    namespace, service = (values.get(f"{DEFAULT_SOURCE}:{key}") for key in (NAMESPACE, GATEWAY_KEY))
    return f"{namespace}/{service}" if namespace and service else ""
