"""CRD schema of a CiliumPodIPPool's spec. It mirrors the parser in
:mod:`cilia.balancing.pod_pools`.
"""

from typing import Final

from cilia.balancing.pod_pools import EDGE_FIELDS, MASK_LENGTH_LIMITS, MAX_CIDRS
from services.kubernetes.definitions.blocks import BOOLEAN, Schema, integer, items, mapping
from services.kubernetes.definitions.selectors import ADDRESS, CIDR, SELECTOR

_RANGE: Final = mapping({"start": ADDRESS, "end": ADDRESS}, required=("start", "end"))
_RESERVED: Final = mapping({"cidr": CIDR, "reservedRanges": items(_RANGE)}, required=("cidr",))


def _family(version: int) -> Schema:
    fields = {
        "cidrs": items(CIDR, MAX_CIDRS) | {"minItems": 1},
        "maskSize": integer(1, MASK_LENGTH_LIMITS[version]),
        "pool": items(_RESERVED, MAX_CIDRS),
    }
    return mapping(fields, required=("cidrs", "maskSize"))


_FIELDS: Final = {"ipv4": _family(4), "ipv6": _family(6), "podSelector": SELECTOR, "namespaceSelector": SELECTOR}
POD_POOL: Final = mapping(_FIELDS | dict.fromkeys(EDGE_FIELDS, BOOLEAN), rare=EDGE_FIELDS)
