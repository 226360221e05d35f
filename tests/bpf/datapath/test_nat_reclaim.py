"""Tests reclaiming idle SNAT ports when none is free, and the limit on ports per pod."""

import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from scapy.layers.inet import TCP

from cilia.abi import maps
from cilia.abi.enums import DropReason
from cilia.abi.kinds import MapKind
from cilia.abi.structs import NatTurn, NatUsage
from laboratory.datapath import packets
from laboratory.datapath.packets import echo, tcp, udp
from laboratory.datapath.rig import HOST, NAT_PROGRAMS, NODE, SIZES, A, B, Node, Pod, W, empty, mapped, node
from tests.bpf.datapath.masquerading import (
    FAMILIES,
    FIRST,
    IDS,
    PORTS,
    idle,
    mappings,
    pass_checks,
    receive,
    renewed,
    router,
    send,
)

EACH_FAMILY = pytest.mark.parametrize(("pod", "world", "host"), FAMILIES, ids=IDS)
QUOTA = 8
LAST_OF_MANY = FIRST + 999
HOUR = 3600.0


@pytest.fixture(scope="module")
def loaded() -> Iterator[Node]:
    with router(nat_quota=QUOTA) as made:
        yield made


@pytest.fixture
def here(loaded: Node) -> Node:
    for pod in (A, B):
        loaded.usage.update(pod.id, NatUsage(0, 0))
    return renewed(loaded)


def fill(here: Node, make: Callable[..., bytes], pod: Pod, world: Pod) -> dict[int, int]:
    """Take every port towards one end; returns port of the pod -> port outside."""
    taken = {port: send(here, make(pod, world, port)) for port in range(1, len(PORTS) + 1)}
    assert set(taken.values()) == PORTS
    return taken


@EACH_FAMILY
@pytest.mark.parametrize(("make", "seconds"), [(udp, 5), (tcp, 10)], ids=["udp", "tcp"])
def test_snat_port_of_unanswered_flow_is_reclaimed_early(
    here: Node, pod: Pod, world: Pod, host: Pod, make: type, seconds: float
) -> None:
    taken = fill(here, make, pod, world)
    assert send(here, make(pod, world, 9)) == 0
    idle(here, seconds, has_port(3))
    assert send(here, make(pod, world, 9)) == taken[3]
    assert send(here, make(pod, world, 10)) == 0
    assert len(here.nat.items()) == 2 * len(PORTS)


@EACH_FAMILY
def test_snat_port_of_answered_dns_query_is_reclaimable_within_a_second(
    here: Node, pod: Pod, world: Pod, host: Pod
) -> None:
    taken = fill(here, udp, pod, world)
    for port in (2, 4):
        receive(here, udp(world, host, 53, taken[port]))
    send(here, udp(pod, world, 4))  # a second question, which has no answer yet
    idle(here, 1)
    assert send(here, udp(pod, world, 9)) == taken[2]
    assert send(here, udp(pod, world, 10)) == 0


@EACH_FAMILY
def test_non_dns_udp_flow_keeps_snat_port_longer_than_dns_flow(here: Node, pod: Pod, world: Pod, host: Pod) -> None:
    for port in range(1, len(PORTS) + 1):
        receive(here, udp(world, host, 4433, send(here, udp(pod, world, port, 4433))))
    idle(here, 29)
    assert send(here, udp(pod, world, 9, 4433)) == 0
    idle(here, 1)
    assert send(here, udp(pod, world, 9, 4433)) in PORTS


@EACH_FAMILY
def test_idle_established_connection_keeps_snat_port(here: Node, pod: Pod, world: Pod, host: Pod) -> None:
    for port in range(1, len(PORTS) + 1):
        outside = send(here, tcp(pod, world, port))
        receive(here, tcp(world, host, 80, outside))
        assert send(here, tcp(pod, world, port, flags="A")) == outside
    idle(here, HOUR)
    assert send(here, tcp(pod, world, 9)) == 0
    assert {key.local_port for key in mappings(here)} == {1, 2, 3, 4}


def port_after_reclaim(here: Node, frame: bytes) -> int:
    empty(here.nat)
    return send(here, frame)


