"""CRD schema of a CiliumLoadBalancerIPPool's spec. It mirrors the parser in
:mod:`cilia.balancing.pools`.
"""

from typing import Final

from cilia.balancing.pools import MAX_BLOCKS
from services.kubernetes.definitions.blocks import (
    ANYTHING,
    BOOLEAN,
    exactly_one,
    having,
    items,
    mapping,
    never,
)
from services.kubernetes.definitions.selectors import ADDRESS, CIDR, SELECTOR

_BLOCK: Final = mapping(
    {"cidr": CIDR, "start": ADDRESS, "stop": ADDRESS}, exactly_one("cidr", "start"), never(having(cidr={}, stop={}))
)
_FIELDS: Final = {
    "blocks": items(_BLOCK, MAX_BLOCKS) | {"minItems": 1},
    "serviceSelector": SELECTOR,
    "disabled": BOOLEAN,
    "allowFirstLastIPs": ANYTHING | {"enum": ["Yes", "No", True, False]},  # YAML makes booleans of them
    "announce": BOOLEAN,
}
POOL: Final = mapping(_FIELDS, required=("blocks",))
