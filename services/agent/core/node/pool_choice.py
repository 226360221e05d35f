"""Chooses the address pools of a new pod. No I/O.

For each IP family, the first of these applies: the label ``cilia.io/pool``, Cilium's annotations,
the selectors of the CiliumPodIPPools, and the node's own pool.
"""

from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import Final

from cilia.contracts.agent import CreateEndpoint
from cilia.contracts.announcements import selects
from cilia.contracts.labels import NAME_OF_NAMESPACE, NAMESPACE, POOLS
from cilia.contracts.pod_pools import FAMILY_POOLS, IP_POOL, REQUIRE_MATCH, PoolChoice
from cilia.contracts.tables import Pool, PoolBinding
from cilia.runtime.net.spans import family_of
from services.agent.base.errors import BadField
from services.agent.core.node.pool import AddressRequest

POD_NAME: Final = "io.kubernetes.pod.name"
DEFAULT: Final = "default"
"""In an annotation this means the node's own pool, unless the family has a pool of that name."""


def address_request(request: CreateEndpoint, rows: Mapping[str, Pool], versions: Iterable[int]) -> AddressRequest:
    """Return the pools and the fixed addresses of a new pod.

    Args:
        rows: The table of pools.
        versions: IP families in which pods of this node get an address.

    Raises:
        BadField: The pod names an unknown or deleted pool, matches several pools, or matches none
            although it requires a match.
    """
    labels = {**request.namespace_labels, **request.labels}
    fixed: dict[int, str] = {ip_address(address).version: address for address in request.addresses}
    automatic, pools = set(versions) - fixed.keys(), {}
    for version, label in POOLS.items():
        family = {key: row for key, row in rows.items() if family_of(row.cidr) == version}
        if name := labels.get(label):
            pools[version] = _find(family, version, name, ("labels", f"{label}={name}"))
        elif version in automatic and (key := _choose(request, family, version)):
            pools[version] = key
    return AddressRequest(pools, fixed)


def _choose(request: CreateEndpoint, family: Mapping[str, Pool], version: int) -> str:
    """Return the key of the pool that annotations or selectors choose; empty for the node's own."""
    choice = request.pools
    if not request.uid:  # outside Kubernetes pods have no annotations, so labels carry the same keys
        choice = choice.over(PoolChoice.read(request.labels)).over(PoolChoice.read(request.namespace_labels))
    name = choice.ipv4 if version == 4 else choice.ipv6
    if name == DEFAULT and name not in _keys_by_name(family):
        return ""
    if name:
        return _find(family, version, name, (f"{IP_POOL} or {FAMILY_POOLS[version]}", name))
    matches = {row.binding.name: key for key, row in family.items() if row.binding and _matches(row.binding, request)}
    pod = f"{request.namespace}/{request.name}"
    if len(matches) > 1:
        reason = f"several IPv{version} pools select this pod: {', '.join(sorted(matches))}; name one in {IP_POOL}"
        raise BadField("pod", pod, reason)
    if not matches and choice.requires_match:
        raise BadField("pod", pod, f"no IPv{version} pool selects this pod, and the annotation {REQUIRE_MATCH} is true")
    return next(iter(matches.values()), "")


def _keys_by_name(family: Mapping[str, Pool]) -> dict[str, str]:
    return {key: key for key in family} | {row.binding.name: key for key, row in family.items() if row.binding}


def _find(family: Mapping[str, Pool], version: int, name: str, field: tuple[str, str]) -> str:
    key = _keys_by_name(family).get(name)
    if key is None:
        known = ", ".join(row.binding.name if row.binding else each for each, row in family.items())
        raise BadField(*field, f"no such IPv{version} pool; known pools: {known or 'none'}")
    if (binding := family[key].binding) and binding.is_retired:
        raise BadField(*field, f"this IPv{version} pool was deleted and takes no new pods")
    return key


def _matches(binding: PoolBinding, request: CreateEndpoint) -> bool:
    if binding.is_retired or (binding.pod_selector is None and binding.namespace_selector is None):
        return False
    of_pod = request.labels | {NAMESPACE: request.namespace, POD_NAME: request.name}
    of_namespace = request.namespace_labels | {NAME_OF_NAMESPACE: request.namespace}
    return selects(binding.pod_selector or "", of_pod) and selects(binding.namespace_selector or "", of_namespace)
