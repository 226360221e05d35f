"""Parses a CiliumLoadBalancerIPPool, which provides addresses for LoadBalancer Services."""

from ipaddress import ip_address
from itertools import pairwise
from typing import Final

from cilia.contracts.service_objects import PoolSpec
from cilia.manifests.documents import Field, Mapping
from cilia.manifests.formats import Format
from cilia.manifests.schemas import ANYTHING, BOOLEAN, column, exactly_one, having, items, mapping, none_of
from cilia.model.balancing.addresses import Address, read_address, refuse_special
from cilia.model.balancing.annotations import read_annotations
from cilia.model.balancing.fields import limit, read_selector_text
from cilia.model.policy.language.addresses import read_literal_prefix
from cilia.model.policy.language.schemas.selectors import ADDRESS, CIDR, SELECTOR

MAX_BLOCKS: Final = 256
"""Maximum number of address blocks in a load balancer pool."""


def read_pool(body: Mapping, name: str, namespace: str) -> PoolSpec:
    """Read a CiliumLoadBalancerIPPool."""
    spec = body.only("apiVersion", "kind", "metadata", "spec", "status").require("spec").mapping()
    spec.only("blocks", "serviceSelector", "disabled", "allowFirstLastIPs", "announce")
    read_annotations(body, ())
    limit(spec, "blocks", MAX_BLOCKS)
    has_ends = spec.read("allowFirstLastIPs", _is_yes, True)
    blocks = spec.each("blocks", lambda at: _read_block(at, has_ends))
    if not blocks:
        spec.require("blocks").refuse("needs a block")
    spans = sorted(
        ((first.version, int(first)), (last.version, int(last)), i) for i, (first, last) in enumerate(blocks)
    )
    for (_, end, one), (start, _, other) in pairwise(spans):
        if start <= end:
            spec.require("blocks").items()[other].refuse(f"overlaps blocks[{one}] at {blocks[other][0]}")
    return PoolSpec(
        name=name,
        namespace=namespace,
        ranges=tuple((str(first), str(last)) for first, last in blocks),
        selector=spec.read("serviceSelector", read_selector_text, ""),
        is_disabled=spec.read("disabled", Field.boolean, False),
        announces=spec.read("announce", Field.boolean, False),
    )


def _is_yes(at: Field) -> bool:
    """Read Yes or No. Booleans are accepted too, because YAML reads the unquoted words as such."""
    return at.value if isinstance(at.value, bool) else at.one_of(("Yes", "No")) == "Yes"


def _read_block(at: Field, has_ends: bool) -> tuple[Address, Address]:
    body = at.mapping().only("cidr", "start", "stop")
    if ("cidr" in body) == ("start" in body or "stop" in body):
        at.refuse("needs either cidr, or start and stop")
    if (cidr := body.get("cidr")) is not None:
        network = read_literal_prefix(cidr, bare=False)
        refuse_special(cidr, network[0], network[-1])
        return (network[0], network[-1]) if has_ends or network.num_addresses <= 2 else (network[1], network[-2])
    start = body.require("start")
    stop = body.get("stop") or start
    first, last = ip_address(read_address(start)), ip_address(read_address(stop))
    if first.version != last.version:
        stop.refuse(f"must have the same IP family as start ({first})")
    if int(last) < int(first):
        stop.refuse(f"must not be less than start ({first})")
    refuse_special(stop, first, last)
    return first, last


_BLOCK: Final = mapping(
    {"cidr": CIDR, "start": ADDRESS, "stop": ADDRESS}, exactly_one("cidr", "start"), none_of(having(cidr={}, stop={}))
)
_FIELDS: Final = {
    "blocks": items(_BLOCK, MAX_BLOCKS) | {"minItems": 1},
    "serviceSelector": SELECTOR,
    "disabled": BOOLEAN,
    "allowFirstLastIPs": ANYTHING | {"enum": ["Yes", "No", True, False]},  # YAML makes booleans of them
    "announce": BOOLEAN,
}
_SCHEMA: Final = mapping(_FIELDS, required=("blocks",))
FORMAT: Final = Format(read_pool, {"spec": _SCHEMA}, columns=(column("Disabled", ".spec.disabled", "boolean"),))
