"""A test node for socket load balancing: network namespaces with backends listening on loopback."""

import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from socket import SOCK_DGRAM, SOCK_STREAM, SocketKind
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.structs import SocketPod
from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.ids import NodeName
from cilia.contracts.services import Backend, Balancing
from cilia.kernel.datapath.objects import OBJECTS_DIR, LoadOptions, load
from cilia.kernel.reach.sockets import open_socket
from cilia.runtime.net.netns import inside, netns_cookie, new_netns
from cilia.runtime.net.readiness import readable
from laboratory.service_maps import WEB, service_view, set_services
from services.agent.base.address import parse_packed
from services.agent.base.config import Config
from services.agent.base.datapath.loader.attachments import drop_all_links
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.socket_hooks import SocketHooks
from services.agent.core.balancer.settings import BalancerConfig

VIP4, VIP6 = WEB.cluster_ips
VIPS: Final = (VIP4, VIP6, f"::ffff:{VIP4}")
KINDS: Final = (SOCK_STREAM, SOCK_DGRAM)
ONE, TWO = ("10.1.0.1", "fd00:1::1"), ("10.1.0.2", "fd00:1::2")
NODE, POD = ("192.0.2.1", "2001:db8::1"), ("10.2.0.9", "fd00:2::9")
DEVICES: Final = NodeDevices(host=0, net=0, vxlan=0, uplinks=(), mtu_bytes=1500)
PATIENCE_SECONDS: Final = 10


class Namespace:
    """Network namespace with servers at port 8080 of ONE and TWO, and no route to a frontend."""

    def __init__(self, stack: ExitStack) -> None:
        fd = new_netns()
        stack.callback(os.close, fd)
        self.path = Path(f"/proc/self/fd/{fd}")
        self.cookie = netns_cookie(self.path)
        self._stack = stack
        with inside(self.path):
            ip("", ["link set lo up", *(f"addr add {each} dev lo nodad" for each in (*ONE, *TWO))])
        self._servers = [self._listen(kind, address) for kind in KINDS for address in (*ONE, *TWO)]

    def open(self, kind: SocketKind, to: str) -> socket.socket:
        opened = self._stack.enter_context(open_socket(self.path, kind, to=to))
        opened.settimeout(PATIENCE_SECONDS)
        return opened

    def connect(self, kind: SocketKind, address: str, port: int = 80) -> socket.socket:
        opened = self.open(kind, address)
        opened.connect((address, port))
        return opened

    def answer(self) -> str:
        """Have the server that was asked accept or answer; return its address."""
        (server,) = readable(self._servers, PATIENCE_SECONDS)
        if server.type == SOCK_STREAM:
            self._stack.enter_context(server.accept()[0])
        else:
            server.sendto(*server.recvfrom(99))
        return str(server.getsockname()[0])

    def backend_of(self, client: socket.socket) -> str:
        """Return the backend of a socket that was just connected."""
        client.send(b"?")
        return self.answer()

    def ask(self, client: socket.socket, address: str, port: int = 80) -> tuple[str, tuple[str, int]]:
        """Send a datagram; return who got it, and whom the answer seems to be from."""
        client.sendto(b"?", (address, port))
        return self.answer(), client.recvfrom(99)[1][:2]

    def _listen(self, kind: SocketKind, address: str) -> socket.socket:
        server = self.open(kind, address)
        server.bind((address, 8080))
        if kind == SOCK_STREAM:
            server.listen()
        return server


class Node(Namespace):
    """Namespace with pinned maps, and the hooks as an agent has them."""

    def __init__(self, stack: ExitStack, pins: Path) -> None:
        super().__init__(stack)
        self.pins = pins
        pins.mkdir(exist_ok=True)
        only_maps = LoadOptions(pin_directory=pins, programs=frozenset())
        self.objects = stack.enter_context(load(OBJECTS_DIR / "sockets.o", only_maps))
        stack.callback(drop_all_links, pins)
        self.start()

    def start(self, **settings: Any) -> None:
        """Do what an agent does that starts."""
        balancer, pins = BalancerConfig(**settings), str(self.pins)
        config = Config(node=NodeName("here"), ipv4=NODE[0], ipv6=NODE[1], pin_directory=pins, balancer=balancer)
        self.hooks = self._stack.enter_context(closing(SocketHooks(config, DEVICES)))
        with inside(self.path):
            self.hooks.install(config)

    def serve(self, backends: Sequence[str] | Mapping[str, Backend], **balancing: Any) -> None:
        set_services(self.objects, service_view(backends, balancing=Balancing(**balancing)))
        with inside(self.path):
            self.hooks.enable()

    def repair(self) -> list[str]:
        with inside(self.path):
            return self.hooks.repair()

    def add_pod(self, addresses: tuple[str, str] = POD) -> Namespace:
        pod = Namespace(self._stack)
        with self.objects.map(maps.SOCKET_PODS) as pods:
            pods.update(pod.cookie, SocketPod(*map(parse_packed, addresses)))
        return pod
