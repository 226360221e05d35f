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


def test_udp_flow_recovers_after_service_scales_to_zero_and_back(udp: Scene) -> None:
    """A UDP flow with a fixed source port recovers after the service scales to zero and back."""
    for backends, reached in (([udp.local], udp.local), ([], udp.client), ([udp.world], udp.world)):
        udp.serve(*backends)
        assert udp.reach() == udp.reach() == reached.address
    assert same(udp.send(udp.back(udp.local), udp.local), udp.back(udp.vip)), "a late answer"
    set_services(udp.node.objects)
    assert udp.reach() == udp.vip.address


@pytest.mark.parametrize("first", ["client", "router", "responder"])
def test_new_service_takes_effect_despite_older_conntrack_entry(scene: Scene, first: str) -> None:
    """An old conntrack entry does not hide a new service, even after a reply or ICMP error."""
    assert scene.reach("S") == scene.vip.address
    scene.serve(scene.local)
    if first == "responder":
        scene.send(scene.back(scene.vip, "SA"), scene.vip)
    if first == "router":
        scene.send(scene.unreachable(scene.host, scene.client, scene.forth(scene.vip)[14:]), scene.host)
    scene.connect(scene.local)


def test_existing_connection_survives_its_destination_becoming_service_ip(tcp: Scene) -> None:
    tcp.connect(tcp.vip)
    tcp.serve(tcp.local)
    tcp.close(tcp.vip)
    tcp.connect(tcp.local)


def test_retransmitted_syn_keeps_backend_and_new_connection_reselects(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    tcp.reach("S")
    tcp.serve(tcp.world, others={tcp.local: BackendState.TERMINATING})
    tcp.connect(tcp.local)
    tcp.close(tcp.local)
    tcp.connect(tcp.world)


def test_session_affinity_holds_until_backend_is_removed(tcp: Scene) -> None:
    pods = tcp.many(8)
    for first in (PORT, PORT + 10):
        tcp.serve(*pods, affinity_seconds=60)
        (reached,) = {tcp.reach("S", port) for port in range(first, first + 10)}
        pods.remove(tcp.remote._replace(address=reached))


def test_flows_keep_valid_backends_through_random_service_changes(scene: Scene) -> None:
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


def test_service_conntrack_entry_learns_new_next_hop(udp: Scene) -> None:
    udp.serve(udp.local)
    udp.connect(udp.local)
    moved = udp.local._replace(mac=bytes.fromhex("02bb000000ff"))
    udp.node.add_pod(moved)
    udp.node.renew(moved.address)
    assert [udp.send(udp.forth(udp.vip))[:6] for _ in range(2)] == [moved.mac] * 2


@pytest.mark.parametrize("end", ["client", "local"])
def test_pod_reusing_client_or_backend_ip_inherits_no_flow(scene: Scene, end: str) -> None:
    scene.serve(scene.local)
    scene.connect(scene.local)
    for key, endpoint in scene.node.endpoints.items():
        if endpoint.policy_slot == getattr(scene, end).slot:
            scene.node.endpoints.update(key, endpoint._replace(id=endpoint.id + 100))
    scene.node.renew(getattr(scene, end).address)
    assert not scene.send(scene.back(scene.local), scene.local)
    scene.connect(scene.local)
