"""Structure of the data plane: a missing stage, a reused entry, next hops, marks and quotas."""

import struct
from contextlib import closing

import pytest
from scapy.layers.inet import TCP, UDP

from cilia.abi import maps
from cilia.abi.enums import DropReason, EndpointFlag, Hook, NextHopKind
from cilia.abi.structs import Ct4Key
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, CoarseClock
from cilia.kernel.datapath.programs import skb_context
from laboratory.datapath.edge import wire_up
from laboratory.datapath.packets import sent, tcp, udp
from laboratory.datapath.rig import (
    A6,
    B6,
    EGRESS,
    INGRESS,
    NAT_PROGRAMS,
    NODE,
    POD_PROGRAMS,
    SIZES,
    TC_ACT_OK,
    TC_ACT_REDIRECT,
    TC_ACT_SHOT,
    TC_ACT_UNSPEC,
    W6,
    A,
    B,
    Pod,
    R,
    W,
    empty,
    node,
    populate,
    reset,
)
from services.agent.core.conntrack.quota import FlowQuota
from tests.bpf.datapath.test_fast_path import SPENT, open_ports
from tests.bpf.datapath.test_queued import run_marked
from tests.bpf.datapath.variant import compile_variant

MISS = 2**32 - 2
"""FAST_MISS of bpf/lib/fast/parse.h, as a test run returns it."""
PROGRAMS = POD_PROGRAMS | {"fast_only"}
OTHERS_MARKS = {"kube-proxy": 0xC000, "Tailscale": 0xFF_0000, "Docker": 0xD0_C4E3}


def allow_all(here):
    for pod in (A, B):
        for direction in (EGRESS, INGRESS):
            here.allow(pod, direction)


@pytest.fixture(scope="module")
def compiled(tmp_path_factory):
    return compile_variant(tmp_path_factory.mktemp("partial"), source="tests/partial.c", programs=POD_PROGRAMS)


@pytest.fixture(scope="module")
def loaded_fast(compiled):
    with node(compiled, programs=PROGRAMS) as made:
        yield made


@pytest.fixture
def fast(loaded_fast):
    """A node that also has the program ``fast_only``, and allows everything."""
    reset(loaded_fast)
    populate(loaded_fast)
    allow_all(loaded_fast)
    return loaded_fast


def test_missing_tail_call_program_drops_packet_with_reason(compiled):
    with node(compiled, programs=POD_PROGRAMS | {"without_policy"}) as here:
        populate(here)
        allow_all(here)
        assert here.run("without_policy", udp(A, B), "lxc1").retval == TC_ACT_SHOT
        assert [event.reason for event in here.events()] == [DropReason.MISSING_STAGE]
        assert here.counted(DropReason.MISSING_STAGE, Hook.FROM_POD) == 1
        assert here.run("from_pod", udp(A, B), "lxc1").retval == TC_ACT_REDIRECT
        assert here.run("without_policy", udp(A, B), "lxc1").retval == TC_ACT_REDIRECT, "a known flow needs no policy"


def test_packet_is_dropped_if_its_conntrack_entry_is_reused_during_lookup(compiled):
    def deliver():
        return here.run("from_pod", tcp(A, B, flags="PA"), "lxc1").retval

    key = Ct4Key((0x0A01000A, 0x0A01000B), (40000, 80), 6)
    with node(compiled, variables={"reused": key.pack(), "has_fast_path": 0}, programs=POD_PROGRAMS) as here:
        populate(here)
        here.allow(A, EGRESS)
        here.allow(B, INGRESS)
        assert here.run("from_pod", tcp(A, B), "lxc1").retval == TC_ACT_REDIRECT
        assert deliver() == TC_ACT_REDIRECT
        here.events()
        assert deliver() == TC_ACT_SHOT
        (event,) = here.events()
        assert event.reason == DropReason.CT_REUSED
        assert here.counted(DropReason.CT_REUSED, Hook.FROM_POD) == 1
        assert deliver() == TC_ACT_REDIRECT  # decided anew


