"""Tests the validation and execution of requests to ipam."""

from random import Random

import msgspec
import pytest

from cilia.contracts.ids import Incarnation, NodeName
from cilia.contracts.ipam import (
    MAX_NODE_ADDRESSES,
    GrowBlocks,
    RegisterNode,
    ShrinkBlocks,
    TellAddresses,
    UnregisterNode,
)
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Pool
from cilia.runtime.errors import Refused
from cilia.store.kvstore import Reset
from cilia.store.replica.informer import apply_events
from cilia.store.replica.unreadable import Unreadable
from services.ipam.cache import IpamCache
from services.ipam.grants import BlockAllocator
from services.ipam.removal import NodeRemover
from services.ipam.requests import Requests
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")
N1 = NodeName("n1")
GOOD = RegisterNode(N1, "192.0.2.1")


def service() -> Requests:
    etcd, cache = FakeEtcd(), IpamCache(KEYS)
    etcd.set(KEYS.pool("default"), msgspec.json.encode(Pool("10.244.0.0/16", 26)))
    apply_events(cache, Reset(etcd.revision, tuple(etcd.records.values())), Unreadable())
    return Requests(BlockAllocator(etcd, KEYS, cache, Random(1)), NodeRemover(etcd, KEYS, cache, Random(1)), 30.0)


@in_fake_time
async def test_ipam_serves_node_lifecycle_from_registration_to_leaving() -> None:
    requests = service()
    registered = await requests.register(GOOD)
    assert registered.stale_seconds == 30
    granted = await requests.grant_block(GrowBlocks(N1, registered.incarnation))
    shrunk = await requests.release_block(ShrinkBlocks(N1, granted.cidr))
    assert registered.revision < granted.revision < shrunk.revision
    await requests.unregister(UnregisterNode(N1))
    with pytest.raises(Refused) as caught:
        await requests.grant_block(GrowBlocks(N1, registered.incarnation))
    assert (caught.value.problem.code, caught.value.problem.field) == ("not_found", "incarnation")


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"name": ""}, "name"),
        ({"name": "N1"}, "name"),
        ({"name": "n.1"}, "name"),
        ({"name": "-n"}, "name"),
        ({"name": "n" * 64}, "name"),
        ({"ipv4": "nowhere"}, "ipv4"),
        ({"ipv4": "fd00::1"}, "ipv4"),
        ({"ipv6": "192.0.2.1"}, "ipv6"),
        ({"ipv6": "fd00::1%a..b"}, "ipv6"),
        ({"blocks": ("fd00::%a/120",)}, "blocks"),
        ({"labels": ("zone=a", "zone=b")}, "labels"),
        ({"labels": ("a;b",)}, "labels"),
        ({"blocks": ("10.244.0.0/26", "nowhere")}, "blocks"),
        ({"routing": "geneve"}, "routing"),
        ({"pool": ""}, "pool"),
        ({"pool": "nope"}, "pool"),
    ],
)
def test_invalid_node_registration_error_names_field(fields: dict[str, object], field: str) -> None:
    @in_fake_time
    async def run() -> None:
        with pytest.raises(Refused) as caught:
            await service().register(msgspec.structs.replace(GOOD, **fields))
        assert caught.value.problem.field == field

    run()


@pytest.mark.parametrize("cidr", ["", "10.0.0.0/33", "block", "10.244.0.1/26"])
def test_invalid_pod_cidr_request_error_names_field(cidr: str) -> None:
    @in_fake_time
    async def run() -> None:
        requests = service()
        await requests.register(GOOD)
        with pytest.raises(Refused) as caught:
            await requests.release_block(ShrinkBlocks(N1, cidr))
        assert caught.value.problem.field == "cidr"

    run()


@in_fake_time
async def test_pod_cidr_changes_require_registered_node_that_owns_the_cidr() -> None:
    requests = service()
    await requests.register(GOOD)
    with pytest.raises(Refused, match="register again"):
        await requests.grant_block(GrowBlocks(N1, Incarnation(999)))
    with pytest.raises(Refused, match="does not own block"):
        await requests.release_block(ShrinkBlocks(NodeName("n2"), "10.244.0.0/26"))


@in_fake_time
async def test_node_address_update_writes_only_on_change() -> None:
    requests = service()
    registered = await requests.register(GOOD)
    told = [
        await requests.store_addresses(TellAddresses(N1, registered.incarnation, addresses))
        for addresses in (("192.0.2.1", "fd00::1"), ("192.0.2.7",), ("192.0.2.7",))
    ]
    assert registered.revision < told[0].revision < told[1].revision == told[2].revision
    found = await requests.grants.find(N1)
    assert found is not None
    assert found.row == msgspec.structs.replace(registered.node, addresses=("192.0.2.7",))


@pytest.mark.parametrize(
    ("addresses", "message"),
    [
        (("192.0.2.1", "eth0"), "'eth0'"),
        (("192.0.2.0/24",), "'192.0.2.0/24'"),
        (("",), "addresses ''"),
        (("192.0.2.1",) * (MAX_NODE_ADDRESSES + 1), f"at most {MAX_NODE_ADDRESSES} addresses are allowed"),
    ],
)
def test_invalid_node_address_update_keeps_previous_addresses(addresses: tuple[str, ...], message: str) -> None:
    @in_fake_time
    async def run() -> None:
        requests = service()
        incarnation = (await requests.register(GOOD)).incarnation
        most = tuple(f"192.0.2.{number}" for number in range(MAX_NODE_ADDRESSES))
        await requests.store_addresses(TellAddresses(N1, incarnation, most))
        with pytest.raises(Refused, match=message) as caught:
            await requests.store_addresses(TellAddresses(N1, incarnation, addresses))
        assert caught.value.problem.field == "addresses"
        found = await requests.grants.find(N1)
        assert found is not None
        assert found.row.addresses == most

    run()
