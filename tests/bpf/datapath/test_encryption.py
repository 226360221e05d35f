"""Tests that uplinks drop cleartext packets that strict encryption forbids, and no others."""

import pytest

from cilia.abi import maps
from cilia.abi.enums import DropReason, EncryptedKind
from cilia.contracts.encryption import DEFAULT_PORT
from laboratory.datapath.packets import error, tcp, udp
from laboratory.datapath.rig import (
    A6,
    HOST,
    NODE,
    OTHER_NODE,
    R6,
    REMOTE_NODE,
    TC_ACT_SHOT,
    W6,
    WORLD,
    A,
    Pod,
    R,
    W,
    node,
    populate,
    prefix_key,
)

HERE, THERE = Pod(NODE, HOST), Pod(OTHER_NODE, REMOTE_NODE)
UNKNOWN, UNKNOWN6, EXCLUDED, COVERED_NODE = (
    Pod(each, WORLD) for each in ("10.9.0.1", "fd00:9::1", "10.200.0.1", "192.0.2.3")
)
PREFIXES = {
    "10.0.0.0/8": EncryptedKind.PODS,
    "fd00::/16": EncryptedKind.PODS,
    "10.200.0.0/24": EncryptedKind.NONE,
    "192.0.2.3/32": EncryptedKind.NODE,
}
CASES = {
    "a remote pod": (tcp, A, R, 80, True),
    "a remote IPv6 pod": (tcp, A6, R6, 80, True),
    "a pod of an unknown node": (udp, HERE, UNKNOWN, 80, True),
    "an IPv6 pod of an unknown node": (udp, A6, UNKNOWN6, 80, True),
    "a pod on WireGuard's port": (udp, A, R, DEFAULT_PORT, True),
    "VXLAN": (udp, HERE, THERE, 8472, True),
    "a node with node encryption": (tcp, HERE, COVERED_NODE, 22, True),
    "WireGuard": (udp, HERE, COVERED_NODE, DEFAULT_PORT + 1, False),
    "a node": (tcp, HERE, THERE, 22, False),
    "an excluded address": (tcp, HERE, EXCLUDED, 80, False),
    "the world": (tcp, A, W, 80, False),
    "the IPv6 world": (tcp, A6, W6, 80, False),
}


@pytest.fixture(scope="module")
def strict():
    with node(
        variables={"wireguard_port": DEFAULT_PORT, "encrypts": 1, "is_strict": 1},
        programs=frozenset({"from_uplink", "to_uplink"}),
    ) as made:
        populate(made)
        with made.objects.map(maps.ENCRYPTED) as table:
            table.update_many([(prefix_key(prefix), kind) for prefix, kind in PREFIXES.items()])
        yield made


@pytest.mark.parametrize("program", ["to_uplink", "from_uplink"])
@pytest.mark.parametrize("case", CASES)
def test_strict_mode_drops_only_cleartext_that_must_be_encrypted(strict, program, case):
    build, local, remote, port, is_dropped = CASES[case]
    ends = (local, remote) if program == "to_uplink" else (remote, local)
    action = strict.run(program, build(*ends, sport=port, dport=port), "uplink").retval
    reasons = [event.reason for event in strict.events()]
    assert (action == TC_ACT_SHOT and reasons == [DropReason.UNENCRYPTED]) == is_dropped


@pytest.mark.parametrize(
    ("build", "remote", "port", "is_dropped"),
    [
        (udp, THERE, 8472, True),
        (udp, COVERED_NODE, 53, True),
        (udp, THERE, 53, False),
        (udp, COVERED_NODE, DEFAULT_PORT, False),
        (tcp, THERE, 8472, False),
    ],
)
def test_icmp_error_leaves_in_clear_only_if_the_packet_that_it_quotes_arrived_so(
    strict, build, remote, port, is_dropped
):
    about = build(remote, HERE, sport=port if port == DEFAULT_PORT else 40000, dport=port)
    action = strict.run("to_uplink", error(HERE, remote, about), "uplink").retval
    reasons = [event.reason for event in strict.events()]
    assert (action == TC_ACT_SHOT and reasons == [DropReason.UNENCRYPTED]) == is_dropped
