"""Tests where BPF programs are attached on the node's devices, and which are detached."""

from pathlib import Path

import pytest

from cilia.runtime.netlink.tc import Side
from services.agent.base.datapath.loader import attachments as module
from services.agent.base.datapath.loader.attachments import (
    AttachPoint,
    attach_points,
    drop_links,
    drop_pod_links,
    sides_without_filter,
    unwanted_pins,
)
from services.agent.base.datapath.loader.devices import NodeDevices


def devices(*uplinks: int, vxlan: int = 0) -> NodeDevices:
    return NodeDevices(host=2, net=3, vxlan=vxlan, uplinks=uplinks, mtu_bytes=1450)


def test_uplinks_and_overlay_get_ingress_and_egress_bpf_programs() -> None:
    assert attach_points(devices(5, 6, vxlan=4)) == [
        AttachPoint("to_uplink", Side.EGRESS, 5),
        AttachPoint("to_uplink", Side.EGRESS, 6),
        AttachPoint("from_uplink", Side.INGRESS, 5),
        AttachPoint("from_uplink", Side.INGRESS, 6),
        AttachPoint("from_overlay", Side.INGRESS, 4),
        AttachPoint("to_overlay", Side.EGRESS, 4),
    ]


def test_only_uplink_bpf_programs_attach_without_overlay() -> None:
    assert {point.program for point in attach_points(devices(5))} == {"from_uplink", "to_uplink"}


def test_bpf_link_pin_names_are_unique_per_program_and_device() -> None:
    points = attach_points(devices(5, 6, vxlan=4))
    assert len({point.pin for point in points}) == len(points)
    assert points[0].pin == "link_to_uplink_5"


def test_bpffs_cleanup_selects_stale_link_pins_but_no_map_pins() -> None:
    present = ["link_to_uplink_5", "link_from_uplink_9", "link_from_overlay_4", "cilia_ct4"]
    assert unwanted_pins(present, ["link_to_uplink_5"]) == ["link_from_overlay_4", "link_from_uplink_9"]
    assert unwanted_pins(present, present) == []
    assert unwanted_pins([], ["link_to_uplink_5"]) == []


def test_detached_bpf_link_is_unpinned(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    detached: list[str] = []

    class FakeLink:
        def __init__(self, pin: Path) -> None:
            self._pin = pin

        @classmethod
        def open_pinned(cls, pin: Path) -> "FakeLink":
            return cls(pin)

        def __enter__(self) -> "FakeLink":
            return self

        def __exit__(self, *_: object) -> None:
            pass

        def detach(self) -> None:
            detached.append(self._pin.name)

    monkeypatch.setattr(module, "Link", FakeLink)
    for name in ("link_to_uplink_5", "link_to_uplink_6", "cilia_ct4"):
        (tmp_path / name).touch()
    drop_links(tmp_path, {"link_to_uplink_5"})
    assert detached == ["link_to_uplink_6"]
    (tmp_path / "link_from_pod_12").touch()  # left by an agent of format version 2
    drop_pod_links(tmp_path)
    assert detached == ["link_to_uplink_6", "link_from_pod_12"]
    assert {pin.name for pin in tmp_path.iterdir()} == {"link_to_uplink_5", "cilia_ct4"}


def test_unwanted_tc_filters_are_removed_from_node_devices_but_not_pods() -> None:
    named = {1: "lo", 3: "cilia_net", 5: "eth0", 7: "lxc1"}
    assert sides_without_filter(named, [(5, Side.INGRESS)]) == [(1, Side.INGRESS), (1, Side.EGRESS), (5, Side.EGRESS)]
    assert sides_without_filter({7: "lxc1"}, ()) == []


def test_stale_tc_hook_search_accepts_wanted_hooks_as_iterator() -> None:
    assert sides_without_filter({5: "eth0", 6: "eth1"}, iter([(5, Side.INGRESS), (6, Side.EGRESS)])) == [
        (5, Side.EGRESS),
        (6, Side.INGRESS),
    ]
