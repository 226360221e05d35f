"""Test setup with a client, a Service and its backends, for one address family and protocol."""

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any, Final

from scapy.layers.inet import ICMP, TCP, UDP
from scapy.layers.inet6 import ICMPv6DestUnreach
from scapy.packet import Packet

from cilia.abi import maps
from cilia.abi.enums import CtRole
from cilia.abi.structs import CtEntry
from cilia.contracts.services import Backend, BackendState, Balancing
from cilia.kernel.datapath.maps import Map
from laboratory.datapath import rig
from laboratory.datapath.packets import PAYLOAD, sent
from laboratory.datapath.rig import HOST, TC_ACT_SHOT, WORLD, Node, Pod
from laboratory.service_maps import HERE, WEB, service_view, set_services

PORT, FRONT_PORT, BACK_PORT = 40000, 80, 8080
MTU: Final = 1400


@dataclass
class Scene:
    """Pods are those of the rig; all may talk to all."""

    node: Node
    is_ipv6: bool
    is_tcp: bool = True

    def __post_init__(self) -> None:
        six = self.is_ipv6
        pods = (rig.A6, rig.B6, rig.R6, rig.W6) if six else (rig.A, rig.B, rig.R, rig.W)
        self.client, self.local, self.remote, self.world = pods
        self.vip, self.other_vip = Pod(WEB.cluster_ips[six], WORLD), Pod(WEB.balancer_ips[six], WORLD)
        self.host = Pod(rig.NODE6 if six else rig.NODE, HOST)
        self.gateway = Pod(rig.GATEWAY6 if six else rig.GATEWAY, HOST)
        self.flows: Map[Any, CtEntry] = self.node.flows6 if six else self.node.flows
        self.l4 = 54 if six else 34

    def serve(self, *active: Pod, others: Mapping[Pod, BackendState] | None = None, **balancing: Any) -> None:
        """Make these the service's backends."""
        states = {**dict.fromkeys(active, BackendState.ACTIVE), **(others or {})}
        rows = {pod.address: Backend(1, state, node=HERE.node) for pod, state in states.items()}
        set_services(self.node.objects, service_view(rows, balancing=Balancing(**balancing)))

    def many(self, count: int) -> list[Pod]:
        """Return pods of the other node."""
        return [self.remote._replace(address=str(ip_address(self.remote.address) + each)) for each in range(count)]

    def deny_all(self) -> None:
        rig.empty(self.node.policy)
        for pod in (self.client, self.local):
            self.node.realise(pod.slot, 2)

    def header(self, sport: int, dport: int, flags: str = "A", **numbers: int) -> Packet:
        return TCP(sport=sport, dport=dport, flags=flags, **numbers) if self.is_tcp else UDP(sport=sport, dport=dport)

    def forth(self, to: Pod, flags: str = "A", port: int = PORT, payload: bytes = PAYLOAD, **numbers: int) -> bytes:
        """Return a frame of the client to a frontend or a backend."""
        return sent(self.client, to, self.header(port, self._port_of(to), flags, **numbers), payload)

    def back(self, source: Pod, flags: str = "A", port: int = PORT, payload: bytes = PAYLOAD, **numbers: int) -> bytes:
        """Return a frame of a frontend or a backend to the client."""
        return sent(source, self.client, self.header(self._port_of(source), port, flags, **numbers), payload)

    def unreachable(self, source: Pod, destination: Pod, quoted: bytes) -> bytes:
        return sent(source, destination, ICMPv6DestUnreach(code=4) if self.is_ipv6 else ICMP(type=3, code=3), quoted)

    def send(self, frame: bytes, sender: Pod | None = None) -> bytes:
        """Return what becomes of a frame, the client's by default; nothing if it is dropped."""
        device = (sender or self.client).device
        ran = self.node.run("from_pod" if device else "to_pod", frame, device or self.client.device)
        return b"" if ran.retval == TC_ACT_SHOT else ran.packet

    def reach(self, flags: str = "A", port: int = PORT, **numbers: int) -> str:
        """Send to the service; return to whom the frame goes, a refusal to the client."""
        frame = self.send(self.forth(self.vip, flags, port, **numbers))
        return str(ip_address(frame[self.l4 - (16 if self.is_ipv6 else 4) : self.l4])) if frame else ""

    def connect(self, backend: Pod, port: int = PORT) -> None:
        assert self.reach("S", port) == backend.address
        assert same(self.send(self.back(backend, "SA", port), backend), self.back(self.vip, "SA", port))
        assert self.reach("A", port) == backend.address

    def close(self, backend: Pod, port: int = PORT) -> None:
        past_fin = len(PAYLOAD) + 1
        assert self.reach("FA", port) == backend.address
        assert self.send(self.back(backend, "FA", port, ack=past_fin), backend)
        assert self.reach("A", port, seq=past_fin, ack=past_fin) == backend.address

    def source_port(self, frame: bytes) -> int:
        return int.from_bytes(frame[self.l4 : self.l4 + 2], "big")

    def entry(self, role: CtRole) -> tuple[Any, CtEntry]:
        """Return the only entry of a role."""
        (only,) = [(key, entry) for key, entry in self.flows.items() if entry.role & role]
        return only

    def loads(self) -> list[int]:
        with self.node.objects.map(maps.LOADS) as loads:
            return sorted(flows for _, flows in loads.items())

    def _port_of(self, end: Pod) -> int:
        return FRONT_PORT if end in (self.vip, self.other_vip) else BACK_PORT


def same(one: bytes, other: bytes) -> bool:
    """Tell whether two frames are equal behind their MAC addresses."""
    return one[12:] == other[12:]
