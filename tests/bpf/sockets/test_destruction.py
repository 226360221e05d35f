"""Tests that sock_diag destroys only the sockets that a Service connected to a removed backend."""

import errno
import socket
from collections.abc import Collection, Iterator
from itertools import product

import pytest

from cilia.abi import maps
from cilia.abi.codec import U64
from cilia.abi.structs import Backend
from cilia.kernel.datapath.raw_map import RawMap
from cilia.runtime.net.netns import inside
from services.agent.base.address import parse_packed
from services.agent.base.datapath.netlink.sock_diag import MAX_FILTERED, ConnectedSocket, Peer, SockDiag
from services.agent.features.sockets.termination import CONNECTIONS, UDP_BACKENDS, destroy_stale
from tests.bpf.sockets.node import KINDS, ONE, TWO, VIP4, VIPS, Node


def errors_of(sockets: list[socket.socket]) -> set[int]:
    return {each.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) for each in sockets}


def connected(node: Node) -> dict[Backend, int]:
    with node.objects.map(maps.CONNECTED) as marks:
        return dict(marks.items())


@pytest.mark.parametrize("others", [0, MAX_FILTERED - 2, 3000])
def test_only_sockets_of_removed_backends_are_destroyed(node: Node, others: int) -> None:
    """Removing a backend destroys the sockets connected to it, and no others."""
    pod = node.add_pod()
    ways = list(product((node, pod), KINDS))
    node.serve(ONE)
    doomed = [where.connect(kind, vip) for where, kind in ways for vip in VIPS]
    direct = [where.connect(kind, address, 8080) for where, kind in ways for address in ONE]
    direct.append(node.connect(socket.SOCK_DGRAM, VIP4))
    direct[-1].connect((ONE[0], 8080))
    gone = connected(node) | {Backend(1, parse_packed("fd00::9"), port + 1, 6): -1 for port in range(others)}
    node.serve(TWO)
    living = [where.connect(kind, vip) for where, kind in ways for vip in VIPS]
    with inside(node.path):
        pods = {pod.cookie + 61 * 10**9: "/run/netns/vanished", pod.cookie: str(pod.path)}
        assert destroy_stale(node.pins, pods, gone) == len(doomed)
    assert errors_of(doomed) == {errno.ECONNABORTED}
    assert errors_of(direct + living) == {0}


def test_backend_removal_from_one_service_spares_sockets_of_other_service(node: Node) -> None:
    node.serve(ONE)
    clients = [node.connect(kind, VIP4) for kind in KINDS]
    gone = {backend._replace(service=2): bits for backend, bits in connected(node).items()}
    with inside(node.path):
        assert destroy_stale(node.pins, {}, gone) == 0
    assert errors_of(clients) == {0}


def test_sockets_are_not_destroyed_if_removed_backend_returns_before_cleanup(node: Node) -> None:
    node.serve(ONE)
    clients = [node.connect(kind, VIP4) for kind in KINDS]
    with inside(node.path):
        assert destroy_stale(node.pins, {}, connected(node)) == 0
    assert errors_of(clients) == {0}


def test_sock_diag_destroy_spares_other_peers_and_replacement_socket(node: Node) -> None:
    first, *_ = [node.connect(socket.SOCK_DGRAM, address, 8080) for address in (*ONE, *TWO)]
    peers = [(parse_packed(address), 8080) for address in ONE]
    with inside(node.path), SockDiag() as diag:
        found = list(diag.connected(socket.IPPROTO_UDP, node.objects.maps[CONNECTIONS].fileno(), peers))
        assert len(found) == len(peers)
        name, successor = first.getsockname(), node.open(socket.SOCK_DGRAM, VIP4)
        first.close()
        successor.bind(name)
        successor.connect((ONE[0], 8080))
        assert diag.destroy(found) == 1
    assert errors_of([successor]) == {0}


def test_pod_socket_lb_falls_back_to_tc_when_map_of_open_udp_sockets_is_full(node: Node) -> None:
    pod = node.add_pod()
    node.serve(ONE)
    with RawMap(node.objects.map_fd(UDP_BACKENDS), UDP_BACKENDS) as index:
        with pod.connect(socket.SOCK_DGRAM, VIP4):
            assert len(list(index.walk())) == 1
        assert not list(index.walk())
        room = index.info.max_entries
        index.update_packed(
            b"".join(U64.pack(1 << 60 | at) for at in range(room)), bytes(room * index.element_bytes), room
        )
    assert [each.open(socket.SOCK_DGRAM, VIP4).connect_ex((VIP4, 80)) for each in (node, pod)] == [0, errno.ENETUNREACH]


def test_tcp_sockets_are_destroyed_on_kernel_without_udp_diag(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    def only_tcp(diag: SockDiag, protocol: int, storage: int, peers: Collection[Peer]) -> Iterator[ConnectedSocket]:
        return real(diag, protocol if protocol == socket.IPPROTO_TCP else socket.IPPROTO_EGP, storage, peers)

    real, pod = SockDiag.connected, node.add_pod()
    monkeypatch.setattr(SockDiag, "connected", only_tcp)
    node.serve(ONE)
    of_tcp, _ = ([where.connect(kind, VIP4) for where in (node, pod)] for kind in KINDS)
    node.serve(TWO)
    with inside(node.path), pytest.raises(FileNotFoundError):
        destroy_stale(node.pins, {pod.cookie: str(pod.path)}, connected(node))
    assert errors_of(of_tcp) == {errno.ECONNABORTED}