@EACH_FAMILY
def test_reused_pod_tcp_port_gets_same_snat_port(here: Node, pod: Pod, world: Pod, host: Pod) -> None:
    """A server in TIME_WAIT rejects a SYN whose timestamp is that of another client port."""
    here.set_ports(FIRST, FIRST + 15)
    first, again = ([port_after_reclaim(here, tcp(pod, world, 40000 + n)) for n in range(16)] for _ in range(2))
    assert first == again
    assert sorted(first) == list(range(FIRST, FIRST + 16))


def syn_at(pod: Pod, world: Pod, port: int, server_port: int, timestamp: int) -> bytes:
    """Return a SYN with the options of Linux, from a clock that started at ``timestamp``."""
    now = (timestamp + time.monotonic_ns() // 10**6) % 2**32
    options = [("MSS", 1460), ("SAckOK", b""), ("Timestamp", (now, 0)), ("NOP", None), ("WScale", 7)]
    return packets.sent(pod, world, TCP(sport=port, dport=server_port, flags="S", options=options), b"")


@EACH_FAMILY
def test_timestamps_on_a_reused_snat_port_do_not_go_back(here: Node, pod: Pod, world: Pod, host: Pod) -> None:
    """All these ports prefer one NAT port. The clocks wrap around."""
    clocks = {40000 + n * len(PORTS): (1 - n) * 10**8 for n in range(len(PORTS))}
    taken = [port_after_reclaim(here, syn_at(pod, world, port, 81, clock)) for port, clock in clocks.items()]
    assert set(taken) == PORTS
    assert port_after_reclaim(here, syn_at(pod, world, 40400, 81, 10**9)) == taken[0], "a later clock may follow"
    assert port_after_reclaim(here, syn_at(pod, world, 40400, 82, 0)) == taken[0], "another server"


def test_pods_keep_to_the_snat_ports_that_had_their_clock(here: Node) -> None:
    def ports_of(timestamp: int, count: int) -> set[int]:
        return {port_after_reclaim(here, syn_at(A, W, 40000 + n, 84, timestamp)) for n in range(count)}

    early = ports_of(0, 2)
    assert ports_of(10**9, 8) == PORTS - early
    assert ports_of(0, 8) == early


@pytest.mark.parametrize(("seconds", "is_taken_over"), [(10, False), (11, True)])
def test_long_expired_mapping_goes_before_a_free_port_with_a_later_clock(
    here: Node, seconds: int, is_taken_over: bool
) -> None:
    server_port = 100 + seconds
    for number in range(1, len(PORTS)):
        port_after_reclaim(here, syn_at(A, W, 40000 + number, server_port, 10**9))
    own = port_after_reclaim(here, syn_at(A, W, 40000, server_port, 0))
    idle(here, seconds)
    assert (send(here, syn_at(A, W, 50001, server_port, 0)) == own) == is_taken_over


def test_syn_whose_timestamp_is_behind_on_every_snat_port_still_gets_one(here: Node) -> None:
    assert {port_after_reclaim(here, syn_at(A, W, 40000 + n, 83, 10**9)) for n in range(len(PORTS))} == PORTS
    assert port_after_reclaim(here, syn_at(A, W, 50000, 83, 0)) in PORTS


def test_snat_picks_another_port_if_preferred_port_is_in_use(here: Node) -> None:
    assert {send(here, tcp(A, W, 40000 + n * len(PORTS))) for n in range(len(PORTS))} == PORTS


def test_the_nat_port_of_a_udp_flow_is_random(here: Node) -> None:
    here.set_ports(FIRST, LAST_OF_MANY)
    assert len({port_after_reclaim(here, udp(A, W, 40000)) for _ in range(8)}) > 2


def test_snat_reclaims_icmp_identifier_of_idle_ping(here: Node) -> None:
    for identifier in range(1, len(PORTS) + 1):
        assert send(here, echo(A, W, identifier=identifier)) in PORTS
    assert send(here, echo(A, W, identifier=9)) == 0
    idle(here, 5)
    assert send(here, echo(A, W, identifier=9)) in PORTS


@EACH_FAMILY
def test_longest_idle_snat_port_is_reclaimed_first(here: Node, pod: Pod, world: Pod, host: Pod) -> None:
    taken = fill(here, udp, pod, world)
    for port in (2, 4, 1, 3):
        idle(here, 20 + port, has_port(port))
    assert [send(here, udp(pod, world, port)) for port in (9, 10, 11, 12)] == [taken[4], taken[3], taken[2], taken[1]]


def test_pod_reclaims_its_own_idle_snat_port_first(here: Node) -> None:
    taken = [
        send(here, udp(A, W, 1)),
        send(here, udp(B, W, 1), B),
        send(here, udp(B, W, 2), B),
        send(here, udp(A, W, 2)),
    ]
    assert set(taken) == PORTS
    idle(here, 20)
    idle(here, 20, has_port(2))
    assert send(here, udp(A, W, 9)) == taken[3]
    assert send(here, udp(B, W, 9), B) == taken[2]


def test_idle_port_is_always_found_in_small_snat_range() -> None:
    ports = range(1, 33)
    with router(nat_quota=0) as here:
        renewed(here)
        here.set_ports(FIRST, FIRST + len(ports) - 1)
        taken = {port: send(here, udp(A, W, port, 4433)) for port in ports}
        for port in ports:
            idle(here, HOUR, has_port(port))
            assert send(here, udp(A, W, 100 + port, 4433)) == taken[port]


def has_port(port: int) -> Callable[[Any], bool]:
    return lambda key: port in key.port


def many_ports(here: Node) -> None:
    here.set_ports(FIRST, LAST_OF_MANY)


@EACH_FAMILY
def test_nat_quota_is_enforced_per_pod(here: Node, pod: Pod, world: Pod, host: Pod) -> None:
    many_ports(here)
    assert all(send(here, udp(pod, world, port)) for port in range(1, QUOTA + 1))
    while here.events():
        pass
    assert send(here, udp(pod, world, 99)) == 0
    assert here.events()[-1].reason == DropReason.NAT_QUOTA
    assert len(mappings(here)) == QUOTA
    assert send(here, udp(pod, world, 1)), "what it has goes on"
    assert send(here, udp(B, W, 1), B)


@EACH_FAMILY
def test_pod_at_nat_quota_evicts_its_own_idle_mappings(here: Node, pod: Pod, world: Pod, host: Pod) -> None:
    many_ports(here)
    other = send(here, udp(B, W, 1), B)
    for port in range(1, QUOTA + 1):
        send(here, udp(pod, world, port))
    for port in (2, 3):
        idle(here, 20, has_port(port))
    assert send(here, udp(pod, world, 99))
    assert {key.local_port for key in mappings(here) if key.local != mapped(B.address)} == {1, 4, 5, 6, 7, 8, 99}
    assert send(here, udp(B, W, 1), B) == other
    assert len(here.turns.items()) == len(mappings(here))


@EACH_FAMILY
def test_garbage_collected_mappings_free_nat_quota(here: Node, pod: Pod, world: Pod, host: Pod) -> None:
    many_ports(here)
    for port in range(1, QUOTA + 1):
        send(here, udp(pod, world, port))
    for key, entry in here.nat.items():
        here.nat.delete(key)
        here.turns.delete(NatTurn(entry.number, entry.endpoint))
    assert all(send(here, udp(pod, world, port)) for port in range(101, 101 + QUOTA))
    assert send(here, udp(pod, world, 200)) == 0


def test_nat_eviction_skips_active_mappings_to_reclaim_idle_ones() -> None:
    """Half of the quota are connections that never end, all made before the first query."""
    quota = 128
    with router(nat_quota=quota) as here:
        renewed(here)
        many_ports(here)
        for port in range(1, quota // 2):
            outside = send(here, tcp(A, W, port))
            receive(here, tcp(W, Pod(NODE, HOST), 80, outside))
            send(here, tcp(A, W, port, flags="A"))
        refused = []
        for port in range(1000, 1000 + 2 * quota):
            outside = send(here, udp(A, W, port))
            refused += [] if outside else [port]
            receive(here, udp(W, Pod(NODE, HOST), 53, outside))
            idle(here, 2, has_port(port))
        assert refused == []
        assert len([key for key in mappings(here) if key.protocol == 6]) == quota // 2 - 1
        assert len(mappings(here)) <= quota


def test_nat_quota_is_enforced_across_counter_wraparound(here: Node) -> None:
    many_ports(here)
    here.usage.update(A.id, NatUsage(0xFFFF_FFFD, 0xFFFF_FFFD))
    assert all(send(here, udp(A, W, port)) for port in range(1, QUOTA + 1))
    assert send(here, udp(A, W, 99)) == 0
    idle(here, 20)
    assert all(send(here, udp(A, W, port)) for port in range(101, 101 + QUOTA))
    assert len(mappings(here)) == QUOTA


def test_race_on_nat_quota_counter_does_not_lock_pod_out(here: Node) -> None:
    many_ports(here)
    here.usage.update(A.id, NatUsage(5, 6))
    assert all(send(here, udp(A, W, port)) for port in range(1, QUOTA + 1))


def test_answered_dns_queries_from_new_ports_never_exhaust_nat_quota(here: Node) -> None:
    """Each is answered, and a second passes while as many are sent as the quota has room for."""
    many_ports(here)
    node = Pod(NODE, HOST)
    quiet = send(here, udp(B, W, 7), B)
    for port in range(1000, 1000 + 20 * QUOTA):
        outside = send(here, udp(A, W, port))
        assert receive(here, udp(W, node, 53, outside)) == A.address
        idle(here, 1.1 / QUOTA, lambda key: key.port != (7, 53))
    assert len(here.nat.items()) <= 2 * (QUOTA + 1)
    assert send(here, udp(B, W, 7), B) == quiet


def test_full_nat_map_reclaims_mappings_of_sending_pod() -> None:
    variables = {"masquerades": 1}
    with node(variables=variables, max_entries={**SIZES, "cilia_nat": 64}, programs=NAT_PROGRAMS) as here:
        renewed(here)
        many_ports(here)
        port, sent = 0, 0
        while outside := send(here, udp(A, W, port := port + 1)):
            sent += 1
            assert outside
        assert len(mappings(here)) == sent
        assert here.events()[-1].reason == DropReason.NAT_NO_ROOM
        assert send(here, udp(B, W, 1), B) == 0, "the rest is another's, and in use"
        idle(here, 20)
        assert send(here, udp(A, W, port))
        assert len(mappings(here)) == sent


@EACH_FAMILY
@pytest.mark.parametrize("is_reply", [0, 1])
def test_missing_direction_of_nat_mapping_is_recreated(
    here: Node, pod: Pod, world: Pod, host: Pod, is_reply: int
) -> None:
    """Nothing evicts a half; two CPUs that take one port at the same time may overwrite one."""
    send(here, udp(pod, world, 1))
    for key, _ in here.nat.items():
        if key.is_reply == is_reply:
            here.nat.delete(key)
    pass_checks(here, 1)
    outside = send(here, udp(pod, world, 1))
    assert receive(here, udp(world, host, 53, outside)) == pod.address


def test_nat_mapping_that_lost_its_snat_port_gets_new_port(here: Node) -> None:
    outside = send(here, udp(A, W, 1))
    for key, entry in here.nat.items():
        if key.is_reply:
            here.nat.update(key, entry._replace(address=mapped(B.address)))
    pass_checks(here, 1)
    assert send(here, udp(A, W, 1)) in PORTS - {outside}


def test_nat_map_is_plain_hash_without_lru_eviction() -> None:
    assert maps.NAT.kind is MapKind.HASH


def test_nat_entry_reused_during_lookup_is_ignored(here: Node) -> None:
    """The kernel gives an element to the next entry at once; the tag tells."""
    outside = send(here, udp(A, W, 1))
    for key, entry in here.nat.items():
        here.nat.update(key, entry._replace(tag=entry.tag ^ 2))
    node_frame = udp(W, Pod(NODE, HOST), 53, outside)
    assert receive(here, node_frame) == NODE
    for key, entry in here.nat.items():
        here.nat.update(key, entry._replace(tag=0))
    assert receive(here, node_frame) == A.address, "of an agent that knew no tags"
