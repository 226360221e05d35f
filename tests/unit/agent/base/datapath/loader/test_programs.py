"""Tests that drift of the attached BPF programs is reported and repaired, without other changes."""

import errno
import shutil
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Any, cast

import pytest

from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.netlink.tc import HANDLE, INFO, Filter, Side, TcBlocks
from services.agent.base.config import Config
from services.agent.base.datapath.loader import programs as module
from services.agent.base.datapath.loader.attachments import AttachPoint, attach_points
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.programs import (
    Programs,
    XdpHooks,
    missing_links,
    third_party_filters,
    unbound_devices,
)

BLOCKS = TcBlocks(0xC111A, 0xC111B)
BOUND = (0xC111A, 0xC111B)
DEVICES = NodeDevices(host=2, net=3, vxlan=4, uplinks=(5,), mtu_bytes=1450)
POINTS = attach_points(DEVICES)
IDS = {name: 100 + number for number, name in enumerate(["from_pod", "to_pod", *(each.program for each in POINTS)])}


def ours(program: int) -> Filter:
    return Filter("bpf", INFO, HANDLE, program)


class FakeProgram:
    def __init__(self, number: int) -> None:
        self.id = number

    def fileno(self) -> int:
        return self.id


class FakeMap:
    def pin(self, path: Path) -> None:
        path.touch(exist_ok=False)

    def lookup(self, _key: int) -> None:
        return None


class FakeObjects:
    """A loaded data plane; each one has ids of its own."""

    def __init__(self, first: int) -> None:
        self._first = first
        self.maps = {"cilia_ct4": FakeMap(), "cilia_policy": FakeMap()}
        self.closed = False
        self.remade: tuple[str, ...] = ()

    def program(self, name: str) -> FakeProgram:
        return FakeProgram(self._first + list(IDS).index(name))

    def map(self, _layout: object) -> nullcontext[FakeMap]:
        return nullcontext(FakeMap())

    def close(self) -> None:
        self.closed = True


class FakeControl:
    """Traffic control in memory."""

    def __init__(self) -> None:
        self.bound: dict[int, tuple[int, int]] = {}
        self.filters: dict[int, list[Filter]] = {BLOCKS.ingress: [], BLOCKS.egress: []}
        self.device_programs: dict[tuple[int, int], int] = {}
        self.gone: set[int] = set()
        self.error = errno.ENODEV
        self.unbound: list[int] = []

    def __enter__(self) -> "FakeControl":
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def bound_blocks(self) -> dict[int, tuple[int, int]]:
        return dict(self.bound)

    def delete_clsact(self, ifindex: int) -> None:
        self.unbound.append(ifindex)
        del self.bound[ifindex]

    def bind_to_blocks(self, ifindex: int, blocks: TcBlocks) -> None:
        if ifindex in self.gone:
            raise OSError(self.error, "no")
        self.bound[ifindex] = (blocks.ingress, blocks.egress)

    def block_filters(self, block: int) -> list[Filter]:
        return list(self.filters[block])

    def filter_program(self, ifindex: int, side: int) -> int:
        return self.device_programs.get((ifindex, side), 0)

    def delete_block_filter(self, block: int, found: Filter) -> None:
        self.filters[block].remove(found)

    def replace_block_filter(self, block: int, program: int, _name: str) -> None:
        others = [each for each in self.filters[block] if not each.is_cilia]
        self.filters[block] = [*others, ours(program)]


