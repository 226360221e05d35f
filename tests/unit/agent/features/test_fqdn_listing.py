"""Tests the agent's paginated list of names learnt from DNS."""

import time
from typing import Any

import pytest

from cilia.abi import maps
from cilia.abi.structs import DnsAddress, DnsCache, DnsName, DnsSetKey
from cilia.contracts.fqdn import FqdnPage, FqdnRecord, ListFqdns
from cilia.contracts.ids import EndpointId
from cilia.kernel.datapath.dns_cache import address_set
from cilia.runtime.errors import Refused
from laboratory.simulation.kernel.maps import MemoryObjects
from services.agent.base.address import parse_packed
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.features.dns.listing import PAGE_RECORDS, FqdnSubsystem

SETS = 3000
NAME_ID = 1 << 24
MANY = [f"2001:db8::{number:x}" for number in range(1, 2500)]


def learn(objects: MemoryObjects, cache: DnsSetKey, name: str, addresses: list[str], expires: int) -> None:
    objects.map(maps.DNS_CACHES).update(cache, DnsCache(1, SETS))
    record = DnsName(0, NAME_ID, expires, 0, len(name), 0, name.encode().ljust(256, b"\0")).pack()
    objects.map(maps.DNS_NAMES).update(cache, record.ljust(maps.DNS_NAMES.value.size, b"\0"))
    sets, size = objects.map(maps.DNS_ADDRESSES), maps.DNS_ADDRESSES.value.size
    for address in map(parse_packed, addresses):
        key = cache._replace(set=address_set(address, SETS))
        record = DnsAddress(1, NAME_ID, address, expires, 30, 0).pack()
        sets.update(key, (record + (sets.lookup(key) or bytes(size)))[:size])


@pytest.fixture(scope="module")
def listing() -> FqdnSubsystem:
    objects, later = MemoryObjects(), int(time.monotonic()) + 3600
    learn(objects, DnsSetKey(1, 0, 1), "store.test", MANY, later)
    learn(objects, DnsSetKey(1, 0, 0), "seen.test", ["192.0.2.1"], later)
    learn(objects, DnsSetKey(2, 0, 1), "old.test", ["192.0.2.2"], 1)
    unused: dict[str, Any] = dict.fromkeys(("netns", "interface", "host_interface", "mac", "ipv4", "gateway"), "")
    pods = [
        Pod(id=EndpointId(number), ifindex=number, namespace=namespace, name="web", labels=(), **unused)
        for number, namespace in ((1, "shop"), (2, "lab"))
    ]
    return FqdnSubsystem("node1", objects.loaded, Endpoints(pods))


async def read(listing: FqdnSubsystem, **filters: Any) -> list[FqdnRecord]:
    records, page = list[FqdnRecord](), FqdnPage(next=(0, 0))
    while page.next:
        page = await listing.read_page(ListFqdns(start=page.next, **filters))
        assert len(page.records) < PAGE_RECORDS + 24
        records += page.records
    return records


async def test_paginated_fqdn_cache_list_returns_each_unexpired_record_once(listing: FqdnSubsystem) -> None:
    records = await read(listing)
    assert sorted(each.address for each in records) == sorted([*MANY, "192.0.2.1"])
    assert {(each.name, each.counts_for_policy) for each in records} == {("store.test", True), ("seen.test", False)}
    assert records[0].expires_ns / 1e9 == pytest.approx(time.time() + 3600, abs=600)


async def test_fqdn_cache_list_limits_entries_scanned_per_page_even_without_matches(listing: FqdnSubsystem) -> None:
    assert (await listing.read_page(ListFqdns(pattern="none.test"))).next


@pytest.mark.parametrize(
    "filters",
    [{"namespace": "lab"}, {"endpoint": 2}, {"pattern": "O*.test."}, {"prefix": "old"}, {"address": "192.0.2.2"}],
)
async def test_every_fqdn_cache_list_filter_can_match_expired_record(
    listing: FqdnSubsystem, filters: dict[str, Any]
) -> None:
    (record,) = await read(listing, expired=True, **filters)
    assert (record.pod, record.name, record.is_expired, record.counts_for_policy) == (
        "lab/web",
        "old.test",
        True,
        False,
    )


async def test_fqdn_cache_list_rejects_invalid_ip_filter(listing: FqdnSubsystem) -> None:
    with pytest.raises(Refused, match="'web' is not an IP address"):
        await read(listing, address="web")
