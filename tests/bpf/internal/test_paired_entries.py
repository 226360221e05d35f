"""Tests a Service flow's pre-DNAT and post-DNAT conntrack entries: their contents, key collisions,
and the loss of one entry.
"""

from itertools import permutations

from cilia.abi.enums import CtRole, CtState
from cilia.contracts.services import Algorithm
from cilia.kernel.datapath.clock import TICKS_WRAP
from laboratory.datapath.rig import empty
from tests.bpf.internal.conftest import LONG_SECOND
from tests.bpf.internal.scene import PORT, Scene, same


def test_one_source_port_reaches_two_frontends_and_backend_concurrently(scene: Scene) -> None:
    backend = scene.local
    scene.serve(backend)
    for targets in permutations((scene.vip, scene.other_vip, backend)):
        empty(scene.flows)
        ports = [scene.source_port(scene.send(scene.forth(each, "S"))) for each in targets]
        assert (ports[0], len(set(ports))) == (PORT, 3)
        for target, port in zip(targets, ports, strict=True):
            assert same(scene.send(scene.back(backend, "SA", port), backend), scene.back(target, "SA"))
            assert same(scene.send(scene.forth(target)), scene.forth(backend, port=port))


def test_port_remapped_service_connection_survives_removal_of_colliding_flow(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    tcp.connect(tcp.local)
    former = list(tcp.flows.keys())
    port = tcp.source_port(tcp.send(tcp.forth(tcp.local, "S")))
    tcp.flows.delete_many(former)
    assert same(tcp.send(tcp.forth(tcp.local)), tcp.forth(tcp.local, port=port))


def test_tuple_of_closed_connection_is_reusable_through_any_frontend(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    for target in (tcp.vip, tcp.local, tcp.other_vip, tcp.vip):
        for ours, theirs in (("S", "SA"), ("FA", "FA")):
            assert same(tcp.send(tcp.forth(target, ours)), tcp.forth(tcp.local, ours))
            assert same(tcp.send(tcp.back(tcp.local, theirs), tcp.local), tcp.back(target, theirs))


def test_syn_returns_to_the_backend_whose_time_wait_the_client_has_reset(tcp: Scene) -> None:
    """Linux repeats only its first SYN at once, so a second TIME_WAIT would cost a second."""
    tcp.serve(tcp.local)
    tcp.reach("S")
    tcp.serve(tcp.local, *tcp.many(30))
    for _ in range(4):
        assert tcp.send(tcp.back(tcp.local, "A", ack=77), tcp.local)
        assert tcp.reach("R", seq=77) == tcp.reach("S") == tcp.local.address
    tcp.connect(tcp.local)


def test_syn_after_time_wait_avoids_a_removed_backend(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    tcp.reach("S")
    tcp.send(tcp.back(tcp.local, "A", ack=77), tcp.local)
    tcp.reach("R", seq=77)
    tcp.serve(tcp.remote)
    assert tcp.reach("S") == tcp.remote.address


def test_service_connection_survives_loss_of_only_one_of_its_two_conntrack_entries(tcp: Scene) -> None:
    tcp.serve(*tcp.many(30))
    backend = tcp.reach("S")
    for role in (CtRole.FRONT, CtRole.BACK) * 2:
        tcp.flows.delete(tcp.entry(role)[0])
        tcp.node.note_change()
        assert tcp.reach() == backend
    empty(tcp.flows)
    assert (tcp.reach(), tcp.flows.items()) == (tcp.client.address, [])


def test_pre_dnat_conntrack_counters_sync_to_post_dnat_entry_after_a_second(scene: Scene) -> None:
    scene.serve(scene.local)
    scene.connect(scene.local)
    for _ in range(3):
        scene.reach()
    key, front = scene.entry(CtRole.FRONT)
    scene.flows.update(key, front._replace(started=(front.started - LONG_SECOND) % TICKS_WRAP))
    scene.reach()
    _, back = scene.entry(CtRole.BACK)
    assert back.side[back.initiator][:2] == (6, 6 * len(scene.forth(scene.vip)))


def test_rst_is_validated_against_acks_seen_by_pre_dnat_conntrack_entry(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    tcp.connect(tcp.local)
    tcp.send(tcp.forth(tcp.vip, ack=10**7))
    for number, state in ((0, 0), (10**7, CtState.RESET)):
        tcp.send(tcp.back(tcp.local, "R", seq=number), tcp.local)
        assert tcp.entry(CtRole.BACK)[1].state == state


def test_connection_counts_once_toward_backend_load_until_closed(tcp: Scene) -> None:
    tcp.serve(tcp.local, algorithm=Algorithm.LEAST_LOADED)
    tcp.reach("S")
    for port in (PORT, PORT + 1):
        tcp.connect(tcp.local, port)
    assert tcp.loads() == [2]
    tcp.node.renew(tcp.local.address)
    tcp.close(tcp.local)
    assert tcp.loads() == [1]
    tcp.send(tcp.back(tcp.local, "R", PORT + 1), tcp.local)
    assert tcp.loads() == [0]


def test_new_flows_go_to_least_loaded_backend(udp: Scene) -> None:
    udp.serve(*udp.many(5), algorithm=Algorithm.LEAST_LOADED)
    for port in range(PORT, PORT + 15):
        udp.reach(port=port)
    assert udp.loads() == [3] * 5


def test_backend_packet_to_original_port_of_port_remapped_flow_is_not_a_reply(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    tcp.connect(tcp.local)
    former = list(tcp.flows.keys())
    tcp.send(tcp.forth(tcp.local, "S"))
    tcp.flows.delete_many(former)
    tcp.deny_all()
    before = dict(tcp.flows.items())
    assert not tcp.send(tcp.back(tcp.local), tcp.local)
    assert dict(tcp.flows.items()) == before


def test_service_conntrack_entry_from_older_release_keeps_its_backend(scene: Scene) -> None:
    scene.serve(scene.local)
    scene.connect(scene.local)
    scene.serve(*scene.many(20), scene.local)
    for _ in range(2):
        for key, entry in scene.flows.items():
            scene.flows.update(key, entry._replace(side=tuple(side._replace(kind=0) for side in entry.side)))
        assert same(scene.send(scene.back(scene.local), scene.local), scene.back(scene.vip))
        assert same(scene.send(scene.forth(scene.vip)), scene.forth(scene.local))
    assert all(entry.side[entry.initiator].kind for _, entry in scene.flows.items())
