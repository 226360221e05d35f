"""Pod traffic through WireGuard between two strict nodes, with a strict rp_filter.

The nodes have the real programs, and the agent's code for devices and routing.
"""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Event

import pytest

from cilia.abi.enums import DropReason, Hook
from cilia.contracts.encryption import DEFAULT_PORT, DEVICES, Phase, Plan, Rotation, Step
from cilia.contracts.tables import Node
from cilia.kernel.datapath.links import AttachType
from cilia.runtime.netlink.rtnetlink import RtNetlink
from laboratory.datapath.rig import EGRESS, GATEWAY, INGRESS, NODE, OTHER_NODE, A
from laboratory.datapath.wireguard import count_packets, make_driver
from laboratory.wait import block_until
from services.agent.features.encryption.desired import Members
from services.agent.features.encryption.devices import WireguardDevices
from services.agent.features.encryption.routing import read_routing, remove_routing, tunnel_routing, write_routing
from services.agent.programs.teardown import remove_encryption
from tests.bpf.datapath.test_traffic import FAR, FAR_GATEWAY, attach, exchanged, plug, wired

STRICT = {"wireguard_port": DEFAULT_PORT, "encrypts": 1, "is_strict": 1}
VXLAN_PORT, DEVICE_MTU, POD_MTU, SECONDS = 8472, 1440, 1390, 30


class End:
    """A node with one pod that may talk to all."""

    def __init__(self, stack, driver, address, gateway, pod):
        self.node, (self.pod,) = stack.enter_context(wired(address, gateway, pod, variables=STRICT, programs=None))
        self.stack, self.address, self.inside = stack, address, self.node.namespace.inside
        self.devices = WireguardDevices(driver, has_ipv6=False)
        stack.callback(self.remove, 0, 1)
        self.pod.netlink.link("set", index=self.pod.ifindex(f"p{pod.device}"), mtu=POD_MTU)
        self.node.add_pod(pod)
        self.node.realise(pod.slot)
        for direction in (INGRESS, EGRESS):
            self.node.allow(pod, direction)
        with self.inside():
            for scope in ("all", "default"):
                Path(f"/proc/sys/net/ipv4/conf/{scope}/rp_filter").write_text("1")

    def attach(self, program, device, hook=AttachType.TCX_INGRESS):
        self.node.devices[device] = self.node.namespace.ifindex(device)
        attach(self.node, self.stack, program, hook, device)

    def ensure(self, slot):
        with self.inside():
            self.devices.ensure(slot, DEFAULT_PORT + slot, DEVICE_MTU)

    def write_peers(self, slot, step, other):
        self.ensure(slot)
        members = Members([Node("other", other.address, wireguard=other.devices.keys)])
        with self.inside():
            return self.devices.write_peers(slot, Plan(step=step), members)

    def remove(self, *slots):
        with self.inside():
            for slot in slots:
                self.devices.remove(slot)

    def count_packets(self, slot):
        with self.inside():
            return min(count_packets(DEVICES[slot]))

    def count_drops(self, hook):
        return self.node.counted(DropReason.UNENCRYPTED, hook)


@pytest.fixture(scope="module")
def wired_ends(program, tmp_path_factory):
    with ExitStack() as stack:
        near = End(stack, make_driver(program, tmp_path_factory.mktemp("near")), NODE, GATEWAY, A)
        far = End(stack, make_driver(program, tmp_path_factory.mktemp("far")), OTHER_NODE, FAR_GATEWAY, FAR)
        for end, wire in ((near, "wire"), (far, "wirefar")):
            plug(end.node, far.node, end.address)
            end.attach("from_uplink", wire)
            end.attach("to_uplink", wire, AttachType.TCX_EGRESS)
            end.attach("to_overlay", "overlay", AttachType.TCX_EGRESS)
        near.node.locate(FAR.address, FAR.identity, OTHER_NODE)
        far.node.locate(A.address, A.identity, NODE)
        yield near, far


@pytest.fixture
def ends(wired_ends):
    move_to(wired_ends, 0)
    yield wired_ends
    for end in wired_ends:
        end.remove(0, 1)


