"""Restricts the addresses and ports that a CiliumLocalRedirectPolicy may redirect.

This is necessary because each such policy captures traffic from the pods of all namespaces.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Final

from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import AnySpec
from cilia.model.allocation.catalog import pool_with
from cilia.model.allocation.draft import Draft
from cilia.model.allocation.errors import BadObject, ValueTaken
from cilia.model.allocation.records import Claim
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import ip_to_int

ADDRESS_FIELD: Final = "spec.redirectFrontend.addressMatcher.ip"


def check_redirects(draft: Draft, changed: Mapping[str, AnySpec | None]) -> Steps[None]:
    """Check the policies of a change, after its Services have their addresses.

    Raises:
        BadObject: A policy may not use its address, or another policy has one of its ports.
    """
    specs = [spec for spec in changed.values() if isinstance(spec, RedirectSpec)]
    if not specs:
        return
    by_frontend = defaultdict[str, list[RedirectSpec]](list)
    for group in draft.catalog.redirects.groups.values():
        for key, spec in group.items():
            if key not in changed:
                by_frontend[spec.address or spec.row_name].append(spec)
        yield
    for spec in specs:
        if spec.address:
            _check_address(draft, spec)
        frontend = spec.address or spec.row_name
        for other in by_frontend[frontend]:
            if _share_port(spec, other):
                raise ValueTaken(spec.key, "spec.redirectFrontend", frontend, f"is already redirected by {other.key}")
        by_frontend[frontend].append(spec)
        yield


def _check_address(draft: Draft, spec: RedirectSpec) -> None:
    address = spec.address
    if holders := draft.holders(Claim(address)):
        raise ValueTaken(spec.key, ADDRESS_FIELD, address, f"belongs to Service {min(holders)}; use a serviceMatcher")
    if owner := draft.networks.owner_of(address):
        raise ValueTaken(spec.key, ADDRESS_FIELD, address, f"belongs to {owner}")
    if pool := pool_with(draft.pools.values(), address):
        raise ValueTaken(spec.key, ADDRESS_FIELD, address, f"belongs to LoadBalancer pool {pool.spec.name}")
    if not any(span.has(ip_to_int(address)) for span in draft.networks.redirectable):
        reason = "is outside the networks in the loadbalancer's setting redirect_networks"
        raise BadObject(spec.key, ADDRESS_FIELD, address, reason)


def _share_port(one: RedirectSpec, other: RedirectSpec) -> bool:
    ports = {(each.protocol, each.port) for each in one.ports}
    is_common = any((each.protocol, each.port) in ports for each in other.ports)
    return is_common or one.is_for_all_ports or other.is_for_all_ports
