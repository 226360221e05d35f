"""Tests that backends listed by address have identities only while a policy selects their
Service.
"""

from itertools import permutations

import msgspec
import pytest

from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from services.identity.address_labels import prefix_labels
from services.identity.cache import IdentityCache
from tests.unit.model.policy.services import (
    KEY,
    by_name,
    row_of,
    service,
    slice_of,
    stored,
)

KEYS = Keys("test")
VALUES = {KEYS.policy(KEY): msgspec.json.encode(row_of(by_name()))} | {
    KEYS.services + spec.key: stored(spec) for spec in (service("192.0.2.1"), slice_of("db", "2001:db8::1"))
}
POLICY, SERVICE, SLICE = VALUES
OWN, OF_SLICE = map(prefix_labels, ("192.0.2.1/32", "2001:db8::1/128"))


def cache_of(*keys: str) -> IdentityCache:
    cache = IdentityCache(KEYS)
    for key in keys:
        cache.put(key, VALUES[key], Revision(1))
    return cache


def test_service_backend_identities_do_not_depend_on_resource_arrival_order() -> None:
    assert all({*cache_of(*order).missing_label_sets()} == {OWN, OF_SLICE} for order in permutations(VALUES))


@pytest.mark.parametrize(("gone", "left"), [(POLICY, ()), (SERVICE, ()), (SLICE, (OWN,))])
def test_service_backend_needs_no_identity_unless_policy_selects_its_service(gone: str, left: tuple[str, ...]) -> None:
    cache = cache_of(*VALUES)
    cache.delete(gone)
    assert cache.missing_label_sets() == left == cache_of(*VALUES.keys() - {gone}).missing_label_sets()


def test_pod_backends_of_service_with_selector_need_no_cidr_identity() -> None:
    cache = cache_of(*VALUES)
    cache.put(SLICE, stored(slice_of("db", "10.0.0.1", pod="db-1")), Revision(2))
    assert {*cache.missing_label_sets()} == {OWN, prefix_labels("10.0.0.1/32")}
    cache.put(SERVICE, stored(service("192.0.2.1", selector={"app": "db"})), Revision(3))
    assert cache.missing_label_sets() == (OWN,)


def test_invalid_backend_address_leaves_cached_service_unchanged() -> None:
    cache = cache_of(POLICY, SERVICE)
    with pytest.raises(ValueError, match="/8"):
        cache.put(SERVICE, stored(service("10.0.0.0/8")), Revision(2))
    assert cache.missing_label_sets() == (OWN,)
