"""Tests where the host firewall's programs are attached, and in which order they run."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.links import AttachType, Link
from cilia.kernel.datapath.objects import LoadedObject, load
from cilia.runtime.netlink.tc import Side, TcBlocks, TrafficControl
from services.agent.base.config import Config
from services.agent.base.datapath.loader import host_hooks
from services.agent.base.datapath.loader.attachments import attach_all, attach_points, drop_link
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.host_hooks import HOST_EGRESS, HOST_INGRESS, HOST_PORT, HostHooks
from tests.bpf.binding.test_attachments import OURS, THEIRS, chain, in_namespace, index_of, needs_tcx, run

BLOCKS = TcBlocks(71, 72)


class Node:
    """An uplink and a pod's link, with small programs in place of the real ones."""

    def __init__(self, uplink: int, main: LoadedObject, pins: Path, control: TrafficControl) -> None:
        self.uplink, self.control, self.main = uplink, control, main.program(OURS)
        self.devices = NodeDevices(0, 0, 0, (uplink,), 1500)
        self.hooks = HostHooks(pins, BLOCKS)
        self.hooks.is_wanted = True
        self.filtered: list[set[int]] = []
        run("ip link add lxc1 type veth peer name lxc2")
        control.bind_to_blocks(index_of("lxc1"), BLOCKS)
        for block in BLOCKS:
            control.replace_block_filter(block, self.main.fileno(), OURS)

    def repair(self, *, has_links: bool) -> list[str]:
        faults = self.hooks.repair(Config(node=NodeName("node1"), ipv4="192.0.2.1"), self.devices, has_links=has_links)
        assert not self.hooks.error
        return faults

    def program(self, name: str) -> int:
        assert self.hooks.objects is not None
        return self.hooks.objects.program(name).id

    def filters(self, device: str) -> list[list[int]]:
        return [[each.program_id for each in self.control.list_filters(index_of(device), side)] for side in Side]


@pytest.fixture
def node(loaded: LoadedObject, pins: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    with in_namespace() as uplink, TrafficControl() as control, load(loaded.file) as other:
        names = {HOST_INGRESS: "pass_old", HOST_EGRESS: "pass_new", HOST_PORT: THEIRS}
        programs = {name: other.program(each) for name, each in names.items()}
        monkeypatch.setattr(host_hooks, "load_auxiliary", lambda *_: replace(other, programs=programs))
        made = Node(uplink, loaded, pins, control)
        monkeypatch.setattr(host_hooks, "ensure_lookup", lambda _objects, _pins, each: made.filtered.append(each))
        with closing(made.hooks):
            yield made


@needs_tcx
def test_links_stay_next_to_the_main_programs_and_before_others(node: Node, loaded: LoadedObject, pins: Path) -> None:
    points, theirs = attach_points(node.devices), loaded.program(THEIRS)
    main = replace(loaded, programs={point.program: node.main for point in points})
    with Link.attach(theirs, AttachType.TCX_INGRESS, node.uplink):
        for faults in (0, 1):
            attach_all(main, pins, points, node.control)
            assert len(node.repair(has_links=True)) == faults
            assert chain(node.uplink, AttachType.TCX_INGRESS) == [node.main.id, node.program(HOST_INGRESS), theirs.id]
            assert chain(node.uplink, AttachType.TCX_EGRESS) == [node.program(HOST_EGRESS), node.main.id]
            assert node.repair(has_links=True) == []
            for point in points:
                drop_link(pins / point.pin)
        node.hooks.detach()
        assert chain(node.uplink, AttachType.TCX_INGRESS) == [theirs.id]


def test_filters_keep_their_order_when_the_main_filter_is_added_again(node: Node) -> None:
    node.control.ensure_clsact(node.uplink)
    for faults in (0, 1):
        for side, block in zip(Side, BLOCKS, strict=True):
            node.control.delete_filter(node.uplink, side)
            node.control.replace_filter(node.uplink, side, node.main.fileno(), OURS)
            node.control.replace_block_filter(block, node.main.fileno(), OURS)
        assert len(node.repair(has_links=False)) == faults
        wanted = [[node.main.id, node.program(HOST_INGRESS)], [node.program(HOST_EGRESS), node.main.id]]
        assert node.filters("one") == node.filters("lxc1") == wanted
    node.hooks.detach()
    assert node.filters("one") == node.filters("lxc1") == [[node.main.id]] * 2
    assert node.filters("two") == [[], []]


def test_programs_move_to_the_bridge_when_a_device_becomes_its_port(node: Node) -> None:
    node.repair(has_links=False)
    before = node.filters("two")
    run("ip link add br0 type bridge")
    run("ip link set two master br0")
    assert node.repair(has_links=False) == []
    assert (node.filters("br0"), node.filters("two")) == (before, [[node.program(HOST_PORT)], []])
    assert [each - {index_of("lo"), node.uplink} for each in node.filtered] == [{index_of("two")}, {index_of("br0")}]
    assert node.filters("lo") == [[], []]
