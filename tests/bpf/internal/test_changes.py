"""Tests what happens to flows when their Service or its backends change."""

from random import Random

import pytest

from cilia.abi.enums import CtRole, CtState
from cilia.contracts.services import Algorithm, BackendState
from laboratory.service_maps import set_services
from tests.bpf.internal.scene import PORT, Scene, same


def test_a_terminating_backend_keeps_its_flows_and_gets_no_new_ones(scene: Scene) -> None:
    scene.serve(scene.local)
    scene.connect(scene.local)
    scene.serve(scene.world, others={scene.local: BackendState.TERMINATING})
    assert scene.reach() == scene.local.address
    scene.connect(scene.world, PORT + 1)


@pytest.mark.parametrize("gone", ["backend", "service"])
def test_a_connection_whose_backend_is_gone_is_reset(tcp: Scene, gone: str) -> None:
    tcp.serve(tcp.local)
    tcp.connect(tcp.local)
    tcp.serve(tcp.world)
    if gone == "service":
        set_services(tcp.node.objects)
    assert tcp.reach() == tcp.reach() == tcp.client.address
    assert tcp.entry(CtRole.BACK)[1].state == CtState.RESET
    assert tcp.reach("S") == (tcp.vip if gone == "service" else tcp.world).address


def test_datagrams_of_one_socket_follow_the_service_through_none_to_another_backend(udp: Scene) -> None:
    """A UDP flow with a fixed source port recovers after the service scales to zero and back."""
    for backends, reached in (([udp.local], udp.local), ([], udp.client), ([udp.world], udp.world)):
        udp.serve(*backends)
        assert udp.reach() == udp.reach() == reached.address
    assert same(udp.send(udp.back(udp.local), udp.local), udp.back(udp.vip)), "a late answer"
    set_services(udp.node.objects)
    assert udp.reach() == udp.vip.address


@pytest.mark.parametrize("first", ["client", "router", "responder"])
def test_a_flow_that_began_before_its_frontend_finds_it(scene: Scene, first: str) -> None:
    """An old conntrack entry does not hide a new service, even after a reply or ICMP error."""
    assert scene.reach("S") == scene.vip.address
    scene.serve(scene.local)
    if first == "responder":
        scene.send(scene.back(scene.vip, "SA"), scene.vip)
    if first == "router":
        scene.send(scene.unreachable(scene.host, scene.client, scene.forth(scene.vip)[14:]), scene.host)
    scene.connect(scene.local)


def test_a_connection_to_an_address_that_becomes_a_frontend_goes_on_until_it_ends(tcp: Scene) -> None:
    tcp.connect(tcp.vip)
    tcp.serve(tcp.local)
    tcp.close(tcp.vip)
    tcp.connect(tcp.local)


def test_a_repeated_syn_keeps_its_backend_and_the_next_connection_chooses_anew(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    tcp.reach("S")
    tcp.serve(tcp.world, others={tcp.local: BackendState.TERMINATING})
    tcp.connect(tcp.local)
    tcp.close(tcp.local)
    tcp.connect(tcp.world)


def test_a_client_with_affinity_stays_with_its_backend_until_that_goes(tcp: Scene) -> None:
    pods = tcp.many(8)
    for first in (PORT, PORT + 10):
        tcp.serve(*pods, affinity_seconds=60)
        (reached,) = {tcp.reach("S", port) for port in range(first, first + 10)}
        pods.remove(tcp.remote._replace(address=reached))


def test_no_flow_leaves_a_backend_that_stays_and_none_reaches_one_that_is_none(scene: Scene) -> None:
    """Flows keep their backend through random changes of the backends and the algorithm."""
    pick, pods, flows = Random(7), scene.many(10), dict[int, str]()
    for count in (10, 3) * 5:
        backends = pick.sample(pods, count)
        addresses = {each.address for each in backends}
        scene.serve(*backends, algorithm=pick.choice(list(Algorithm)), maglev_size=251)
        for port in pick.sample(range(PORT, PORT + 20), 15):
            if flows.get(port) in addresses:
                assert scene.reach("A", port) == flows[port]
                continue
            if scene.is_tcp:
                assert scene.reach("A", port) == scene.client.address
            flows[port] = scene.reach("S", port)
            assert flows[port] in addresses


def test_a_front_learns_the_new_way_of_its_flow(udp: Scene) -> None:
    udp.serve(udp.local)
    udp.connect(udp.local)
    moved = udp.local._replace(mac=bytes.fromhex("02bb000000ff"))
    udp.node.add_pod(moved)
    udp.node.renew(moved.address)
    assert [udp.send(udp.forth(udp.vip))[:6] for _ in range(2)] == [moved.mac] * 2


@pytest.mark.parametrize("end", ["client", "local"])
def test_the_next_pod_at_the_address_of_either_end_inherits_no_flow(scene: Scene, end: str) -> None:
    scene.serve(scene.local)
    scene.connect(scene.local)
    for key, endpoint in scene.node.endpoints.items():
        if endpoint.policy_slot == getattr(scene, end).slot:
            scene.node.endpoints.update(key, endpoint._replace(id=endpoint.id + 100))
    scene.node.renew(getattr(scene, end).address)
    assert not scene.send(scene.back(scene.local), scene.local)
    scene.connect(scene.local)
