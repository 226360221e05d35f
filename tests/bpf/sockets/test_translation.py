"""Tests socket load balancing: which sockets are translated, to which backend, and which peer
address they see.
"""

import errno
from contextlib import ExitStack
from itertools import product
from socket import SOCK_DGRAM, SOCK_STREAM

import pytest

from cilia.abi import maps, structs
from cilia.abi.enums import HostAddressKind, IpcacheFlag
from cilia.abi.structs import HostAddressKey, IpcacheKey
from cilia.contracts.services import Algorithm, Backend, BackendState
from cilia.kernel.datapath.descriptor import get_pinned
from cilia.kernel.datapath.raw_map import RawMap
from services.agent.base.address import parse_packed
from tests.bpf.sockets.node import KINDS, NODE, ONE, POD, TWO, VIP4, VIP6, VIPS, Namespace, Node

BOTH = (*ONE, *TWO)
UNTOUCHED = errno.ENETUNREACH


def backends_of(where: Namespace, vip: str = VIP4) -> set[str]:
    return {where.backend_of(where.connect(SOCK_STREAM, vip)) for _ in range(40)}


def test_socket_lb_connects_to_backend_but_reports_service_ip_as_peer(node: Node) -> None:
    node.serve(ONE)
    for where, kind, vip in product((node, node.add_pod()), KINDS, VIPS):
        client = where.connect(kind, vip)
        assert where.backend_of(client) == ONE[vip == VIP6]
        assert client.getpeername()[:2] == (vip, 80)
        if kind == SOCK_DGRAM:
            assert client.recvfrom(9)[1][:2] == (vip, 80)
            assert where.ask(client, vip) == (ONE[vip == VIP6], (vip, 80))


def test_socket_lb_udp_reply_appears_from_address_that_socket_sent_to(node: Node) -> None:
    """A UDP reply appears to come from the address that the socket sent to: service or backend."""
    node.serve(ONE)
    for vip, backend in zip(VIPS, (*ONE, f"::ffff:{ONE[0]}"), strict=True):
        client, other = node.open(SOCK_DGRAM, vip), node.open(SOCK_DGRAM, vip)
        assert node.ask(client, vip)[1] == (vip, 80)
        assert node.ask(other, backend, 8080)[1] == (backend, 8080)
        assert node.ask(client, backend, 8080)[1] == (backend, 8080)
        assert node.ask(client, vip)[1] == (vip, 80)
        client.connect((vip, 80))
        client.connect((backend, 8080))
        assert client.getpeername()[:2] == (backend, 8080)


def test_udp_socket_keeps_terminating_backend_until_removal(node: Node) -> None:
    """One UDP socket keeps working while the service goes from one backend to none and back."""
    clients = {vip: node.open(SOCK_DGRAM, vip) for vip in VIPS}

    def reached() -> set[str]:
        return {node.ask(client, vip)[0] for vip, client in clients.items() for _ in range(5)}

    node.serve(ONE)
    assert reached() == {*ONE}
    node.serve(dict.fromkeys(ONE, Backend(1, state=BackendState.TERMINATING)) | dict.fromkeys(TWO, Backend(1)))
    assert reached() == {*ONE}
    node.serve([])
    with pytest.raises(ConnectionRefusedError):
        reached()
    node.serve(TWO)
    assert reached() == {*TWO}


def test_udp_socket_reselects_backend_after_long_idle(node: Node) -> None:
    client = node.open(SOCK_DGRAM, VIP4)
    node.serve(ONE)
    node.ask(client, VIP4)
    node.serve({ONE[0]: Backend(1, state=BackendState.TERMINATING), TWO[0]: Backend(1)})
    with RawMap(get_pinned(node.pins / "socket_datagrams"), "datagrams") as datagrams:
        for key, value in datagrams.pairs():
            value.cast("I")[-1] ^= 1 << 30
            datagrams.update_bytes(bytes(key), bytes(value))
    assert node.ask(client, VIP4)[0] == TWO[0]


def test_socket_lb_connect_fails_immediately_without_backend(node: Node) -> None:
    pod = node.add_pod()
    for rejects, errors in ((True, [errno.ECONNREFUSED] * 2), (False, [errno.EPERM, UNTOUCHED])):
        node.serve([], rejects=rejects)
        for kind, vip in product(KINDS, VIPS):
            assert [where.open(kind, vip).connect_ex((vip, 80)) for where in (node, pod)] == errors


