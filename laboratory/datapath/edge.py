"""A test node with BPF programs attached, and sockets on the peers of its uplink and pod
A's link.
"""

import os
import secrets
import shutil
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

from scapy.layers.inet import IP, UDP
from scapy.layers.vxlan import VXLAN
from scapy.packet import Raw
from scapy.utils import checksum

from cilia.abi import maps
from cilia.abi.enums import DeviceRole, DropReason, EndpointFlag, EventKind, Hook, Outcome
from cilia.abi.structs import Device, Event
from cilia.contracts.services import Balancing
from cilia.kernel.datapath.features import BPFFS, ensure_bpffs
from cilia.kernel.datapath.links import AttachType, Link
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load
from cilia.runtime.net.readiness import readable
from laboratory.datapath import rig
from laboratory.datapath.rig import A6, NODE, NODE6, OTHER_NODE, OTHER_NODE6, WORLD, A, Node
from laboratory.datapath.talk import PORTS, ROUTERS, End, Talk
from laboratory.service_maps import service_view, set_services

OWN_MAC, ROUTER_MAC, PEER_MAC = (bytes.fromhex(f"0200000000{last}") for last in ("99", "fe", "02"))
POD, ROUTER, PEER = "pod", "router", "peer"
RECEIVERS = {A.mac: POD, ROUTER_MAC: ROUTER, PEER_MAC: PEER}
FLOWS = 16
SIZES = {**rig.SIZES, maps.EXTERNAL.name: FLOWS, maps.EXTERNAL_KEYS.name: 2 * FLOWS}
TICKS = 100_000
"""Ticks that the programs take for a second: none passes during a test."""
SECONDS = 10.0
ALL_PROTOCOLS = 3

Fate = tuple[str, bytes] | DropReason


def framed(packet: bytes, to: bytes = OWN_MAC, source: bytes = ROUTER_MAC) -> bytes:
    return to + source + (b"\x86\xdd" if packet[0] >> 4 == 6 else b"\x08\x00") + packet


class Edge:
    """Each ``from_`` sends a packet and returns its fate: who gets what, or why it is dropped."""

    def __init__(self, here: Node, pins: Path, stack: ExitStack, objects: Path = OBJECTS_DIR) -> None:
        self.here, self.has_overlay = here, bool(here.variables["overlay_ifindex"])
        self.mtu = 1450 if self.has_overlay else 1500
        self.flows = stack.enter_context(here.objects.map(maps.EXTERNAL))
        self.keys = stack.enter_context(here.objects.map(maps.EXTERNAL_KEYS))
        self.loads = stack.enter_context(here.objects.map(maps.LOADS))
        xdp = stack.enter_context(closing(load(objects / "xdp.o", LoadOptions(here.variables, SIZES, pins))))
        self.xdp = xdp.program("balance_xdp")
        self.events: list[Event] = []
        with here.namespace.inside():
            self.wire, self._link = (
                stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_RAW)) for _ in "ab"
            )
            self.wire.bind(("beyond", ALL_PROTOCOLS))
            self._link.bind(("plxc1", ALL_PROTOCOLS))
            for name, hook, device in (
                ("from_uplink", AttachType.TCX_INGRESS, "uplink"),
                ("to_uplink", AttachType.TCX_EGRESS, "uplink"),
                ("from_overlay", AttachType.TCX_INGRESS, "overlay"),
                ("from_pod", AttachType.TCX_INGRESS, A.device),
            ):
                stack.enter_context(Link.attach(here.objects.program(name), hook, here.devices[device]))
            for device in ("uplink", "beyond"):  # a veth takes XDP_TX only if it has a program, too
                stack.enter_context(Link.attach(self.xdp, AttachType.XDP, socket.if_nametoindex(device)))

    def renew(self) -> None:
        """Forget all flows; A admits the world, and no node."""
        here = self.here
        tables: list[Any] = [
            self.flows,
            self.keys,
            self.loads,
            here.flows,
            here.flows6,
            here.nat,
            here.policy,
            here.ipcache,
        ]
        for table in tables:
            rig.empty(table)
        if maps.FRAGMENT_PATHS.name in here.objects.maps:  # benchmarks also load other revisions
            self.age_fragments(3)
        if maps.REPLACED_FLOWS.name in here.objects.maps:
            with here.objects.map(maps.REPLACED_FLOWS) as replaced:
                rig.empty(replaced)
        rig.populate(here)
        for pod in (A, A6):
            here.add_pod(pod, flags=EndpointFlag.QUEUED)  # both ends of its link are in one namespace
        here.allow(A, rig.INGRESS, WORLD)
        here.set_ports(PORTS[0], PORTS[0])
        while self._receive() or here.events():
            pass
        self.events.clear()

    def serve(self, *backends: End, **balancing: Any) -> None:
        set_services(
            self.here.objects, service_view([each.address for each in backends], balancing=Balancing(**balancing))
        )

    def from_world(self, packet: bytes) -> Fate:
        self.wire.send(framed(packet))
        return self.fate()

    def from_pod(self, packet: bytes) -> Fate:
        self._link.send(framed(packet, source=A.mac))
        return self.fate()

    def from_peer(self, packet: bytes, sender: str = OTHER_NODE) -> Fate:
        if self.has_overlay:
            tunnel = IP(src=sender, dst=NODE) / UDP(dport=8472, chksum=0) / VXLAN(vni=WORLD, flags=8)
            packet = bytes(tunnel / Raw(framed(packet)))
        return self.from_world(packet)

    def fate(self) -> Fate:
        """Wait for the next packet or drop; of a drop that is answered, the answer is next."""
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            is_ready = readable([self.wire, self._link], 0.001)
            self.events += (events := self.here.events())
            for event in events:
                if event.kind == EventKind.DROP:
                    return DropReason(event.reason)
            if is_ready and (found := self._receive()):
                return found
        raise AssertionError("nothing became of the packet")

    def connect(self, talk: Talk) -> None:
        """Shake hands between the client and the remote backend; under DSR no answer comes by."""
        assert got(self.from_world(talk.packet(talk.client, talk.frontend)), PEER)
        if len(list(self.keys.keys())) == 2:
            assert got(self.from_peer(talk.packet(talk.remote, talk.node, "SA")), ROUTER)
        assert got(self.from_world(talk.packet(talk.client, talk.frontend, "A")), PEER)

    def idle(self, seconds: int) -> None:
        for number, flow in self.flows.items():
            self.flows.update(number, flow._replace(last_seen=(flow.last_seen - seconds * TICKS) % (1 << 32)))

    def age_fragments(self, seconds: int) -> None:
        with self.here.objects.map(maps.FRAGMENT_PATHS) as paths:
            for index, path in paths.items():
                if path.kind:
                    paths.update(index, path._replace(seen=(path.seen - seconds * TICKS) % (1 << 32)))

    def by_xdp(self) -> int:
        return self.here.counted(Outcome.FORWARDED, Hook.XDP)

    def is_for_host(self, frame: bytes) -> bool:
        """Tell whether a frame is left to the node's stack as it is."""
        return self.here.run("from_uplink", frame, "uplink")[:2] == (rig.TC_ACT_UNSPEC, frame)

    def _receive(self) -> tuple[str, bytes] | None:
        while ready := readable([self.wire, self._link]):
            frame = ready[0].recv(1 << 16)
            if frame[:6] == PEER_MAC and self.has_overlay:
                return PEER, _unwrapped(frame[14:])
            if frame[:6] in RECEIVERS:
                return RECEIVERS[frame[:6]], frame[14:]
        return None


