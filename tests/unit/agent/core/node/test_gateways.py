"""Tests that the cilia_gateways map has each family's gateway and is repaired after drift."""

from collections.abc import Callable
from typing import Any

import pytest

from cilia.abi import maps
from cilia.abi.enums import GatewayFamily
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.core.node.subsystem import GatewayMap
from tests.unit.agent.maps import FakeMap, FakeObjects

IPV4, IPV6, OTHER = ip_to_int("10.1.0.1"), ip_to_int("fd00::1"), ip_to_int("198.51.100.1")


async def in_thread(read: Callable[[], Any]) -> Any:
    return read()


@pytest.fixture
def kernel() -> FakeMap[int, bytes]:
    return FakeObjects().map(maps.GATEWAYS)


@pytest.fixture
def gateways(monkeypatch: pytest.MonkeyPatch, kernel: FakeMap[int, bytes]) -> GatewayMap:
    objects = FakeObjects()
    monkeypatch.setattr(objects, "map", lambda _: kernel)
    return GatewayMap(objects.loaded)


async def test_gateway_map_reports_no_drift_before_node_registration(gateways: GatewayMap) -> None:
    (drift,) = await gateways.check_drift(in_thread)
    assert drift.differences == ()


async def test_gateway_map_has_entry_per_ip_family(gateways: GatewayMap, kernel: FakeMap[int, bytes]) -> None:
    gateways.write([IPV4, IPV6])
    assert kernel.held == {GatewayFamily.IPV4: pack_ip(IPV4), GatewayFamily.IPV6: pack_ip(IPV6)}
    gateways.write([OTHER])
    assert gateways.read() == {GatewayFamily.IPV4: OTHER, GatewayFamily.IPV6: IPV6}


async def test_externally_changed_gateway_map_entry_is_repaired(
    gateways: GatewayMap, kernel: FakeMap[int, bytes]
) -> None:
    gateways.write([IPV4])
    kernel.held[GatewayFamily.IPV4] = pack_ip(OTHER)
    (drift,) = await gateways.check_drift(in_thread)
    assert (drift.part, drift.differences) == ("gateways", ("gateway was 198.51.100.1, not 10.1.0.1",))
    assert gateways.read() == {GatewayFamily.IPV4: IPV4}


async def test_gateway_map_drift_check_ignores_disabled_ip_family(
    gateways: GatewayMap, kernel: FakeMap[int, bytes]
) -> None:
    gateways.write([IPV4])
    kernel.held[GatewayFamily.IPV6] = pack_ip(OTHER)
    (drift,) = await gateways.check_drift(in_thread)
    assert drift.differences == ()


async def test_gateway_written_during_drift_check_is_not_reported(gateways: GatewayMap) -> None:
    gateways.write([IPV4])
    moves = iter([OTHER])

    async def read_and_move(read: Callable[[], Any]) -> Any:
        found = read()
        for gateway in moves:
            gateways.write([gateway])
        return found

    (drift,) = await gateways.check_drift(read_and_move)
    assert drift.differences == ()
    assert gateways.read() == {GatewayFamily.IPV4: OTHER}
