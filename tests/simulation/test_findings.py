"""Regression tests, each with the shortest sequence of simulated events that reproduced a bug.

All tests check the same invariants (laboratory.simulation.world.invariants and .recomputation).
"""

import pytest

from laboratory.simulation.world.history import parse
from laboratory.simulation.world.simulation import simulate

FINDINGS = {
    "a node whose agent and ipam hang keeps its pods, its blocks and their flows": """
        0 pod node1 w1 a
        0 pod node2 w2 b
        2 apply p1 a<b
        4 freeze node1
        4 freeze leader:ipam
        90 thaw node1
        100 within 5
    """,
    "without NATS for 40 s all flows go on, also when it is back": """
        0 pod node1 w1 a
        0 pod node2 w2 b
        2 apply p1 a<b
        4 kill nats
        45 start nats
        50 within 10
    """,
    "an allow that timed out on a frozen replica doesn't undo the deny after it": """
        0 pod node1 w1 a
        0 pod node3 w3 c
        3 apply p1 a<b
        5 freeze policy-1
        5 freeze policy-2
        5.1 apply p1 a<b,c
        12 thaw policy-2
        15 apply p1 a<b
        20 thaw policy-1
        25 within 3
    """,
    "writes that wait for a slow disk don't undo later ones": """
        0 pod node1 w1 a
        0 pod node2 w2 b
        2 apply p1 a<b
        4 disk 4
        5 apply p1 a<b,c
        6 apply p1 a<c
        20 disk 0
        22 apply p1 a<b
        24 within 10
    """,
    "a leader that hears no bus publishes nothing, and so doesn't lead": """
        0 pod node1 w1 a
        0 pod node2 w2 b
        3 apply p1 a<b
        5 cut leader:policy nats
        5 cut nats leader:policy
        12 apply p1 a<
        12.1 within 10
    """,
    "a policy isn't in force while an earlier one is not that it replaces": """
        0 pod node2 w1 b
        3 cut node2 nats
        4 apply p1 b<
        8 pod node3 w2 d
        12 apply p1 a<c
        18 apply p1 d<
        18.1 pod node1 w3 b
    """,
    "an etcd that is restored under running services is a new epoch": """
        0 pod node1 w1 a
        0 pod node2 w2 b
        3 backup
        4 apply p1 a<b
        5 pod node3 w3 c
        6 apply p1 a<c
        10 restore
        20 apply p1 a<b
        21 within 30
    """,
    "a restore is noticed by components that start while etcd is full": """
        0 pod node1 w1 a
        0 pod node2 w2 b
        3 backup
        4 pod node2 w3 c
        5 gone w1
        7 fill
        9 restore offline
        14 clear
        15 within 40
    """,
    "a restore is noticed after expired leases have taken etcd past the lost revision": """
        0 pod node1 w1 a
        0 pod node2 w2 b
        13 backup
        14 pod node2 w3 c
        17 kill identity-1
        17 kill identity-2
        17 kill ipam-1
        17 kill ipam-2
        17 kill policy-1
        17 kill policy-2
        17 kill operator-1
        17 kill operator-2
        17 kill recorder-1
        17 kill recorder-2
        18 restore
        40 steady
    """,
    "an identity that comes after the relabelling was given up is the pod's all the same": """
        0 pod node2 w4 b
        2 disk 1.85
        5 relabel w4 d
        15 disk 0
        16 within 30
    """,
    "leaders that die while etcd has no space have successors when there is room": """
        0 pod node1 w1 a
        3 fill
        4 kill leader:policy
        4 kill leader:ipam
        10 steady
        16 clear
        17 apply p1 a<b
        18 within 10
    """,
    "an etcd without space ends no service, and is written again when there is room": """
        0 pod node1 w1 a
        3 fill
        4 apply p1 a<b
        5 pod node2 w2 b
        15 steady
        16 clear
        17 apply p1 a<b
        18 within 10
    """,
}


@pytest.mark.parametrize("finding", FINDINGS)
def test_control_plane_invariants_hold_in_past_bug_scenarios(finding: str) -> None:
    outcome = simulate(1, parse(FINDINGS[finding]))
    assert not outcome.failure, "\n".join((outcome.failure, *outcome.trace.lines))


def test_rejoining_node_without_free_pod_cidr_gives_up_its_pod_addresses() -> None:
    pods = "\n".join(f"{9 + number / 10} pod node2 x{number} a" for number in range(14))
    history = f"""
        0 pod node1 w1 a
        0 pod node1 w2 b
        2 freeze node1
        8 remove node1
        {pods}
        20 thaw node1
        23 within 40
    """
    outcome = simulate(1, parse(history), pool="default=10.0.0.0/27/29")
    assert not outcome.failure, "\n".join((outcome.failure, *outcome.trace.lines))