@pytest.mark.parametrize(
    ("peer", "kind", "action"),
    [
        (B, NextHopKind.POD, TC_ACT_REDIRECT),
        (R, NextHopKind.TUNNEL, TC_ACT_REDIRECT),
        (Pod(NODE, 0), NextHopKind.HOST, TC_ACT_OK),
    ],
    ids=["pod", "tunnel", "host"],
)
def test_bpf_fast_path_forwards_to_every_supported_next_hop_type(fast, peer, kind, action):
    assert fast.run("from_pod", udp(A, peer), "lxc1").retval == action
    _, entry = fast.flow()
    assert [side.kind for side in entry.side] == [kind, NextHopKind.POD]
    assert fast.run("fast_only", udp(A, peer), "lxc1").retval == action


@pytest.mark.usefixtures("one_cpu")
def test_connection_takes_fast_path_after_first_packet_when_tracing_is_off(compiled):
    with node(compiled, programs=PROGRAMS, variables=SPENT | {"trace_ticks": TICKS_PER_SECOND}) as here:
        populate(here)
        open_ports(here)
        for ends in ((A, B), (A6, B6)):
            here.run("from_pod", tcp(*ends), "lxc1")
            for flags, side in (("SA", 1), ("A", 0), ("PA", 0), ("FA", 1), ("FA", 0), ("A", 1)):
                ports = ((40000, 80), (80, 40000))[side]
                frame = sent(ends[side], ends[not side], TCP(sport=ports[0], dport=ports[1], flags=flags))
                assert any(takes_fast_path(here, frame, ends[side].device) for _ in range(100)), flags


def takes_fast_path(here, frame, device):
    """Return True if a frame does; not if a tick of the clock has just refilled the budget."""
    here.run("from_pod", bytes(60), device)
    return here.run("fast_only", frame, device).retval == TC_ACT_REDIRECT


def test_flow_falls_back_to_slow_path_when_its_route_is_missing(fast):
    fast.run("from_pod", udp(A, W), "lxc1")
    assert [side.kind for side in fast.flow()[1].side] == [NextHopKind.ROUTE, NextHopKind.POD]
    assert fast.run("fast_only", udp(A, W), "lxc1").retval == MISS


def test_fast_path_routing_matches_slow_path_and_defers_oversized_packets_to_it(compiled):
    with node(compiled, programs=PROGRAMS) as here:
        populate(here)
        allow_all(here)
        wire_up(here)
        flows = udp(A, W), udp(A6, W6)
        for frame in flows:
            general = here.run("from_pod", frame, "lxc1")
            assert general.retval == TC_ACT_REDIRECT
            assert here.run("fast_only", frame, "lxc1")[:2] == general[:2] != (TC_ACT_REDIRECT, frame)
        for ends in ((A, W), (A6, W6)):
            too_big = sent(*ends, UDP(sport=40000, dport=53) / bytes(1600))
            here.run("from_pod", sent(*ends, UDP(sport=40000, dport=53)), "lxc1")
            assert here.run("fast_only", too_big, "lxc1")[:2] == (MISS, too_big)
        here.namespace.netlink.link("set", index=here.devices["uplink"], state="down")
        assert [here.run("fast_only", frame, "lxc1")[:2] for frame in flows] == [(MISS, frame) for frame in flows]


@pytest.mark.parametrize("kind", [NextHopKind.UNKNOWN, NextHopKind.EGRESS, NextHopKind.KINDS, 127])
def test_unknown_cached_next_hop_type_is_resolved_again_in_slow_path(fast, kind):
    fast.run("from_pod", tcp(A, B), "lxc1")
    key, entry = fast.flow()
    fast.flows.update(key, entry._replace(side=tuple(side._replace(kind=kind, mac=bytes(6)) for side in entry.side)))
    reply = tcp(B, A, 80, 40000, flags="A")
    assert fast.run("fast_only", reply, "lxc2")[:2] == (MISS, reply)
    result = fast.run("from_pod", reply, "lxc2")
    assert (result.retval, result.packet[:6]) == (TC_ACT_REDIRECT, A.mac)
    _, after = fast.flow()
    assert (after.initiator, [(side.kind, side.packets) for side in after.side]) == (0, [(NextHopKind.POD, 1)] * 2)


