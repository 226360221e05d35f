"""Tests the map pressure metric: the number of entries in a BPF map, divided by its capacity."""

import pytest

from cilia.abi import maps
from cilia.abi.structs import Endpoint as EndpointValue
from cilia.abi.structs import EndpointKey
from cilia.runtime.diagnostics.metrics import Metrics
from services.agent.base.metrics.pressure import LAYOUTS, MapPressure
from tests.unit.agent.maps import FakeObjects


@pytest.fixture
def objects() -> FakeObjects:
    return FakeObjects(cilia_ipcache=100, cilia_endpoints=8, cilia_policy_slots=8)


def shown(pressure: MapPressure) -> dict[str, float]:
    metrics = Metrics()
    pressure.register_metrics(metrics)
    lines = [line for line in metrics.prometheus().decode().splitlines() if not line.startswith("#")]
    return {name: float(value) for name, _, value in (line.rpartition(" ") for line in lines)}


def test_bpf_map_pressure_metric_uses_entry_count_tracked_by_agent(objects: FakeObjects) -> None:
    entries = [25]
    pressure = MapPressure(objects.loaded, {maps.IPCACHE.name: lambda: entries[0]})
    assert shown(pressure)['cilium_bpf_map_pressure{map_name="cilia_ipcache"}'] == 0.25
    entries[0] = 100
    assert shown(pressure)['cilium_bpf_map_pressure{map_name="cilia_ipcache"}'] == 1
    assert shown(pressure)['cilium_bpf_map_capacity{map_group="cilia_ipcache"}'] == 100


def test_bpf_map_pressure_metric_counts_untracked_maps_on_demand(objects: FakeObjects) -> None:
    pressure = MapPressure(objects.loaded, {})
    assert shown(pressure)['cilium_bpf_map_pressure{map_name="cilia_endpoints"}'] == 0
    objects.map(maps.ENDPOINTS).update(EndpointKey(bytes(16)), EndpointValue(1, 2, 3, 4, bytes(6), 0))
    assert shown(pressure)['cilium_bpf_map_pressure{map_name="cilia_endpoints"}'] == 1 / 8


def test_bpf_array_has_pressure_metric_only_if_agent_tracks_its_entry_count(objects: FakeObjects) -> None:
    assert not any("policy_slots" in name for name in shown(MapPressure(objects.loaded, {})))
    pressure = MapPressure(objects.loaded, {maps.POLICY_SLOTS.name: lambda: 4})
    assert shown(pressure)['cilium_bpf_map_pressure{map_name="cilia_policy_slots"}'] == 0.5


def test_every_bounded_bpf_map_has_pressure_metric(objects: FakeObjects) -> None:
    names = {layout.name for layout in LAYOUTS}
    assert {maps.CT4.name, maps.CT6.name, maps.NAT.name, maps.POLICY.name, maps.IPCACHE.name} <= names
    entries = {layout.name: (lambda: 1) for layout in LAYOUTS}
    found = shown(MapPressure(objects.loaded, entries))
    assert {f'cilium_bpf_map_pressure{{map_name="{name}"}}' for name in names} <= found.keys()
