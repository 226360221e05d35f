"""Tests the host firewall's verdicts on single packets: flows, versions, guards and frontends."""

import socket
import time

import pytest

from cilia.abi import maps
from cilia.abi.enums import DeviceRole, DropReason, EventKind, GuardPeer, MatchBits
from cilia.abi.offsets import PolicySlotOffset
from cilia.abi.structs import Device, HostQuery
from cilia.contracts.tables import PrefixRow
from laboratory.datapath import rig
from laboratory.datapath.packets import echo, tcp, udp
from laboratory.datapath.rig import EGRESS, INGRESS, WORLD, A, Pod, R, W, mapped
from laboratory.datapath.talk import TCPS
from laboratory.service_maps import service_view, set_services
from services.agent.base.address import Prefix, ip_to_int
from services.agent.core.ipcache.desired import Ipcache
from tests.bpf.host.machine import CONFIRMED, HOST, TRIAL, configure, open_socket

OTHER = Pod(rig.OTHER_NODE, rig.REMOTE_NODE)


@pytest.mark.parametrize(("build", "protocol"), [(tcp, 6), (udp, 17)])
@pytest.mark.parametrize("direction", [INGRESS, EGRESS])
def test_allowed_flow_and_its_replies_pass_until_the_rule_is_removed(machine, ends, build, protocol, direction):
    client, server = ends if direction == EGRESS else ends[::-1]
    asks, answers = (machine.leaves, machine.arrives)[:: 1 if direction == EGRESS else -1]
    request, reply = build(client, server, 40000, 80), build(server, client, 80, 40000)
    assert not asks(request)
    machine.allow(direction, protocol, 80, WORLD)
    assert [asks(request), answers(reply), answers(reply), asks(build(client, server, 40000, 81))] == [1, 1, 1, 0]
    rig.empty(machine.node.policy)
    machine.allow(1 - direction)
    assert [answers(reply), asks(request), answers(reply)] == [False] * 3


def test_new_flow_has_one_verdict_event(machine):
    machine.allow(INGRESS, 17, 80, cookie=9)
    assert all(machine.arrives(udp(W, HOST, dport=80)) for _ in range(3))
    (event,) = (each for each in machine.node.events() if each.protocol == 17)
    assert (event.kind, event.identity, event.cookie, event.is_reply) == (EventKind.VERDICT, (WORLD, rig.HOST), 9, 0)
    assert event.match[INGRESS] & MatchBits.EVALUATED


def test_request_cannot_use_the_entry_of_an_outbound_flow(machine):
    machine.allow(EGRESS)
    assert machine.leaves(tcp(HOST, W, 22, 4000, "S"))
    assert not any(machine.arrives(tcp(W, HOST, 4000, 22, flags)) for flags in ("S", "SF", "SP"))
    assert machine.leaves(echo(HOST, W, identifier=8))
    assert [machine.arrives(echo(W, HOST, *each)) for each in ((0, 8), (8, 8), (0, 9))] == [True, False, False]


def test_confirmed_version_returns_at_the_deadline_without_any_write(machine):
    frames = udp(W, HOST, dport=1), udp(W, HOST, dport=2)
    machine.allow(INGRESS, 17, 1)
    machine.node.allow(TRIAL, INGRESS, 0, 17, 2)
    assert [machine.arrives(each) for each in frames * 2] == [True, False] * 2
    machine.enforce(trial_seconds=0.8)
    assert [machine.arrives(each) for each in frames * 2] == [False, True] * 2
    time.sleep(0.8)
    assert [machine.arrives(each) for each in frames] == [True, False]


def test_everything_passes_if_the_slot_has_another_subject(machine):
    machine.node.slots.store_u32(CONFIRMED.slot, A.identity, PolicySlotOffset.IDENTITY)
    assert (machine.arrives(tcp(W, HOST)), machine.leaves(tcp(HOST, W))) == (True, True)


def test_query_gives_the_verdict_of_each_version(machine):
    machine.allow(INGRESS, 6, 22)
    queries = [
        HostQuery(mapped(W.address), mapped(HOST.address), 4000, 22, slot, 6, INGRESS)
        for slot in (0, CONFIRMED.slot, TRIAL.slot)
    ]
    assert [machine.run("host_verdict", each.pack()).retval for each in queries] == [0, 0, DropReason.POLICY_DENIED]


@pytest.mark.parametrize(
    ("peer", "expected"),
    [("198.51.100.0/24", [W]), (GuardPeer.NODES, [OTHER]), (GuardPeer.PODS, [A, R]), (GuardPeer.LOCAL_PODS, [A])],
)
def test_guard_overrules_a_deny_rule_only_for_its_peer_port_and_direction(machine, peer, expected):
    machine.allow(EGRESS, deny=True, precedence=0xFFFFFFFF)
    machine.guard(EGRESS, 6, 80, peer)
    assert [each for each in (W, OTHER, A, R) if machine.leaves(tcp(HOST, each))] == expected
    assert not machine.leaves(tcp(HOST, expected[0], dport=81))
    assert not machine.arrives(tcp(expected[0], HOST))


def test_dhcp_guard_checks_the_source_port_of_broadcasts(machine):
    nobody, everybody = Pod("0.0.0.0", 0), Pod("255.255.255.255", 0)
    machine.guard(EGRESS, 17, 67, "0.0.0.0/0", 68)
    machine.guard(INGRESS, 17, 68, "0.0.0.0/0", 67)
    assert [machine.leaves(udp(nobody, everybody, port, 67)) for port in (68, 69)] == [True, False]
    assert [machine.arrives(udp(W, everybody, port, 68)) for port in (67, 69)] == [True, False]


