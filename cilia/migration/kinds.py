"""Explains the effect of a migration on object kinds that Cilium handles and Cilia ignores."""

from collections.abc import Collection, Iterator
from typing import Final

from cilia.contracts.migration import CILIUM_STATE_KINDS, TETRAGON_KINDS, Support
from cilia.migration.annotations import Result
from cilia.migration.fields import text_at
from cilia.policy.language.documents import Field

_NO_ENVOY_TEXT: Final = "Envoy only enforces policies, so its listeners and routes have no effect"
_EFFECTS: Final = {
    "CiliumBGPPeeringPolicy": "its BGP sessions do not start; convert it to a CiliumBGPClusterConfig",
    "CiliumClusterwideEnvoyConfig": _NO_ENVOY_TEXT,
    "CiliumEgressGatewayPolicy": "its pods' traffic leaves from their own nodes, without the egress IP",
    "CiliumEnvoyConfig": _NO_ENVOY_TEXT,
    "CiliumExternalWorkload": "the machine does not join the cluster",
    "CiliumGatewayClassConfig": "Cilia does not implement the Gateway API",
    "CiliumNodeConfig": "its nodes get the same settings as all others",
}
_CONTROLLERS: Final = ("io.cilium/gateway-controller", "cilium.io/ingress-controller")
_NO_CONTROLLER_TEXT: Final = "Cilia has no Ingress or Gateway controller, so it serves no traffic; install one"


def group_of(at: Field) -> str:
    """Return the API group of an object."""
    return text_at(at, "apiVersion").rpartition("/")[0]


def is_cilium_class(at: Field) -> bool:
    """Return True for a GatewayClass or IngressClass whose controller is Cilium."""
    return (text_at(at, "spec", "controllerName") or text_at(at, "spec", "controller")) in _CONTROLLERS


def check_unparsed(at: Field, classes: Collection[str]) -> Iterator[Result]:
    """Yield the result for an object, unless it has nothing to do with Cilium.

    Args:
        classes: Names of Cilium's GatewayClasses and IngressClasses.
    """
    kind, group = text_at(at, "kind"), group_of(at)
    chosen = text_at(at, "spec", "gatewayClassName") or text_at(at, "spec", "ingressClassName")
    chosen = chosen or text_at(at, "metadata", "annotations", "kubernetes.io/ingress.class")
    if kind in CILIUM_STATE_KINDS:
        yield Support.UNCHANGED, "it is Cilium's own state, and is not needed", at
    elif group == "cilium.io" and kind in TETRAGON_KINDS:
        yield Support.UNCHANGED, "it belongs to Tetragon, which runs without Cilium", at
    elif group in ("cilium.io", "isovalent.com") or kind.startswith("Cilium"):
        yield Support.UNSUPPORTED, f"it is ignored: {_EFFECTS.get(kind, 'Cilia does not know this kind')}", at
    elif group == "policy.networking.k8s.io":
        yield Support.UNSUPPORTED, "it is ignored: it neither allows nor denies traffic", at
    elif is_cilium_class(at) or chosen in classes:
        yield Support.UNSUPPORTED, _NO_CONTROLLER_TEXT, at