class Setting:
    """Programs over fakes; ``links`` are the programs of pinned links by their pins."""

    def __init__(self, pins: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.control = FakeControl()
        self.pins = pins
        self.links: dict[str, int] = {}
        self.loads = 0
        self.has_tcx = True
        self.made: list[str] = []
        monkeypatch.setattr(module, "TrafficControl", lambda: self.control)
        monkeypatch.setattr(module, "attach_all", self._attach_all)
        monkeypatch.setattr(module, "pin_dns_inspector", lambda *_: None)
        monkeypatch.setattr(module, "attached_program", lambda _, point: self.links.get(point.pin, 0))
        monkeypatch.setattr(module, "has_device", lambda _: True)
        monkeypatch.setattr(module, "updating_devices", lambda *_: nullcontext())
        monkeypatch.setattr(module, "load_datapath", self._load)
        monkeypatch.setattr(module, "install_datapath", self._install)
        config = Config(node=NodeName("node1"), ipv4="192.0.2.1", pin_directory=str(pins))
        self.programs = Programs(config, DEVICES, BLOCKS)
        self.programs.install()

    def _attach_all(self, objects: FakeObjects, pins: Path, points: list[AttachPoint], _control: object) -> None:
        for point in () if self.has_tcx else points:
            self.control.device_programs[point.ifindex, point.side] = objects.program(point.program).id
        for point in points if self.has_tcx else ():
            (pins / point.pin).touch()
            self.links[point.pin] = objects.program(point.program).id

    def _load(self, *_: object) -> FakeObjects:
        """Load, as libbpf does: a map that isn't pinned is made, and pinned."""
        self.loads += 1
        for name in ("cilia_ct4", "cilia_policy"):
            if not (self.pins / name).exists():
                (self.pins / name).touch()
                self.made.append(name)
        return FakeObjects(100 * self.loads)

    def _install(self, config: object, devices: object, attach: Any) -> LoadedObject:
        objects = self._load()
        attach(objects)
        return cast(LoadedObject, objects)


@pytest.fixture
def setting(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Setting:
    return Setting(tmp_path, monkeypatch)


def test_bpf_program_repair_leaves_correct_attachments_unchanged(setting: Setting) -> None:
    setting.control.bound = {7: BOUND}
    assert setting.programs.repair({7: "lxc1"}) == []
    assert (setting.loads, setting.control.unbound) == (1, [])


@pytest.mark.parametrize("bound", [(0, 0), (0xC111A, 0), (1, 2)])
def test_pod_device_on_wrong_tc_blocks_is_rebound(setting: Setting, bound: tuple[int, int]) -> None:
    setting.control.bound = {7: bound, 8: BOUND}
    (fault,) = setting.programs.repair({7: "lxc1", 8: "lxc2"})
    assert fault == f"lxc1 was bound to the tc blocks {bound}, not {BOUND}"
    assert setting.control.bound == {7: BOUND, 8: BOUND}
    assert setting.control.unbound == [7]


def test_a_pods_device_without_a_qdisc_gets_one(setting: Setting) -> None:
    (fault,) = setting.programs.repair({7: "lxc1"})
    assert fault == f"lxc1 was bound to the tc blocks none, not {BOUND}"
    assert setting.control.unbound == []


def test_bpf_program_repair_ignores_missing_device_and_raises_other_errors(setting: Setting) -> None:
    setting.control.gone = {7}
    assert setting.programs.repair({7: "lxc1"}) == []
    setting.control.error = errno.EPERM
    with pytest.raises(PermissionError):
        setting.programs.repair({7: "lxc1"})


def test_third_party_filter_in_cilia_tc_block_is_removed_and_reported(setting: Setting) -> None:
    foreign = Filter("matchall", 5 << 16, 1, 0)
    setting.control.filters[BLOCKS.egress].insert(0, foreign)
    (fault,) = setting.programs.repair({})
    assert fault == f"tc block {BLOCKS.egress} had {foreign}, which Cilia did not install"
    assert foreign not in setting.control.filters[BLOCKS.egress]
    assert setting.loads == 1


def test_tc_block_without_cilia_program_gets_it_back_without_a_reload(setting: Setting) -> None:
    setting.control.filters[BLOCKS.ingress].clear()
    (fault,) = setting.programs.repair({})
    assert fault == f"tc block {BLOCKS.ingress} had the programs [], not [100] (from_pod)"
    assert setting.control.filters[BLOCKS.ingress] == [ours(100)]
    assert setting.programs.repair({}) == []


def test_wrong_program_under_cilia_tc_handle_is_replaced(setting: Setting) -> None:
    setting.control.filters[BLOCKS.ingress] = [ours(7)]
    (fault,) = setting.programs.repair({})
    assert "had the programs [7], not [100]" in fault


def test_missing_bpf_link_is_reattached(setting: Setting) -> None:
    point = POINTS[0]
    del setting.links[point.pin]
    (fault,) = setting.programs.repair({})
    assert fault == f"to_uplink on device 5 was program 0, not {IDS['to_uplink']}"
    assert setting.programs.repair({}) == []


def test_deleted_uplink_filter_is_restored_without_tcx(setting: Setting) -> None:
    for pin in setting.pins.glob("link_*"):
        pin.unlink()
    setting.links.clear()
    setting.has_tcx = False
    setting.programs.install()
    assert setting.programs.repair({}) == []
    program = setting.control.device_programs.pop((5, POINTS[0].side))
    assert setting.programs.repair({}) == [f"to_uplink on device 5 was program 0, not {program}"]
    assert setting.programs.repair({}) == []


def test_unpinned_bpf_maps_are_repinned_before_programs_load(setting: Setting) -> None:
    setting.made.clear()
    shutil.rmtree(setting.pins)
    setting.links.clear()
    *links, maps = setting.programs.repair({})
    assert len(links) == len(POINTS)
    assert maps == "2 maps were not pinned: cilia_ct4, cilia_policy"
    shutil.rmtree(setting.pins)
    setting.programs.reconfigure(Config(node=NodeName("node1"), ipv4="192.0.2.1"))
    assert setting.made == []


@pytest.mark.parametrize("remade", [(), ("cilia_nat",)])
def test_xdp_is_detached_before_tc_reload_only_if_maps_are_recreated(
    setting: Setting, monkeypatch: pytest.MonkeyPatch, remade: tuple[str, ...]
) -> None:
    objects, former, when_it_left = FakeObjects(900), dict(setting.links), []
    objects.remade = remade
    monkeypatch.setattr(setting, "_load", lambda: objects)
    monkeypatch.setattr(XdpHooks, "detach", lambda _: when_it_left.append(dict(setting.links)))
    setting.programs.install()
    assert (former in when_it_left) is bool(remade)


def test_device_needs_rebinding_unless_both_shared_tc_blocks_match() -> None:
    bound = {1: BOUND, 2: (0, 0xC111B), 3: BOUND[::-1]}
    assert unbound_devices([1, 2, 3, 4], bound, BLOCKS) == [2, 3, 4]


def test_third_party_tc_filters_are_detected_by_handle_kind_or_priority() -> None:
    others = [Filter("bpf", INFO, 1, 7), Filter("flower", INFO, HANDLE, 0), Filter("bpf", INFO + (1 << 16), HANDLE, 7)]
    assert third_party_filters([ours(7), *others]) == others


def test_missing_bpf_link_report_names_program_and_device() -> None:
    point = AttachPoint("to_uplink", Side.EGRESS, 5)
    assert list(missing_links({point: 7}, {"to_uplink": 7})) == []
    assert list(missing_links({point: 0}, {"to_uplink": 7})) == ["to_uplink on device 5 was program 0, not 7"]


def test_bpf_programs_reload_on_mtu_change_but_not_for_new_uplink(setting: Setting) -> None:
    devices = replace(DEVICES, uplinks=(5, 9))
    setting.programs.set_devices(devices)
    assert (setting.loads, setting.links["link_to_uplink_9"]) == (1, IDS["to_uplink"])
    setting.programs.set_devices(replace(devices, mtu_bytes=1350))
    assert (setting.loads, setting.links["link_to_uplink_9"]) == (2, IDS["to_uplink"] + 100)
    assert setting.programs.repair({}) == []


def test_a_deleted_uplink_is_not_reported_as_drift(setting: Setting, monkeypatch: pytest.MonkeyPatch) -> None:
    del setting.links["link_to_uplink_5"]
    monkeypatch.setattr(module, "has_device", lambda index: index != 5)
    assert (setting.programs.repair({}), setting.loads) == ([], 1)
