"""Two gateways on a bridge. The bridge's namespace plays the pods' node and the servers."""

import socket
import struct
from contextlib import ExitStack, closing, suppress
from pathlib import Path

from scapy.layers.l2 import Ether

from cilia.abi import maps
from cilia.abi.enums import DeviceRole, DropReason, EgressFrame, EgressWire, Hook, HostAddressKind, Identity
from cilia.abi.structs import Device, EgressHeader, EgressProbe, HostAddressKey, IpcacheEntry
from cilia.contracts.egress import EgressPolicy, GatewayGroup, GatewayNode
from cilia.kernel.datapath.features import missing_features
from laboratory.datapath import rig
from laboratory.datapath.namespace import Namespace
from laboratory.datapath.rig import OTHER_NODE, W6, Pod, W
from services.agent.base.address import ipv4_to_int
from services.agent.base.config import Config
from services.agent.base.datapath.loader.devices import VXLAN, NodeDevices
from services.agent.base.datapath.loader.egress_hooks import EgressHooks
from services.agent.base.datapath.loader.settings import MapSizes
from services.agent.base.datapath.netlink.xfrm import read_outbound_selectors
from services.agent.core.conntrack.settings import TimeoutConfig
from services.agent.features.egress.gateway.desired import plan_group, respect_ipsec
from services.agent.features.egress.gateway.host import read_host
from services.agent.features.egress.gateway.maps import GatewayMaps
from tests.bpf.host.machine import SECONDS, configure, open_socket

HAS_TCX = not any("TCX" in each for each in missing_features())
NODES = (GatewayNode("gw1", "192.0.2.11"), GatewayNode("gw2", "192.0.2.12"))
THIRD_NODE, THIRD_POD = "192.0.2.3", Pod("10.3.0.10", 1004)
OWN = GatewayGroup(7, NODES)
FLOATING = GatewayGroup(8, NODES, "192.0.2.99", "2001:db8::99", announce="l2")
ROUTER_MAC, MAPPINGS = "02:00:00:00:00:fe", 100


class World:
    def __init__(self, stack: ExitStack) -> None:
        self.namespace = stack.enter_context(Namespace())
        addresses = (f"address add {each}/24 dev lan" for each in (OTHER_NODE, THIRD_NODE))
        configure(self.namespace, f"link add lan address {ROUTER_MAC} up type bridge", *addresses)
        self.nodes = {
            each: stack.enter_context(open_socket(self.namespace, each, 8472, socket.SOCK_DGRAM))
            for each in (OTHER_NODE, THIRD_NODE)
        }

    def receive(self) -> tuple[EgressHeader, Ether]:
        """Return the next frame for the pods' node."""
        frame = self.nodes[OTHER_NODE].recv(4096)
        assert int.from_bytes(frame[4:7]) == EgressWire.VNI
        return EgressHeader.unpack(frame[8:20]), Ether(frame[8:])


