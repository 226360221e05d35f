"""Tests the entries of the cilia_endpoints map, and the repair of outside changes to it."""

from collections.abc import Callable
from typing import Any, cast

import pytest
from msgspec.structs import replace

from cilia.abi import maps
from cilia.abi.enums import EndpointFlag
from cilia.abi.structs import Endpoint as EndpointValue
from cilia.abi.structs import EndpointKey
from cilia.contracts.ids import EndpointId, Identity
from cilia.kernel.datapath.errors import MapFull
from services.agent.base.address import Prefix, ip_to_int, pack_ip
from services.agent.core.endpoint.drift import EndpointDrift, LinkDrift
from services.agent.core.endpoint.maps import EndpointMap
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.ipcache.revisions import AddressRevisions
from tests.unit.agent.maps import FakeMap, FakeObjects

IPV4, IPV6 = ip_to_int("10.1.0.5"), ip_to_int("fd00::5")
POD = Pod(
    id=EndpointId(7),
    namespace="shop",
    name="web",
    netns="/run/netns/web",
    interface="eth0",
    host_interface="lxc7",
    mac="02:00:00:00:00:07",
    ipv4="10.1.0.5",
    ipv6="fd00::5",
    gateway="10.1.0.1",
    gateway_ipv6="fd00::1",
    labels=(),
    identity=Identity(300),
    ifindex=42,
)


class Revisions:
    def __init__(self) -> None:
        self.renewed: list[Prefix] = []
        self.changes = 0

    def invalidate_verdicts(self) -> None:
        self.changes += 1

    def renew(self, prefix: Prefix) -> None:
        self.renewed.append(prefix)


async def in_place(read: Callable[[], object]) -> object:
    return read()


class Table:
    """The map, somebody else who writes to it, and what happens while it is read."""

    def __init__(self, capacity: int = 10) -> None:
        objects = FakeObjects(cilia_endpoints=capacity)
        self.kernel: FakeMap[EndpointKey, EndpointValue] = objects.map(maps.ENDPOINTS)
        self.revisions = Revisions()
        self.map = EndpointMap(objects.loaded, cast(AddressRevisions, self.revisions))
        self.during: Callable[[], None] = lambda: None
        self.drift = EndpointDrift(self.map, self._in_thread)

    async def _in_thread(self, read: Callable[[], Any]) -> Any:
        found = read()
        self.during()
        return found


@pytest.fixture
def table() -> Table:
    made = Table()
    made.map.put_pod(POD, 3)
    return made


def test_endpoint_map_has_entry_for_each_pod_address(table: Table) -> None:
    value = EndpointValue(42, 300, 7, 3, bytes((2, 0, 0, 0, 0, 7)), 0)
    assert table.map.read() == table.map.entries == {IPV4: value, IPV6: value}


def test_each_endpoint_map_write_increments_datapath_change_counter(table: Table) -> None:
    assert table.revisions.changes == 2
    table.map.remove(IPV4)
    assert table.revisions.changes == 3


def test_pod_in_audit_mode_has_audit_flag_in_endpoint_map() -> None:
    table = Table()
    table.map.put_pod(Pod(**{name: getattr(POD, name) for name in POD.__struct_fields__} | {"audit": True}), 3)
    assert {value.flags for value in table.map.read().values()} == {EndpointFlag.AUDIT}


def test_full_endpoint_map_rejects_new_pod() -> None:
    table = Table(capacity=1)
    with pytest.raises(MapFull):
        table.map.put_pod(POD, 3)
    assert table.map.entries.keys() == table.map.read().keys() == {IPV4}


def test_deleting_ip_already_missing_from_endpoint_map_updates_agent_cache(table: Table) -> None:
    table.map.remove(IPV4)
    table.map.remove(IPV4)
    assert table.map.read().keys() == table.map.entries.keys() == {IPV6}


def test_restarted_agent_loads_existing_endpoint_map_entries(table: Table) -> None:
    objects = FakeObjects()
    objects.map(maps.ENDPOINTS).held = table.kernel.held
    assert EndpointMap(objects.loaded, cast(AddressRevisions, Revisions())).entries == table.map.entries


async def test_untouched_endpoint_map_reports_no_drift(table: Table) -> None:
    (drift,) = await table.drift.check_drift()
    assert drift.differences == ()


async def test_repairing_endpoint_map_drift_reevaluates_flows(table: Table) -> None:
    foreign, before = ip_to_int("10.1.0.99"), table.map.read()
    table.kernel.held[EndpointKey(pack_ip(IPV4))] = before[IPV4]._replace(flags=1)
    del table.kernel.held[EndpointKey(pack_ip(IPV6))]
    table.kernel.held[EndpointKey(pack_ip(foreign))] = before[IPV4]
    (drift,) = await table.drift.check_drift()
    assert drift.part == "endpoints"
    assert [each.partition(" was ")[0] for each in drift.differences] == ["10.1.0.5", "fd00::5", "10.1.0.99"]
    assert "was missing, not Endpoint(" in drift.differences[1]
    assert drift.differences[2].endswith("not missing")
    assert table.map.read() == before
    assert table.revisions.renewed == [Prefix(IPV4), Prefix(IPV6), Prefix(foreign)]


async def test_pod_added_during_drift_check_is_not_reported(table: Table) -> None:
    def come() -> None:
        table.during = lambda: None
        table.map.put(ip_to_int("10.1.0.6"), table.map.entries[IPV4])

    table.during = come
    (drift,) = await table.drift.check_drift()
    assert drift.differences == ()
    assert ip_to_int("10.1.0.6") in table.map.read()


async def test_pod_with_lost_veth_is_recovered_and_reported() -> None:
    leaving, unlinked = replace(POD, id=EndpointId(8), name="leaving", disconnecting=True), replace(POD, ifindex=0)
    others = [leaving, replace(unlinked, id=EndpointId(9), name="unlinked")]
    recovered: list[EndpointId] = []

    async def recover(endpoint: EndpointId) -> bool:
        recovered.append(endpoint)
        return True

    for devices, lost in (([(42, "lxc7")], False), ([(43, "lxc7")], True), ([(42, "lxc8")], True), ([], True)):
        recovered.clear()
        drift = LinkDrift(Endpoints([POD, *others]), recover, in_place, lambda devices=devices: devices)  # type: ignore[misc]
        (told,) = await drift.check_drift()
        assert recovered == ([POD.id] if lost else [])
        assert told.differences == (("shop/web had lost its device lxc7",) if lost else ())


def test_flows_are_reevaluated_when_pod_veth_changes() -> None:
    table = Table()
    table.map.put_pod(POD, 3)
    table.map.put_pod(POD, 4)
    assert table.revisions.renewed == []
    table.map.put_pod(replace(POD, ifindex=43), 4)
    assert table.revisions.renewed == [Prefix(IPV4), Prefix(IPV6)]


def test_flows_are_reevaluated_when_pod_loses_or_regains_its_programmed_policy() -> None:
    table = Table()
    for slot in (3, 0, 0, 3):
        table.map.put_pod(POD, slot)
    assert table.revisions.renewed == [Prefix(IPV4), Prefix(IPV6)] * 2
