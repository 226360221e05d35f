"""Explains the effect of a migration on object kinds that Cilium handles and Cilia ignores."""

from collections.abc import Iterator
from typing import Final

from cilia.contracts.kinds import REPLACED_KINDS
from cilia.contracts.migration import CILIUM_STATE_KINDS, TETRAGON_KINDS, Support
from cilia.manifests.documents import Field
from cilia.migration.annotations import Result
from cilia.migration.fields import is_object, list_at, text_at

_NO_ENVOY_TEXT: Final = "Cilia takes no raw configuration for Envoy, so its listeners and routes have no effect"
_EFFECTS: Final = {
    "CiliumBGPPeeringPolicy": "its BGP sessions do not start; convert it to a CiliumBGPClusterConfig",
    "CiliumClusterwideEnvoyConfig": _NO_ENVOY_TEXT,
    "CiliumEnvoyConfig": _NO_ENVOY_TEXT,
    "CiliumExternalWorkload": "the machine does not join the cluster",
}


def group_of(at: Field) -> str:
    """Return the API group of an object."""
    return text_at(at, "apiVersion").rpartition("/")[0]


def check_unparsed(at: Field) -> Iterator[Result]:
    """Yield the result for an object, unless it has nothing to do with Cilium."""
    kind, group = text_at(at, "kind"), group_of(at)
    if kind in CILIUM_STATE_KINDS or _is_generated(at):
        yield Support.UNCHANGED, "it is Cilium's own state, and is not needed", at
    elif group == "cilium.io" and kind in TETRAGON_KINDS:
        yield Support.UNCHANGED, "it belongs to Tetragon, which runs without Cilium", at
    elif group in ("cilium.io", "isovalent.com") or kind.startswith("Cilium"):
        yield Support.UNSUPPORTED, f"it is ignored: {_EFFECTS.get(kind, 'Cilia does not know this kind')}", at
    elif group == "policy.networking.k8s.io":
        advice = f"; {REPLACED_KINDS[kind]}" if kind in REPLACED_KINDS else ""
        yield Support.UNSUPPORTED, f"it is ignored: it neither allows nor denies traffic{advice}", at


def _is_generated(at: Field) -> bool:
    """Return True for the Envoy configuration that Cilium derives from a Gateway or Ingresses."""
    owners = {text_at(each, "kind") for each in list_at(at, "metadata", "ownerReferences")}
    is_shared = text_at(at, "metadata", "name") == "cilium-ingress"
    return is_object(at, "CiliumEnvoyConfig") and (is_shared or bool(owners & {"Gateway", "Ingress"}))