@pytest.mark.parametrize("bits", OTHERS_MARKS.values(), ids=OTHERS_MARKS)
def test_bandwidth_limit_skb_mark_does_not_overlap_third_party_marks(here, bits):
    allow_all(here)
    here.add_pod(B, flags=EndpointFlag.QUEUED)
    _, mark = run_marked(here, "from_pod", "lxc1")
    assert mark
    assert not mark & bits


@pytest.mark.parametrize("bits", OTHERS_MARKS.values(), ids=OTHERS_MARKS)
def test_load_balanced_packet_skips_masquerade_despite_extra_firewall_mark_bits(bits):
    with node(variables={"masquerades": 1}, programs=frozenset({"to_uplink"})) as here, here.namespace.inside():
        populate(here)
        frame, uplink = udp(A, W), here.devices["uplink"]
        results = [
            here.objects.program("to_uplink").test_run(frame, skb_context(ifindex=uplink, ingress_ifindex=1, mark=mark))
            for mark in (0xC300_0000 | bits, bits)
        ]
    assert [(result.retval, result.packet == frame) for result in results] == [
        (TC_ACT_UNSPEC, True),
        (TC_ACT_UNSPEC, False),
    ]


def test_masqueraded_reply_is_dropped_once_its_source_becomes_node_address():
    with node(variables={"masquerades": 1}, programs=NAT_PROGRAMS) as here:
        populate(here)
        allow_all(here)
        here.run("from_pod", udp(A, W, 40000, 53), "lxc1")
        (port,) = struct.unpack_from("!H", here.run("to_uplink", udp(A, W, 40000, 53), "uplink").packet, 34)
        reply = udp(W, Pod(NODE, 0), 53, port)
        assert here.run("from_uplink", reply, "uplink").retval == TC_ACT_REDIRECT
        here.own(W.address)
        here.renew(W.address)
        here.run("from_pod", udp(A, W, 40000, 53), "lxc1")
        assert here.run("from_uplink", reply, "uplink").retval == TC_ACT_SHOT
        assert here.events()[-1].reason == DropReason.OWN_SOURCE


@pytest.mark.usefixtures("one_cpu")
def test_conntrack_quota_is_enforced_with_batched_counting_in_large_table():
    slots, batch, flows = 16384, 4, 9000
    with (
        node(max_entries=SIZES | {"cilia_ct4": slots + 4096}, programs=POD_PROGRAMS) as here,
        closing(FlowQuota(here.objects, share=0.5, sweep_seconds=300)) as quota,
        here.objects.map(maps.FLOW_ACCOUNT) as account,
    ):
        populate(here)
        allow_all(here)
        quota.end_sweep(quota.begin_sweep(), CoarseClock(here.objects.program("read_clock")).now())
        frame, totals = bytearray(udp(A, B)), []
        for port in range(1, flows):
            struct.pack_into("!H", frame, 34, port)
            here.run("from_pod", bytes(frame), "lxc1")
            if port <= 2 * batch:
                totals.append(account.lookup(0).created[0])
        assert totals == [0, 0, 0, 4, 4, 4, 4, 8]
        assert abs(quota.flow_count(A.id * 4 + 2) - account.lookup(0).capacity[0] / 3) <= batch

        # A sweep finds no flow. Counts that are still in a batch must not lock the node out.
        empty(here.flows)
        quota.end_sweep(quota.begin_sweep(), CoarseClock(here.objects.program("read_clock")).now())
        with here.objects.array(maps.FLOW_ACCOUNT) as memory:
            memory.add_u32(0, 2**32 - batch)
        assert here.run("from_pod", udp(A, B), "lxc1").retval == TC_ACT_REDIRECT