def move_to(ends, slot, *, marks=True):
    """Take the steps of a rotation, except for the deletion of the old device."""
    for end in ends:
        end.ensure(slot)
        if marks:
            end.attach("from_wireguard", DEVICES[slot])

    def has_finished(rotation):
        step = Step(Phase.STRICT, (1 - slot) * len(Rotation) + rotation)
        return [end.write_peers(slot, step, other) for end, other in (ends, ends[::-1])] == [[], []]

    assert has_finished(Rotation.PEERS)
    block_until(lambda: has_finished(Rotation.HANDSHAKES))
    for end in ends:
        with end.inside():
            write_routing(tunnel_routing(VXLAN_PORT, socket.if_nametoindex(DEVICES[slot]), end.address))


def open_socket(end, address):
    with end.pod.inside():
        opened = socket.socket(type=socket.SOCK_DGRAM)
    opened.bind((address, 0))
    opened.settimeout(SECONDS)
    return opened


@contextmanager
def lossless_traffic(near, far):
    """Bounce a full-size datagram during the block. A single loss raises TimeoutError."""
    ended, payload = Event(), bytes(POD_MTU - 28)

    def bounce():
        while not ended.is_set():
            for sender, receiver in ((one, two), (two, one)):
                sender.sendto(payload, receiver.getsockname())
                assert receiver.recv(POD_MTU) == payload

    with open_socket(near, A.address) as one, open_socket(far, FAR.address) as two, ThreadPoolExecutor() as threads:
        bouncing = threads.submit(bounce)
        try:
            yield
        finally:
            ended.set()
            bouncing.result()


def is_blocked(near, far):
    return not exchanged(near.pod, far.pod, FAR.address, 53, socket.SOCK_DGRAM, seconds=0.3)


def test_connection_crosses_wireguard_without_fragmentation(ends):
    near, far = ends
    assert exchanged(near.pod, far.pod, FAR.address, 80, seconds=SECONDS)
    with far.inside():
        assert count_packets(DEVICES[0])[0] >= (100 << 10) // POD_MTU
        names, values, *_ = map(str.split, Path("/proc/thread-self/net/snmp").read_text().splitlines())
    assert values[names.index("ReasmReqds")] == "0"


def test_twenty_wireguard_key_rotations_lose_no_datagram(ends):
    keys = set()
    with lossless_traffic(*ends):
        for slot in (1, 0) * 10:
            move_to(ends, slot)
            block_until(lambda slot=slot: all(end.count_packets(slot) >= 20 for end in ends))
            for end in ends:
                end.remove(1 - slot)
                keys.update(end.devices.keys)
    assert len(keys) == 40


def test_overlay_packet_without_wireguard_skb_mark_is_dropped(ends):
    near, far = ends
    before = far.count_drops(Hook.FROM_OVERLAY)
    move_to(ends, 1, marks=False)
    assert is_blocked(near, far)
    block_until(lambda: far.count_drops(Hook.FROM_OVERLAY) > before)


def test_no_cleartext_leaves_without_wireguard_device_or_routing_rule(ends):
    near, far = ends
    before = near.count_drops(Hook.TO_UPLINK), far.count_drops(Hook.FROM_UPLINK)
    near.remove(0)
    assert is_blocked(near, far)
    assert near.count_drops(Hook.TO_UPLINK) == before[0], "the unreachable route stops the packet"
    with near.inside():
        remove_routing()
    assert is_blocked(near, far)
    block_until(lambda: near.count_drops(Hook.TO_UPLINK) > before[0])
    assert far.count_drops(Hook.FROM_UPLINK) == before[1]


def test_teardown_removes_wireguard_devices_routes_and_files(ends, tmp_path):
    move_to(ends, 1)
    (tmp_path / "wireguard").mkdir()
    (tmp_path / "encryption.json").touch()
    with ends[0].inside(), RtNetlink() as netlink:
        assert all(read_routing(netlink))
        remove_encryption(tmp_path)
        assert not any(read_routing(netlink))
        assert {name for _, name in socket.if_nameindex()}.isdisjoint(DEVICES)
    assert not list(tmp_path.iterdir())
