"""Two gateways of a floating address have the same mappings."""

from contextlib import ExitStack, closing

import pytest

from cilia.runtime.net.readiness import readable
from laboratory.datapath.packets import error, tcp, udp
from laboratory.datapath.rig import R, W
from services.agent.base.datapath.loader.devices import VXLAN
from services.agent.features.egress.gateway.peers import (
    MAX_MISSES,
    MISSES_UNTIL_ABSENT,
    MISSES_UNTIL_STALE,
    PeerSockets,
)
from services.agent.features.egress.gateway.subsystem import GroupReconciler
from services.agent.features.egress.source.wire import Wire
from tests.bpf.egress_nat.network import FLOATING, OWN, source_of
from tests.bpf.host.machine import SECONDS


class Agents:
    """The agents of both gateways, driven step by step. The standby's begins without groups."""

    def __init__(self, stack, gateway, standby):
        standby.serve()
        self._peer, self._ends = gateway.address, {}
        self.active, self.waiting = (self._start(stack, each) for each in (gateway, standby))
        self.active.apply(gateway.plan(OWN, FLOATING))

    def _start(self, stack, node):
        with node.namespace.inside():
            sockets = stack.enter_context(closing(PeerSockets(8472)))
        groups = GroupReconciler(node.maps, sockets.send, lambda: None)
        self._ends[sockets.listener] = sockets, groups
        return groups

    def fetch(self):
        self.waiting.sync.tick()
        while self.waiting.sync.is_awaited(self._peer):
            sockets, groups = self._ends[readable(self._ends, SECONDS)[0]]
            groups.sync.receive(*sockets.receive())


@pytest.fixture
def agents(gateway, standby):
    with ExitStack() as stack:
        yield Agents(stack, gateway, standby)


def settle(standby):
    """Wait until the standby has handled the frames that were sent before."""
    standby.probe(OWN)
    standby.world.receive()


def test_standby_continues_an_idle_connection_and_both_see_its_end(gateway, standby, ends):
    pod, server = ends
    gateway.send(tcp(pod, server), FLOATING)
    left = gateway.send(tcp(pod, server, flags="A"), FLOATING)
    settle(standby)
    assert standby.sweep(7000) == 1
    assert standby.reply(tcp(server, source_of(left), 80, left.sport, "FA")).dport == 40000
    assert standby.send(tcp(pod, server, flags="FA"), FLOATING).sport == left.sport
    settle(gateway)
    assert (gateway.sweep(11), standby.sweep(11)) == (0, 0)


@pytest.mark.parametrize("order", [1, -1])
def test_reply_that_overtakes_its_copy_reaches_the_pod(gateway, standby, ends, order):
    (pod, server), (owner, holder) = ends, (gateway, standby)[::order]
    left = owner.send(udp(pod, server), FLOATING)
    settle(holder)
    assert holder.sweep(100) == 0
    holder.inject(udp(server, source_of(left), 54, left.sport))  # no gateway knows this flow
    assert holder.reply(error(server, source_of(left), bytes(left)))[4].sport == 40000
    assert bytes(holder.reply(udp(server, source_of(left), 53, left.sport)))[12:] == udp(server, pod, 53, 40000)[12:]


def test_gateways_use_their_own_ports_first_and_then_the_free_ones_of_the_peer(gateway, standby):
    for each in (gateway, standby):
        each.serve(OWN, FLOATING, ports=(2000, 2003))
    taken = standby.send(tcp(R, W, 50000), FLOATING).sport
    settle(gateway)
    ports = [gateway.send(tcp(R, W, 40000 + each), FLOATING).sport for each in range(3)]
    assert ({*ports[:2]}, {taken, ports[2]}) == ({2000, 2001}, {2002, 2003})


def test_new_standby_is_ready_only_once_it_has_the_shared_mappings(gateway, standby, agents):
    assert agents.active.ready == {OWN.id, FLOATING.id}  # a restarted agent does not wait
    ports = [gateway.send(tcp(R, W, 40000 + each), FLOATING).sport for each in range(40)]
    gateway.send(tcp(R, W, 50000))
    plans = standby.plan(OWN, FLOATING)
    agents.waiting.apply(plans)
    assert agents.waiting.ready == {OWN.id}
    agents.fetch()
    agents.waiting.apply(plans)
    assert (agents.waiting.ready, standby.sweep()) == ({OWN.id, FLOATING.id}, 40)
    assert [standby.send(tcp(R, W, 40000 + each, flags="A"), FLOATING).sport for each in range(40)] == ports


def test_gateway_does_not_wait_for_an_absent_peer(standby, agents):
    plans = standby.plan(FLOATING)
    for _ in range(MISSES_UNTIL_ABSENT):
        agents.waiting.apply(plans)
        assert not agents.waiting.ready
        agents.waiting.sync.tick()
    agents.waiting.apply(plans)
    assert agents.waiting.ready == {FLOATING.id}


@pytest.mark.parametrize("serving_ticks", [20, MAX_MISSES])
def test_gateway_waits_for_the_agent_of_a_peer_whose_kernel_still_serves(gateway, standby, agents, serving_ticks):
    plans, waiting = standby.plan(FLOATING), agents.waiting

    def is_ready_after(ticks):
        for _ in range(ticks):
            waiting.apply(plans)
            waiting.sync.probe_kernels(wire, waiting.filling)
            waiting.sync.tick()
            settle(gateway)
        waiting.apply(plans)
        return bool(waiting.ready)

    with standby.namespace.inside(), closing(Wire(VXLAN, 8472)) as wire:
        assert is_ready_after(serving_ticks) == (serving_ticks == MAX_MISSES)
        gateway.serve(OWN)
        assert is_ready_after(2 * MISSES_UNTIL_ABSENT)


@pytest.mark.parametrize("is_peer_newer", [True, False])
def test_newer_mapping_of_a_port_wins_after_a_partition(gateway, standby, agents, is_peer_newer):
    agents.waiting.apply(standby.plan(FLOATING))
    agents.fetch()
    for node, other, port in ((gateway, standby, 40001), (standby, gateway, 40002)):
        other.serve(OWN)
        node.serve(OWN, FLOATING, ports=(2000, 2000))
        node.send(tcp(R, W, port), FLOATING)
        settle(other)
    gateway.serve(FLOATING)
    (standby if is_peer_newer else gateway).age(30)
    for _ in range(MISSES_UNTIL_STALE):
        agents.waiting.sync.tick()
    agents.fetch()
    assert [each.pod_port for _, each in standby.maps.ports.items()] == [40001 if is_peer_newer else 40002]