def test_pod_address_from_outside_has_no_identity_guard_or_flow(machine):
    for pod in (A, R):
        machine.allow(INGRESS, peer=pod.identity)
    machine.guard(INGRESS, 0, 0, GuardPeer.PODS)
    machine.guard(INGRESS, 0, 0, "10.0.0.0/8")
    assert [machine.arrives(udp(A, HOST), device) for device in ("lxc1", "lxc1", "uplink", "lxc1")] == [1, 1, 0, 1]
    assert not machine.arrives(udp(R, HOST))


@pytest.mark.parametrize("is_strict", [False, True])
def test_routed_pod_has_its_identity_only_on_uplinks_and_on_its_route(machine, monkeypatch, is_strict):
    def arrives():
        machine.forget()
        return machine.arrives(udp(R, HOST))

    machine.allow(INGRESS, peer=R.identity)
    encryption = {"wireguard_port": 51871, "encrypts": 1, "is_strict": 1} if is_strict else {}
    with machine.load(is_native=1, **encryption) as native, native.map(maps.DEVICES) as devices:
        monkeypatch.setattr(machine, "objects", native)
        for role in DeviceRole:
            devices.update(machine.node.devices["uplink"], Device(bytes(16), bytes(16), role, 0))
            assert arrives() == (role is DeviceRole.UPLINK and not is_strict)
        devices.delete(machine.node.devices["uplink"])
        configure(machine.inside, f"route add {R.address} dev uplink")
        assert arrives() != is_strict
        configure(machine.inside, f"route delete {R.address}")


def test_pod_address_from_outside_has_no_identity_at_a_frontend(machine):
    frontend = TCPS[0].frontend
    set_services(machine.node.objects, service_view([A.address]))
    machine.allow(INGRESS, peer=R.identity)
    machine.node.run("from_uplink", tcp(R, Pod(frontend.address, 0), 41001, frontend.port, "S"), "uplink")
    assert machine.await_drop(41001).identity == (WORLD, rig.HOST)
    set_services(machine.node.objects)


@pytest.mark.parametrize("prefix", ["198.51.100.7/32", "198.51.100.0/24"])
def test_address_that_is_barred_for_pods_keeps_its_prefix_identity(machine, prefix):
    identity, ipcache = 0x0112_3456, Ipcache("node1", rig.NODE, tunnels=True)
    ipcache.block_address(ip_to_int(W.address))
    ipcache.feed_prefixes({prefix: PrefixRow(identity)}, ())
    barred = ipcache.desired[Prefix(ip_to_int(W.address))]
    machine.node.locate(prefix, identity)
    machine.node.locate(W.address, barred.identity, owner=barred.owner, flags=barred.flags)
    machine.allow(EGRESS, 6, 80, identity)
    assert [machine.leaves(tcp(HOST, W, dport=port)) for port in (80, 81)] == [True, False]
    assert machine.node.run("from_pod", tcp(A, W), A.device).retval == rig.TC_ACT_SHOT


def test_forwarded_packets_and_tunnel_frames_pass(machine):
    beyond = Pod("203.0.113.9", WORLD)
    assert machine.arrives(tcp(W, beyond))
    assert machine.leaves(tcp(W, beyond), forwarded_from="lxc2")
    assert machine.arrives(udp(OTHER, HOST, dport=8472))
    assert machine.leaves(udp(HOST, OTHER, dport=8472))


def test_masqueraded_flow_admits_replies_but_never_to_a_socket_of_the_host(machine, ends):
    host, peer = ends
    with open_socket(machine.inside, host.address, 5001, socket.SOCK_DGRAM):
        assert all(machine.leaves(udp(host, peer, port, 7), forwarded_from="lxc2") for port in (5000, 5001))
        assert [machine.arrives(udp(peer, host, 7, port)) for port in (5000, 5001, 5002)] == [True, False, False]
    assert not machine.leaves(udp(host, peer, 5000, 7))


@pytest.mark.parametrize(("peer", "address"), [(W, "203.0.113.77"), (rig.W6, "2001:db8:77::1")])
def test_address_of_a_local_route_is_protected(machine, peer, address):
    configure(machine.inside, f"route replace local {address} dev lo")
    with open_socket(machine.inside, address, 53, socket.SOCK_DGRAM):
        assert not machine.arrives(udp(peer, Pod(address, 0)))


def test_flood_evicts_no_established_flow(machine):
    machine.allow(INGRESS, 17, 80)
    machine.allow(EGRESS, 17, 81)
    assert machine.leaves(udp(HOST, W, 999, 81))
    assert all(machine.arrives(udp(W, HOST, port, 80)) for port in (999, 999, *range(1000, 3500)))
    machine.node.note_change()
    assert (machine.leaves(udp(HOST, W, 80, 999)), machine.arrives(udp(W, HOST, 81, 999))) == (True, True)


def test_frontend_follows_the_ingress_policy_and_the_end_of_a_trial(machine):
    talk = TCPS[0]
    set_services(machine.node.objects, service_view([A.address]))

    def passes(flags):
        frame = tcp(W, Pod(talk.frontend.address, 0), 41000, talk.frontend.port, flags)
        return machine.node.run("from_uplink", frame, "uplink").retval == rig.TC_ACT_REDIRECT

    assert not passes("S")
    machine.node.allow(TRIAL, INGRESS, WORLD, 6, talk.frontend.port)
    machine.enforce(trial_seconds=100)
    assert (passes("S"), passes("A")) == (True, True)
    machine.state.update(0, machine.state.lookup(0)._replace(deadline_ns=1))  # no change is counted
    assert not passes("A")
    machine.allow(INGRESS, 6, talk.frontend.port)
    assert passes("A")
    set_services(machine.node.objects)