class Gateway:
    """A node with the uplinks eth0, on the bridge, and eth1."""

    def __init__(self, stack: ExitStack, world: World, node: GatewayNode, pins: Path) -> None:
        self.world, self.name, self.address = world, node.name, node.ipv4
        self.namespace, self.mac = stack.enter_context(Namespace()), f"02:00:00:00:00:{node.ipv4[-2:]}"
        with self.namespace.inside():
            for name in ("ipv4/ip_forward", "ipv6/conf/all/forwarding", "ipv4/conf/all/rp_filter"):
                Path("/proc/sys/net", name).write_text("1")
        self.wires = {each: stack.enter_context(self._connect(each)) for each in ("eth0", "eth1")}
        configure(world.namespace, f"link set {self.name}eth0 master lan")
        self._configure()
        vxlan, *uplinks = map(self.namespace.ifindex, (VXLAN, "eth0", "eth1"))
        entries = dict.fromkeys(uplinks, Device(bytes(16), bytes(16), DeviceRole.UPLINK, 0))
        self.devices = NodeDevices(0, 0, vxlan, (uplinks[0],), 1450, entries)
        sizes = MapSizes(conntrack=1024, nat=2 * MAPPINGS, external=16, policy=16)
        self.config = Config(node=node.name, ipv4=node.ipv4, pin_directory=str(pins), maps=sizes, egress_gateway=True)
        self.hooks = stack.enter_context(closing(EgressHooks(pins)))
        self.repair()
        self.maps = stack.enter_context(closing(GatewayMaps(self.hooks.objects)))
        self.nat = stack.enter_context(self.hooks.objects.map(maps.NAT))
        self._fill_shared_maps()

    def _connect(self, device: str) -> socket.socket:
        peer = {"ifname": self.name + device, "net_ns_fd": self.world.namespace.fileno()}
        self.namespace.netlink.link("add", ifname=device, kind="veth", address=self.mac, peer=peer)
        configure(self.world.namespace, f"link set {self.name}{device} up")
        with self.world.namespace.inside():
            wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
        wire.bind((self.name + device, 3))
        wire.settimeout(SECONDS)
        return wire

    def _configure(self) -> None:
        configure(
            self.namespace,
            f"link add {VXLAN} up type vxlan external nolearning dstport 8472",
            *(f"link set {each} up" for each in ("eth0", "eth1")),
            f"address add {self.address}/24 dev eth0",
            f"address add 2001:db8::{self.address[-2:]}/64 dev eth0 nodad",
            "address add 203.0.113.5/24 dev eth1",
            f"route add 0.0.0.0/0 via {OTHER_NODE} mtu lock 1300",
            "route add ::/0 via 2001:db8::2 mtu lock 1300",
            "route add 0.0.0.0/0 via 203.0.113.1 table 9",
            "rule add from 203.0.113.5 table 9",
            f"neighbour add 2001:db8::2 dev eth0 lladdr {ROUTER_MAC}",
            f"neighbour add 203.0.113.1 dev eth1 lladdr {ROUTER_MAC}",
        )

    def _fill_shared_maps(self) -> None:
        objects = self.hooks.objects
        with objects.map(maps.IPCACHE) as ipcache, objects.map(maps.DEVICES) as devices:
            devices.update_many(self.devices.entries.items())
            for each in (OTHER_NODE, THIRD_NODE, *(node.ipv4 for node in NODES)):
                ipcache.update(rig.prefix_key(each), IpcacheEntry(Identity.REMOTE_NODE, ipv4_to_int(each), 0, 0))
            for block, node in {**dict.fromkeys(rig.OTHER_BLOCKS, OTHER_NODE), "10.3.0.0/24": THIRD_NODE}.items():
                ipcache.update(rig.prefix_key(block), IpcacheEntry(Identity.POD, ipv4_to_int(node), 0, 0))
        with objects.map(maps.HOST_ADDRESSES) as own:
            own.update(HostAddressKey(rig.mapped(self.address)), HostAddressKind.OWN)

    def repair(self, has_links: bool = HAS_TCX) -> list[str]:
        with self.namespace.inside():
            faults = self.hooks.repair(self.config, self.devices, has_links=has_links)
        assert not self.hooks.error
        return faults

    def plan(self, *groups: GatewayGroup, ports: tuple[int, ...] = (), families: tuple[int, ...] = (4,)) -> dict:
        with self.namespace.inside():
            host, selectors = read_host(self.devices), read_outbound_selectors()
        plans = {each.id: plan_group(each, host, node=self.name, families=families, ports=ports) for each in groups}
        return {number: respect_ipsec(plan, EgressPolicy("partner"), selectors) for number, plan in plans.items()}

    def serve(self, *groups: GatewayGroup, ports: tuple[int, ...] = (), families: tuple[int, ...] = (4,)) -> None:
        with self.namespace.inside():
            ipsec_version = self.maps.read_ipsec_version()
        plans = self.plan(*groups, ports=ports, families=families)
        covered = (each for plan in plans.values() for each in plan.covered)
        self.maps.set_groups({number: plan.entry for number, plan in plans.items()}, {FLOATING.id}, covered)
        self.maps.confirm_ipsec(ipsec_version)

    def reset(self) -> None:
        self.serve()
        self.maps.set_timeouts(TimeoutConfig())
        self.sweep()
        rig.empty(self.nat)
        self.serve(OWN, FLOATING)
        for each in (*self.wires.values(), *self.world.nodes.values()):
            each.setblocking(False)
            with suppress(OSError):
                while True:
                    each.recv(1)
            each.settimeout(SECONDS)

    def age(self, seconds: int) -> None:
        for key, mapping in self.maps.ports.items():
            self.maps.ports.update(key, mapping._replace(seen=(mapping.seen - seconds) % 2**32))

    def sweep(self, after_seconds: int = 0) -> int:
        """Return the number of mappings that remain."""
        self.age(after_seconds)
        list(self.maps.sweep())
        return len(self.maps.ports.items())

    def drops(self, reason: DropReason, hook: Hook = Hook.FROM_OVERLAY) -> int:
        with self.hooks.objects.per_cpu_map(maps.METRICS) as metrics:
            return metrics.lookup(reason * Hook.HOOKS + hook).packets

    def tunnel(self, frame: bytes, group=OWN, *, kind=EgressFrame.DATA, node=OTHER_NODE, vni=EgressWire.VNI) -> None:
        header = struct.pack("!II", 1 << 27, vni << 8) + EgressHeader(EgressWire.MAGIC, kind, group.id).pack()
        self.world.nodes[node].sendto(header + frame[12:], (self.address, 8472))

    def probe(self, group: GatewayGroup) -> None:
        probe = EgressProbe(b"a cookie", b"name", bytes(4), bytes(16)).pack()
        self.tunnel(bytes(12) + EgressWire.ETHERTYPE.to_bytes(2) + probe, group, kind=EgressFrame.PROBE)

    def capture(self, device: str = "eth0") -> Ether:
        """Return the next frame that the gateway sends to a server."""
        while True:
            frame = self.wires[device].recv(4096)
            if frame[30:34] == socket.inet_aton(W.address) or frame[38:54] == rig.mapped(W6.address):
                return Ether(frame)

    def send(self, frame: bytes, group: GatewayGroup = OWN, **options) -> Ether:
        self.tunnel(frame, group, **options)
        return self.capture()

    def inject(self, frame: bytes, device: str = "eth0") -> None:
        self.wires[device].send(bytes.fromhex((self.mac + ROUTER_MAC).replace(":", "")) + frame[12:])

    def reply(self, frame: bytes, device: str = "eth0") -> Ether:
        self.inject(frame, device)
        header, received = self.world.receive()
        assert header.kind == EgressFrame.REPLY
        return received


def source_of(frame: Ether) -> Pod:
    return Pod(frame.payload.src, 0)
