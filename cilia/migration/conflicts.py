"""Finds the addresses that the loadbalancer component refuses, because they have another use."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from cilia.balancing.parse import parse_object
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import PoolSpec, ServiceSpec
from cilia.migration.fields import is_object, list_at, subject_of, text_at
from cilia.migration.parsed import parse_valid
from cilia.net.spans import Span, ip_to_int
from cilia.policy.language.documents import Field

_KINDS: Final = (PodPoolSpec.kind, PoolSpec.kind, RedirectSpec.kind, ServiceSpec.kind)


def find_conflicts(objects: Sequence[Field], values: Mapping[str, Any]) -> Iterator[tuple[Field, str]]:
    """Yield each object whose addresses overlap those of pods, nodes or pools, with the reason."""
    parsed = [(at, each.spec) for at, each in parse_valid(objects, _KINDS, parse_object)]
    pools = (values.get("ipam", {}).get(family, "").rpartition("/")[0] for family in ("ipv4", "ipv6"))
    pods = {"the pod network": [Span.of(cidr) for each in pools if each for cidr in each.split("+")]}
    balancers: dict[str, list[Span]] = {}
    nodes = {subject_of(at): [*_addresses_of(at)] for at in objects if is_object(at, "Node")}
    for at, spec in sorted(parsed, key=lambda each: _KINDS.index(each[1].kind)):
        name = f"{spec.kind} {spec.name}"
        if isinstance(spec, PodPoolSpec) and spec.name != "default":
            pods[name] = [*map(Span.of, spec.cidrs)]
            field, spans, taken = "spec", pods[name], pods
        elif isinstance(spec, PoolSpec):
            balancers[name] = [Span(*map(ip_to_int, each)) for each in spec.ranges]
            field, spans, taken = "spec.blocks", balancers[name], pods | balancers
        elif isinstance(spec, RedirectSpec) and spec.address:
            field, spans, taken = "spec.redirectFrontend", [Span.of(spec.address)], pods | balancers | nodes
        elif isinstance(spec, ServiceSpec) and (addresses := spec.external_ips + spec.balancer_ips):
            field, spans, taken = "its public address", [*map(Span.of, addresses)], pods | nodes
        else:
            continue
        for user, used in taken.items():
            if user != name and (span := next((each for each in spans if any(map(each.overlaps, used))), None)):
                yield at, f"{field}: {span} overlaps {user}"


def _addresses_of(node: Field) -> Iterator[Span]:
    for each in list_at(node, "status", "addresses"):
        if text_at(each, "type") == "InternalIP":
            with suppress(ValueError):
                yield Span.of(text_at(each, "address"))
