"""Recognises the annotations that decide who can reach a gateway's load balancer. No I/O.

Every cloud has its own, so they are recognised by their words, not by a list of clouds. Only the
tools whose annotations never concern a load balancer are listed, and a gap there exposes nothing.
"""

import re
from typing import Final

from cilia.contracts.gateway_routes import Pairs
from cilia.model.balancing.annotations import POOL, RANGES_POLICY

_TOOL_RE: Final = re.compile(
    r"([^/]*\.)?(helm\.sh|argoproj\.io|fluxcd\.io|k14s\.io|cattle\.io|cert-manager\.io|prometheus\.io|tailscale\.com"
    r"|(kubectl|config|app)\.(kubernetes|k8s)\.io)/|external-dns\.|kubernetes\.io/(ingress\.class|tls-acme|change-cause)"
)
_OWN_RE: Final = re.compile(r"[^/]*(cilium|cilia)")
_BALANCER_RE: Final = re.compile(r"load-?balanc|lb\b|ipam|vip\b|^service\.beta\.kubernetes\.io/", re.IGNORECASE)
_PLACEMENT_RE: Final = re.compile(r"ips$|nodeipam")
_INTERNAL: Final = ("internal", "private", "intranet", "inner")
_INTERNAL_RE: Final = re.compile(r"internal|private(?!-?key)|intranet|(disable|no)-public", re.IGNORECASE)
_SCOPE_RE: Final = re.compile(r"/.*(scheme|type|scope|visibility|access|network|expos)", re.IGNORECASE)


def is_of_tool(key: str) -> bool:
    """Return True if a tool would mistake a Service with this annotation for one of its objects."""
    return bool(_TOOL_RE.match(key))


def means_internal(key: str, value: str) -> bool:
    """Return True if an annotation of other software asks for an internal load balancer."""
    is_switch = _INTERNAL_RE.search(key.rpartition("/")[2]) and value.lower() not in ("", "false")
    return bool(is_switch or value.lower() in _INTERNAL) and not _OWN_RE.match(key)


def chooses_balancer(key: str, value: str) -> bool:
    """Return True if an annotation or label may choose a load balancer, its address or clients."""
    if _OWN_RE.match(key):
        return key in (POOL, RANGES_POLICY) or bool(_BALANCER_RE.search(key) and _PLACEMENT_RE.search(key))
    if is_of_tool(key):
        return False
    is_scope = value.lower() == "true" or _SCOPE_RE.search(key)
    return bool(_BALANCER_RE.search(key) or (is_scope and means_internal(key, value)))


def describe_exposure(annotations: Pairs, public_address: str) -> str:
    """Return why a gateway must not serve at a public address that Cilia has given it, if so."""
    for key, value in annotations if public_address else ():
        if chooses_balancer(key, value) and means_internal(key, value):
            return (
                f"the annotation {key} asks for an internal load balancer, but Cilia has assigned the public "
                f"address {public_address}; choose another pool with {POOL}, or remove the annotation"
            )
    return ""
