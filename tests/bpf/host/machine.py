"""A node with the host firewall attached, a machine behind its uplink, and pod A."""

import socket
import subprocess
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from pyroute2.netlink.exceptions import NetlinkError

from cilia.abi import maps
from cilia.abi.enums import GuardPeer, HostConstant
from cilia.abi.offsets import PolicySlotOffset
from cilia.abi.structs import HostGuardKey, HostState
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load, read_map_names
from cilia.kernel.datapath.programs import skb_context
from cilia.kernel.datapath.raw_map import RawMap
from laboratory.datapath import rig
from laboratory.datapath.namespace import Namespace
from laboratory.datapath.rig import EGRESS, GATEWAY, INGRESS, NODE, NODE6, OTHER_NODE, W6, A, Pod, W
from services.agent.base.datapath.loader.host_hooks import ensure_lookup
from tests.bpf.datapath.test_traffic import move

CONFIRMED, TRIAL = Pod("", 5005, slot=5), Pod("", 5006, slot=6)
"""The two versions, in the form that the rig's policy functions take."""
HOST, HOST6 = Pod(NODE, rig.HOST), Pod(NODE6, rig.HOST)
MAC = "02:00:00:00:00:99"
VARIABLES = {"has_host_firewall": 1, "filters_frontends": 1, "has_l3_devices": 1, "observes_dns": 1}
SECONDS = 10


def configure(namespace: Namespace, *commands: str) -> None:
    with namespace.inside():
        subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


def open_socket(namespace: Namespace, address: str, port: int = 0, kind: int = socket.SOCK_STREAM) -> socket.socket:
    with namespace.inside():
        opened = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    opened.setsockopt(socket.IPPROTO_IP, socket.IP_TRANSPARENT, 1)
    opened.settimeout(SECONDS)
    opened.bind((address, port))
    return opened