def test_socket_lb_ignores_sockets_of_other_network_namespaces_and_nodes(node: Node, stack: ExitStack) -> None:
    """The cgroup hooks translate only sockets of their own node, even if nodes share a kernel."""
    stranger, neighbour = Namespace(stack), Node(stack, node.pins / "neighbour")
    node.serve(ONE)
    neighbour.serve(TWO)
    assert (backends_of(node), backends_of(neighbour)) == ({ONE[0]}, {TWO[0]})
    for kind, vip in product(KINDS, VIPS):
        assert stranger.open(kind, vip).connect_ex((vip, 80)) == UNTOUCHED
        with pytest.raises(OSError, match="unreachable"):
            stranger.open(SOCK_DGRAM, vip).sendto(b"?", (vip, 80))


def test_node_port_is_served_on_node_address_but_not_loopback(node: Node) -> None:
    """A NodePort is served on the node's address, but not on the loopback address."""
    node.serve(ONE)
    with node.objects.map(maps.HOST_ADDRESSES) as own:
        own.update_many(
            (HostAddressKey(parse_packed(each)), HostAddressKind.OWN) for each in (*NODE, "127.0.0.1", "::1")
        )
    assert tuple(node.backend_of(node.connect(SOCK_STREAM, each, 30080)) for each in NODE) == ONE
    for where, address in product((node, node.add_pod()), ("127.0.0.1", "::1", "::ffff:127.0.0.1", "0.0.0.0", "::")):
        assert where.open(SOCK_STREAM, address).connect_ex((address, 30080)) == errno.ECONNREFUSED
    assert node.open(SOCK_STREAM, VIP4).connect_ex(("198.51.100.1", 30080)) == UNTOUCHED


def test_socket_lb_never_redirects_control_plane_address(node: Node) -> None:
    node.serve(ONE)
    barred = structs.IPCACHE_ENTRY.unpack(bytes(structs.IPCACHE_ENTRY.size))._replace(flags=IpcacheFlag.BARRED)
    with node.objects.map(maps.IPCACHE) as ipcache:
        ipcache.update(IpcacheKey(128, parse_packed(VIP4)), barred)
    assert node.open(SOCK_STREAM, VIP4).connect_ex((VIP4, 80)) == UNTOUCHED


def test_socket_lb_spreads_connections_over_backends_with_every_algorithm(node: Node) -> None:
    with node.objects.map(maps.LOADS) as loads:
        loads.update(structs.Backend(1, parse_packed(ONE[0]), 8080, 6), 1)
    for algorithm in Algorithm:
        node.serve(BOTH, algorithm=algorithm)
        assert backends_of(node) == {ONE[0], TWO[0]}, algorithm


def test_socket_lb_session_affinity_is_keyed_by_node_or_pod_address(node: Node) -> None:
    node.serve(BOTH, affinity_seconds=600)
    for where, vip in product((node, node.add_pod()), (VIP4, VIP6)):
        assert len(backends_of(where, vip)) == 1
    with node.objects.map(maps.AFFINITY) as affinity:
        assert {key.client for key, _ in affinity.items()} == {*map(parse_packed, (*NODE, *POD))}


def test_pod_socket_lb_skips_sendto_least_loaded_services_and_missing_ip_family(node: Node) -> None:
    pod = node.add_pod((POD[0], "::"))
    node.serve(ONE)
    assert [pod.open(SOCK_DGRAM, vip).connect_ex((vip, 80)) for vip in VIPS] == [0, UNTOUCHED, 0]
    with pytest.raises(OSError, match="unreachable"):
        pod.open(SOCK_DGRAM, VIP4).sendto(b"?", (VIP4, 80))
    node.serve(ONE, algorithm=Algorithm.LEAST_LOADED)
    assert pod.open(SOCK_STREAM, VIP4).connect_ex((VIP4, 80)) == UNTOUCHED


def test_socket_lb_does_not_translate_twice_if_backend_ip_is_also_service_ip(node: Node) -> None:
    node.serve(ONE)
    clients = [node.connect(SOCK_DGRAM, vip) for vip in (VIP4, f"::ffff:{VIP4}")]
    node.serve(TWO)
    with node.objects.map(maps.FRONTENDS) as frontends:
        key = structs.FrontendKey(parse_packed(VIP4), 80, 17, is_external=False)
        frontends.update(key._replace(address=parse_packed(ONE[0]), port=8080), dict(frontends.items())[key])
    assert [*map(node.backend_of, clients)] == [ONE[0]] * 2
