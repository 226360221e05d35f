"""Tests the check at the socket lookup: translated datagrams, and devices without the programs."""

import socket
import subprocess

import pytest

from cilia.kernel.datapath.links import Link
from cilia.runtime.netlink.tc import TrafficControl
from laboratory.datapath import rig
from laboratory.datapath.packets import udp
from laboratory.datapath.rig import EGRESS, INGRESS, NODE, NODE6, W
from services.agent.base.datapath.loader.host_hooks import LOOKUP_PIN, drop_host_hooks
from tests.bpf.host.machine import HOST, TRIAL, configure, open_socket

DATAGRAM = socket.SOCK_DGRAM
FOREIGN = {NODE: "203.0.113.40", NODE6: "2001:db8:40::1"}
NEAR, FAR = "198.18.7.1", "198.18.7.2"
RULES = f"""table inet test {{
    chain arriving {{ type nat hook prerouting priority -100; udp dport 70-71 redirect to :7000; }}
    chain leaving {{ type nat hook output priority -100; udp dport 72 dnat ip to {W.address}:7002; }}
}}"""


@pytest.fixture(scope="module", autouse=True)
def _translation_and_new_device(loaded_machine):
    inside, world = loaded_machine.inside, loaded_machine.world
    inside.netlink.link("add", ifname="new", kind="veth", peer={"ifname": "far", "net_ns_fd": world.fileno()})
    configure(inside, f"address add {NEAR}/24 dev new", "link set new up")
    routes = (f"route replace {foreign} via {own} dev beyond onlink" for own, foreign in FOREIGN.items())
    configure(world, f"address add {FAR}/24 dev far", "link set far up", *routes)
    with inside.inside():
        subprocess.run(["nft", RULES], check=True)
    yield
    with inside.inside():
        subprocess.run(["nft", "delete table inet test"], check=True)
    configure(inside, "link delete new")


def connects(namespace, source):
    with open_socket(namespace, source) as client:
        return client.connect_ex((NEAR, 7001)) == 0


def test_translated_datagram_needs_a_rule_for_the_port_of_its_socket(machine, ends):
    own, peer = (each.address for each in ends)
    with (
        open_socket(machine.inside, own, 7000, DATAGRAM) as server,
        open_socket(machine.world, peer, 0, DATAGRAM) as client,
    ):
        for port in (70, 71):  # netfilter gives the second flow another source port
            client.sendto(b"denied", (FOREIGN[own], port))
            assert machine.await_drop(7000).identity == (rig.WORLD, rig.HOST)
        client.sendto(b"denied on the fast path", (FOREIGN[own], 70))
        machine.allow(INGRESS, 17, 7000)
        client.sendto(b"allowed", (FOREIGN[own], 70))
        server.sendto(*server.recvfrom(99))
        assert client.recv(99) == b"allowed"


@pytest.mark.parametrize("target", [(W.address, 7002), (FOREIGN[NODE], 72)], ids=["direct", "translated"])
def test_reply_passes_although_its_sender_also_uses_the_node_as_a_router(machine, target):
    machine.allow(EGRESS, 17, 7002)
    with (
        open_socket(machine.inside, NODE, 0, DATAGRAM) as client,
        open_socket(machine.world, W.address, 7002, DATAGRAM) as server,
    ):
        assert machine.arrives(udp(W, rig.Pod(FOREIGN[NODE], 0)))
        client.sendto(b"x", target)
        server.sendto(*server.recvfrom(9))
        assert client.recvfrom(9) == (b"x", target)


def test_programs_still_find_a_socket_that_the_peer_may_not_reach(machine):
    with open_socket(machine.inside, NODE, 5001, DATAGRAM):
        assert machine.arrives(udp(W, rig.Pod(FOREIGN[NODE], 0)))
        assert machine.leaves(udp(HOST, W, 5001, 7), forwarded_from="lxc2")
        assert not machine.arrives(udp(W, HOST, 7, 5001))


def test_new_device_follows_trials_guards_and_the_console_switch(machine):
    with open_socket(machine.inside, NEAR, 7001) as server:
        server.listen()
        assert (connects(machine.world, FAR), connects(machine.inside, NEAR)) == (False, True)
        assert machine.await_drop(7001).direction == INGRESS
        machine.node.allow(TRIAL, INGRESS, rig.WORLD, 6, 7001)
        for seconds in (100, 0):
            machine.enforce(trial_seconds=seconds)
            assert connects(machine.world, FAR) == bool(seconds)
        machine.guard(INGRESS, 6, 7001, FAR)
        assert connects(machine.world, FAR)
        rig.empty(machine.guards)
        machine.state.delete(0)
        assert connects(machine.world, FAR)


def test_datagram_on_a_new_device_needs_a_rule(machine):
    with (
        open_socket(machine.inside, NEAR, 7001, DATAGRAM) as server,
        open_socket(machine.world, FAR, 0, DATAGRAM) as client,
    ):
        client.connect((NEAR, 7001))
        client.send(b"denied")
        with pytest.raises(ConnectionRefusedError):
            client.recv(9)
        machine.allow(INGRESS, 17, 7001)
        client.send(b"allowed")
        assert server.recv(9) == b"allowed"


def test_removed_or_detached_link_is_attached_again(machine):
    with machine.inside.inside(), TrafficControl() as control, open_socket(machine.inside, NEAR, 7001) as server:
        server.listen()
        drop_host_hooks(machine.pins, control)
        assert (connects(machine.world, FAR), machine.attach_lookup()) == (True, True)
        with Link.open_pinned(machine.pins / LOOKUP_PIN) as link:
            link.detach()
        assert (machine.attach_lookup(), machine.attach_lookup(), connects(machine.world, FAR)) == (True, False, False)