class Machine:
    def __init__(self, stack: ExitStack, pins: Path) -> None:
        self.node = node = stack.enter_context(rig.node(variables=VARIABLES, pins=pins))
        self.pins, self.inside = pins, node.namespace
        self.objects = stack.enter_context(self.load())
        self.state = stack.enter_context(node.objects.map(maps.HOST_STATE))
        self.guards = stack.enter_context(node.objects.map(maps.HOST_GUARDS))
        self.world, self.pod = stack.enter_context(Namespace()), stack.enter_context(Namespace())
        self.inside.netlink.link("set", index=self.inside.ifindex("beyond"), net_ns_fd=self.world.fileno())
        with self.inside.inside():
            for name in ("ipv4/ip_forward", "ipv6/conf/all/forwarding", "ipv4/conf/all/rp_filter"):
                Path("/proc/sys/net", name).write_text("1")
        configure(self.inside, *(f"link set {each} address {MAC} up" for each in ("uplink", "lxc1", "overlay")))
        for namespace, device, ipv4, ipv6 in (
            (self.inside, "uplink", NODE, NODE6),
            (self.world, "beyond", W.address, W6.address),
        ):
            addresses = f"address add {ipv4} dev {device}", f"address add {ipv6} dev {device} nodad"
            routes = f"route add 0.0.0.0/0 dev {device}", f"route add ::/0 dev {device}"
            configure(
                namespace,
                f"link set {device} up",
                *addresses,
                f"address add fe80::{len(ipv4)}/64 dev {device} nodad",
                *routes,
            )
        move(node, A, self.pod, GATEWAY)
        configure(self.inside, f"route add {A.address} dev lxc1", "route add 10.2.0.0/24 dev overlay")
        configure(self.world, f"address add {OTHER_NODE} dev beyond")
        self._filtered: list[int] = []
        for device, kind in (("uplink", "uplink"), ("lxc1", "pod"), ("overlay", "overlay")):
            self.attach(device, f"from_{kind}", f"to_{kind}")

    def load(self, **variables):
        file = OBJECTS_DIR / "host.o"
        sizes = {name: rig.SIZES[name] for name in rig.SIZES.keys() & read_map_names(file)}
        sizes["cilia_host_young"] = 1024
        return load(file, LoadOptions({**self.node.variables, **variables}, sizes, self.pins))

    def attach(self, device: str, ingress: str = "", egress: str = "") -> None:
        """Attach the firewall, and the named programs of cilia.o."""
        netlink, index = self.inside.netlink, self.inside.ifindex(device)
        with suppress(NetlinkError):
            netlink.tc("add", "clsact", index)
        programs = {**self.node.objects.programs, **self.objects.programs}
        for parent, names in (("ffff:fff2", (ingress, "host_ingress")), ("ffff:fff3", ("host_egress", egress))):
            for priority, name in enumerate(filter(None, names), 1):
                options = {"fd": programs[name].fileno(), "name": name, "direct_action": True}
                netlink.tc("add-filter", "bpf", index, parent=parent, prio=priority, **options)
        if ingress != "from_pod":
            self._filtered.append(index)
        self.attach_lookup()

    def attach_lookup(self) -> bool:
        with self.inside.inside():
            return ensure_lookup(self.objects, self.pins, self._filtered)

    def reset(self) -> None:
        """Enforce a version that denies everything. Pod A's own policy allows everything."""
        rig.reset(self.node)
        rig.populate(self.node)
        rig.empty(self.guards)
        for direction in (INGRESS, EGRESS):
            self.node.allow(A, direction)
        for version in (CONFIRMED, TRIAL):
            self.node.realise(version.slot)
            self.node.slots.store_u32(version.slot, version.identity, PolicySlotOffset.IDENTITY)
        self.forget()
        self.enforce()

    def forget(self) -> None:
        """Delete all flows, as if the programs had just been attached."""
        for name in ("young", "inbound", "outbound"):
            with RawMap(self.objects.map_fd(f"cilia_host_{name}"), name) as flows:
                flows.delete_packed(bytes(flows.dump()[0]))
        self.node.note_change()

    def enforce(self, trial_seconds: float = 0) -> None:
        deadline = trial_seconds and time.monotonic_ns() + trial_seconds * 1e9
        self.state.update(0, HostState(int(deadline), CONFIRMED.identity, TRIAL.identity, CONFIRMED.slot, TRIAL.slot))
        self.node.note_change()

    def allow(self, direction: int, protocol: int = 0, port: int = 0, peer: int = 0, **entry) -> None:
        self.node.allow(CONFIRMED, direction, peer, protocol, port, **entry)

    def guard(self, direction: int, protocol: int, port: int, peer: str | GuardPeer, source_port: int = 0) -> None:
        kind, prefix = (GuardPeer.PREFIX, peer) if isinstance(peer, str) else (peer, "::/0")
        bits, address = rig.prefix_key(prefix)
        self.guards.update(
            HostGuardKey(HostConstant.GUARD_BITS + bits, direction, protocol, port, kind, address), source_port
        )
        self.node.note_change()

    def run(self, program: str, frame: bytes, device: str = "uplink", source: str = "", repeat: int = 1):
        context = skb_context(ifindex=self.node.devices[device], ingress_ifindex=self.node.devices.get(source, 0))
        with self.inside.inside():
            return self.objects.program(program).test_run(frame, context, repeat)

    def arrives(self, frame: bytes, device: str = "uplink") -> bool:
        return self.run("host_ingress", frame, device).retval == rig.TC_ACT_UNSPEC

    def leaves(self, frame: bytes, forwarded_from: str = "") -> bool:
        return self.run("host_egress", frame, source=forwarded_from).retval == rig.TC_ACT_UNSPEC

    def await_drop(self, port: int):
        """Return the next drop event of a flow with this port."""
        deadline = time.monotonic() + SECONDS
        while time.monotonic() < deadline:
            for event in self.node.events():
                if event.reason and port in event.port:
                    return event
            time.sleep(0.005)
        raise AssertionError(f"no packet with port {port} was dropped")
