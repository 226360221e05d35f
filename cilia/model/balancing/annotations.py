"""Parses the annotations of Services, whose values are always strings.

Options that Cilium also has use Cilium's annotations. The other options use annotations under
``service.cilia.io``.
"""

import re
from collections import abc
from collections.abc import Sequence
from difflib import get_close_matches
from typing import Final

from cilia.contracts.gateways import GATEWAY_ANNOTATION
from cilia.contracts.names import suggest
from cilia.manifests.documents import Field, Mapping

ALGORITHM: Final = "service.cilium.io/lb-algorithm"
FORWARDING: Final = "service.cilium.io/forwarding-mode"
RANGES_POLICY: Final = "service.cilium.io/src-ranges-policy"
RANGES: Final = "service.beta.kubernetes.io/load-balancer-source-ranges"
IPS: Final = "lbipam.cilium.io/ips"
SHARING_KEY: Final = "lbipam.cilium.io/sharing-key"
SHARING_NAMESPACES: Final = "lbipam.cilium.io/sharing-cross-namespace"
NODE_SELECTOR: Final = "io.cilium.nodeipam/match-node-labels"
POOL: Final = "service.cilia.io/pool"
MAGLEV_SIZE: Final = "service.cilia.io/maglev-table-size"
NO_BACKEND: Final = "service.cilia.io/no-backend-response"
CHECK: Final = "service.cilia.io/health-check"
WEIGHT: Final = "service.cilia.io/weight"
GLOBAL: Final = "service.cilium.io/global"
SHARED: Final = "service.cilium.io/shared"
AFFINITY: Final = "service.cilium.io/affinity"
CLUSTERS: Final = "service.cilia.io/clusters"
OLD_NAMES: Final = {
    GLOBAL: "io.cilium/global-service",
    SHARED: "io.cilium/shared-service",
    AFFINITY: "io.cilium/service-affinity",
}
"""Annotation -> its name before Cilium 1.13. The old name applies if the current one is absent."""
MESH_KEYS: Final = (*OLD_NAMES, *OLD_NAMES.values(), CLUSTERS)
CHECK_KEYS: Final = tuple(f"{CHECK}-{each}" for each in ("path", "port", "interval", "timeout", "rise", "fall"))
IPAM_KEYS: Final = (IPS, SHARING_KEY, SHARING_NAMESPACES, POOL)
OLD_IPAM_NAMES: Final = {
    IPS: "io.cilium/lb-ipam-ips",
    SHARING_KEY: "io.cilium/lb-ipam-sharing-key",
    SHARING_NAMESPACES: "io.cilium/lb-ipam-sharing-cross-namespace",
}
"""Older spellings that Cilium still honours. The current spelling wins if a service has both."""
SERVICE_KEYS: Final = (
    *(ALGORITHM, FORWARDING, RANGES_POLICY, MAGLEV_SIZE, NO_BACKEND, CHECK, GATEWAY_ANNOTATION, NODE_SELECTOR),
    *(*CHECK_KEYS, *IPAM_KEYS, *OLD_IPAM_NAMES.values(), *MESH_KEYS),
)
_DOMAINS: Final = ("service.cilium.io", "lbipam.cilium.io", "service.cilia.io", "cilia.io")
_DURATION_RE: Final = re.compile(r"([0-9]{1,7}(?:\.[0-9]{1,3})?)(ms|s|m)")
_MS_PER_UNIT: Final = {"ms": 1, "s": 1000, "m": 60_000}


def read_annotations(body: Mapping, known: Sequence[str]) -> Mapping:
    """Return an object's annotations.

    An unknown annotation is rejected if its domain resembles one that Cilia reads, because it is
    probably a typo and would have no effect.
    """
    annotations = body.inner("metadata").inner("annotations")
    for key, item in annotations:
        domain, _, name = key.partition("/")
        if key not in known and get_close_matches(domain, _DOMAINS, 1, 0.85):
            is_near = suggest(name, (each.partition("/")[2] for each in known))
            hint = (suggest(name, known) or suggest(key, known)) if is_near else ""
            item.refuse(f"unknown annotation for the kind {body.require('kind').text()}{hint}")
    return annotations


def find_ipam_key(annotations: Mapping, key: str) -> str:
    """Return the older spelling of an LB-IPAM annotation if only that has a value, else ``key``."""
    old_key = OLD_IPAM_NAMES[key]
    return old_key if key not in annotations and annotations.read(old_key, Field.text, "").strip() else key


def used_annotations(annotations: abc.Mapping[str, str], *, uses_pools: bool, uses_nodes: bool = False) -> set[str]:
    """Return the keys of a service's annotations that have an effect.

    Args:
        uses_pools: The service is a LoadBalancer that gets its addresses from Cilia's pools.
        uses_nodes: The service is a LoadBalancer that gets the addresses of nodes.
    """
    used = {key for key in SERVICE_KEYS if annotations.get(key, "").strip()}
    for key, old_key in (OLD_NAMES | OLD_IPAM_NAMES).items():
        if key in annotations and annotations[key] != annotations.get(old_key):
            used.discard(old_key)
    if not uses_pools:
        used -= {*IPAM_KEYS, *OLD_IPAM_NAMES.values()}
    if not uses_nodes:
        used.discard(NODE_SELECTOR)
    if used.isdisjoint((SHARING_KEY, OLD_IPAM_NAMES[SHARING_KEY])):
        used -= {SHARING_NAMESPACES, OLD_IPAM_NAMES[SHARING_NAMESPACES]}
    return used


def as_number(at: Field) -> Field:
    """Convert a field with a string of digits to an integer field; return other fields
    unchanged.
    """
    return Field(at.document, at.path, int(at.text())) if re.fullmatch("[0-9]{1,18}", at.text()) else at


def as_list(at: Field) -> list[Field]:
    """Split a comma-separated string into one field per item."""
    return [Field(at.document, at.path, part.strip()) for part in at.text().split(",")]


def read_seconds(at: Field) -> float:
    """Read a duration such as ``500ms``, ``2s`` or ``1m``, and return it in seconds."""
    found = _DURATION_RE.fullmatch(at.text())
    if found is None:
        at.refuse("must be a duration, such as 2s or 500ms")
    seconds = float(found[1]) * _MS_PER_UNIT[found[2]] / 1000
    if not 0.1 <= seconds <= 3600:
        at.refuse("must be 100ms to 60m")
    return seconds