def got(fate: Fate, receiver: str) -> bytes:
    """Return the packet that somebody must have got."""
    assert isinstance(fate, tuple), fate
    assert fate[0] == receiver
    return fate[1]


def _unwrapped(packet: bytes) -> bytes:
    outer, inner = IP(packet[:36]), packet[50:]
    assert (outer.src, outer.dst, outer.dport, outer[VXLAN].vni) == (NODE, OTHER_NODE, 8472, WORLD)
    assert (outer.len, outer[UDP].len, checksum(packet[:20])) == (len(packet), len(packet) - 20, 0)
    assert packet[48:] == framed(inner)[12:]
    return inner


def wire_up(here: Node) -> None:
    netlink, uplink = here.namespace.netlink, here.devices["uplink"]
    with here.namespace.inside():
        for name in (
            "ipv4/ip_forward",
            "ipv6/conf/all/forwarding",
            *(f"ipv6/conf/{each}/disable_ipv6" for each in ("plxc1", "beyond", "overlay")),
        ):
            Path("/proc/sys/net", name).write_text("1")
        for name in ("all/send_redirects", "uplink/send_redirects", "all/rp_filter", "lxc1/rp_filter"):
            Path("/proc/sys/net/ipv4/conf", name).write_text("0")
    with here.objects.map(maps.DEVICES) as devices:
        devices.update(uplink, Device(rig.mapped(NODE), rig.mapped(NODE6), DeviceRole.UPLINK, False))
    netlink.link("set", index=uplink, address=OWN_MAC.hex(":"))
    for device in ("uplink", "beyond", "overlay", "lxc1", "plxc1"):
        netlink.link("set", index=here.namespace.ifindex(device), state="up")
    families = (socket.AF_INET, NODE, 24, OTHER_NODE), (socket.AF_INET6, NODE6, 64, OTHER_NODE6)
    for (family, own, bits, peer), router, block in zip(families, ROUTERS, rig.OTHER_BLOCKS, strict=True):
        netlink.addr("add", index=uplink, address=own, prefixlen=bits, flags=2)  # IFA_F_NODAD
        for address, mac, network in ((router, ROUTER_MAC, "default"), (peer, PEER_MAC, block)):
            netlink.neigh(
                "add", family=family, ifindex=uplink, dst=address, lladdr=mac.hex(":"), state=0x80
            )  # permanent
            netlink.route("add", family=family, dst=network, gateway=address)


@contextmanager
def wired(*, has_overlay: bool, objects: Path = OBJECTS_DIR, **settings: int) -> Iterator[Edge]:
    """Make a node with an overlay, or a native one, which masquerades."""
    ensure_bpffs()
    pins = BPFFS / f"cilia-test-{os.getpid()}-{secrets.token_hex(4)}"
    variables = {"overlay_mtu": 1450} if has_overlay else {"is_native": 1, "masquerades": 1}
    variables |= {"external_flows": FLOWS, "ticks_per_second": TICKS, **settings}
    with ExitStack() as stack:
        pins.mkdir()
        stack.callback(shutil.rmtree, pins)
        here = stack.enter_context(
            rig.node(objects / "cilia.o", has_overlay=has_overlay, variables=variables, max_entries=SIZES, pins=pins)
        )
        wire_up(here)
        yield Edge(here, pins, stack, objects)
